package machine

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/agent/engine/apps"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/fsm"
)

const (
	appsEngine = fsm.AppsEngine
	appsEntry  = appsEngine + "=http://" + appsListen
)

// fileEdit is a change to one of the files that the services read.
type fileEdit struct {
	path     string
	old, new []byte
}

func (e fileEdit) changes() bool { return !bytes.Equal(e.old, e.new) }

// planEdit applies edit to the file's text without writing it. A missing file counts as empty.
func planEdit(path string, edit func([]byte) ([]byte, error)) (e fileEdit, err error) {
	e.path = path
	if e.old, err = durable.ReadFile(path, config.MaxFileBytes); err == nil || errors.Is(err, fs.ErrNotExist) {
		e.new, err = edit(e.old)
	}
	if err != nil {
		return e, command.Permanent("correct the file, then run the command again", "%s: %w", path, err)
	}
	return e, nil
}

// writeEdits writes the files that change, and names them.
func (h *Host) writeEdits(all ...fileEdit) error {
	for _, e := range all {
		if e.changes() {
			if err := e.write(); err != nil {
				return err
			}
			fmt.Fprintf(h.Stderr, "updated %s\n", e.path)
		}
	}
	return nil
}

// write changes the file in place, so that it keeps its owner and permissions.
func (e fileEdit) write() error {
	// After init or join, this process creates files as the agent's user, who must not be able to change a new one.
	if err := pki.CreateAsOwner(filepath.Dir(e.path)); err != nil && !errors.Is(err, errors.ErrUnsupported) {
		return err
	}
	f, err := os.OpenFile(e.path, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	if e.old == nil { // A new file is a drop-in, or that of the apps engine, which has a user of its own.
		err = f.Chmod(0o644)
	}
	if err == nil {
		_, err = f.Write(e.new)
	}
	if err == nil {
		err = f.Truncate(int64(len(e.new)))
	}
	return errors.Join(err, f.Sync(), f.Close())
}

// editNodeFile returns the node's file with the values that were given to the command, which the service would not see otherwise.
// withApps adds the apps engine.
func editNodeFile(file []byte, given config.Layer, withApps bool) ([]byte, error) {
	has, err := config.Load("the file", file)
	if err != nil {
		return nil, err
	}
	for _, key := range []string{"node.name", "cluster.bind", "cluster.advertise", "door.listen"} {
		if v := given[key].Texts; len(v) == 1 && !slices.Equal(v, has[key].Texts) {
			if file, err = config.SetKey(file, key, v[0]); err != nil {
				return nil, err
			}
		}
	}
	engines := has["engines"].Texts
	switch {
	case !withApps || slices.Contains(engines, appsEntry):
		return file, nil
	case slices.Contains(engines, config.NoEngine):
		return nil, errors.New(`--apps needs an engine, but this node has "engines: none"`)
	case slices.ContainsFunc(engines, func(e string) bool { return strings.HasPrefix(e, appsEngine+"=") }):
		return nil, fmt.Errorf("--apps adds the engine %s, but another engine has that name", appsEntry)
	}
	return config.SetKey(file, "engines", append(engines, appsEntry))
}

// hasAppsEngine reports whether a valid node's file has the engine that --apps adds.
func hasAppsEngine(file []byte) bool {
	has, _ := config.Load("the file", file)
	return slices.Contains(has["engines"].Texts, appsEntry)
}

// editAppsFile returns the apps engine's file with isolation and builds turned on, unless an operator has set these keys.
func editAppsFile(file []byte) (_ []byte, err error) {
	if _, err := apps.ParseConfig(file); err != nil {
		return nil, err
	}
	var has map[string]any
	if err := yaml.Unmarshal(file, &has); err != nil {
		return nil, err
	}
	for _, key := range []string{"isolate", "build"} {
		if has[key] == nil {
			if file, err = config.SetKey(file, key, true); err != nil {
				return nil, err
			}
		}
	}
	return file, nil
}
