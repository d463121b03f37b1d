package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// library is the one whose files the author keeps changing.
const library = "documents"

func filePaths() []string { return []string{"a.csv", "b.csv", "c/d.csv"} }

// files records what the author has sent, and what was acknowledged.
type files struct {
	mu    sync.Mutex
	sent  map[string]bool     // the set of file contents that were sent
	acked map[string]api.File // for each path, the latest acknowledged revision and its size
	count int
}

// author publishes files through any node.
func (f *clusterRun) author(ctx context.Context) {
	rng := randomFor(f.seed, "author")
	for pause(ctx, time.Duration(rng.Int64N(int64(3*time.Second)))) {
		at, path := rng.IntN(len(f.nodes)), filePaths()[rng.IntN(len(filePaths()))]
		if f.agents[at].Load() != nil {
			if err := f.publish(rng, at, path); err != nil {
				f.log("%s is not published: %v", path, err)
			}
		}
	}
}

func (f *clusterRun) publish(rng *rand.Rand, at int, path string) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	text := strings.Repeat(fmt.Sprintf("%d,", f.writes.Add(1)), 1+rng.IntN(20_000)) + "end"
	f.files.mu.Lock()
	f.files.sent[text] = true
	f.files.mu.Unlock()
	agent := f.agents[at].Load()
	up, err := f.apis[at].Upload(ctx, library, strings.NewReader(text), int64(len(text)))
	if err != nil {
		return err
	}
	out, err := f.apis[at].ChangeFiles(ctx, library, []api.FileChange{{Path: path, Content: up.Content, Size: up.Size}}, nil)
	if err != nil || agent != f.agents[at].Load() { // a response from a crashed agent does not count
		return err
	}
	f.files.mu.Lock()
	defer f.files.mu.Unlock()
	f.files.count++
	if f.files.acked[path].Revision < out.At {
		f.files.acked[path] = api.File{Revision: out.At, Size: up.Size}
	}
	return nil
}

// verifyFiles waits until all folders are equal, and compares them with what was acknowledged.
func (f *clusterRun) verifyFiles() {
	f.Eventually(2*time.Minute, "the same files on each node", func() bool {
		for _, path := range filePaths() {
			row, err := f.apis[0].FileVersions(f.t.Context(), library, path)
			if err != nil {
				if f.files.acked[path].Revision == 0 {
					continue
				}
				return false
			}
			is, acked := row.Items[0], f.files.acked[path]
			if is.Revision < acked.Revision || is.Revision == acked.Revision && is.Size != acked.Size {
				f.fail("%s was published at revision %d, and the state has revision %d", path, acked.Revision, is.Revision)
			}
			for _, n := range f.nodes {
				text, err := os.ReadFile(filepath.Join(n.Config.Library.Dir, library, path))
				if err != nil || int64(len(text)) != is.Size {
					return false
				}
				if !f.files.sent[string(text)] {
					f.fail("%s on %s has %d bytes that no client sent", path, n.Name, len(text))
				}
			}
		}
		return true
	})
	f.log("%d files were published", f.files.count)
	if least := int(time.Since(f.began).Minutes()); f.files.count < least {
		f.fail("%d publications are too few for a meaningful run", f.files.count)
	}
}
