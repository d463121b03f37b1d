//go:build linux

package door

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/scripts/kit/cluster"
)

// servedFiles returns the content of the files that the workloads request, and of the page with which each user begins.
func servedFiles() map[string][]byte {
	out := map[string][]byte{"index.html": []byte("files")}
	for _, w := range works {
		if w.setup.Files {
			out[strings.TrimPrefix(w.path, "/")] = pattern(w.size)
		}
	}
	return out
}

// writeFiles puts them into a new directory, for nginx.
func writeFiles(dir string) error {
	if err := os.Mkdir(dir, 0o755); err != nil {
		return fmt.Errorf("make a directory: %w", err)
	}
	for name, content := range servedFiles() {
		if err := os.WriteFile(filepath.Join(dir, name), content, 0o644); err != nil {
			return fmt.Errorf("write %s: %w", name, err)
		}
	}
	return nil
}

// serveLibrary publishes them in a library, and makes that the engine of the benchmark's host.
func serveLibrary(ctx context.Context, c *cluster.Cluster) error {
	const name = "files"
	client := c.Agents[0].Client
	if _, err := client.PutLibrary(ctx, name, api.LibrarySpec{}); err != nil {
		return fmt.Errorf("add a library: %w", err)
	}

	spec := api.ApplicationSpec{Hosts: []string{cluster.ServerName}, EngineURLs: []string{"library:" + name}}
	if _, err := client.PutApplication(ctx, name, spec); err != nil {
		return fmt.Errorf("add an application: %w", err)
	}

	return cluster.Until(ctx, 30*time.Second, "the files are published", func(ctx context.Context) error {
		var changes []api.FileChange
		for path, content := range servedFiles() {
			up, err := client.Upload(ctx, name, bytes.NewReader(content), int64(len(content)))
			if err != nil {
				return err
			}
			changes = append(changes, api.FileChange{Path: path, Content: up.Content, Size: up.Size})
		}
		_, err := client.ChangeFiles(ctx, name, changes, nil)
		return err
	})
}
