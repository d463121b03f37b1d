package demo

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/text/unicode/norm"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/engine/apps"
	"github.com/ushercluster/usher/agent/engine/presets"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
)

const (
	demoApps      = "apps" // the name of the engines, their library, their application and its preset
	uploadTimeout = 10 * time.Minute
	listTimeout   = 20 * time.Second
)

// appFolders returns the absolute paths of the apps in dir, which may also be a single app, followed by those of their shared folders.
// It returns nil if dir is "".
func appFolders(dir, documents string) (folders []string, err error) {
	if dir == "" {
		return nil, nil
	}
	if documents != "" {
		return nil, command.Usage("omit one of them", "--apps and --documents cannot be combined")
	}
	if dir, err = filepath.Abs(dir); err != nil {
		return nil, fmt.Errorf("find apps: %w", err)
	}
	const advice = "specify a directory with one folder for each app, such as docs/examples/apps"
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, command.Usage(advice, "--apps: %w", err)
	}
	var shared []string
	for _, e := range entries {
		path := filepath.Join(dir, e.Name())
		if slices.Contains([]string{"app.R", "server.R", "app.py", "streamlit_app.py", "usher-app.yaml"}, e.Name()) {
			return []string{dir}, nil
		}
		if files, _ := os.ReadDir(path); len(files) > 0 && isShared(path) {
			shared = append(shared, path)
		} else if len(files) > 0 && e.Name()[0] != '.' {
			folders = append(folders, path)
		}
	}

	// The folders of a single app, such as static, are no apps.
	if hasApp(dir, "*") && !slices.ContainsFunc(folders, func(folder string) bool { return hasApp(folder, "*", "*/*") }) {
		return []string{dir}, nil
	}
	if folders == nil {
		return nil, command.Usage(advice, "there is no app in %s", dir)
	}
	return append(folders, shared...), nil
}

// hasApp reports whether a deployment would find an app among the files of a folder that match the patterns.
func hasApp(folder string, patterns ...string) bool {
	var files []string
	for _, pattern := range patterns {
		matches, _ := fs.Glob(os.DirFS(folder), pattern) // the pattern is valid
		files = append(files, matches...)
	}

	_, err := apps.Describe(os.DirFS(folder), files, nil)
	return err == nil
}

func isShared(folder string) bool { return strings.HasPrefix(filepath.Base(folder), "_") }

func (d *demo) engineName() string {
	if d.apps != nil {
		return demoApps
	}
	return "builtin"
}

// launchEngines starts usher engine --apps for each node. Call it before the join token exists, which apps must not inherit.
func (d *demo) launchEngines() error {
	if d.apps == nil {
		return nil
	}
	for _, n := range d.nodes {
		state := filepath.Join(d.dir, n.name+"-apps")
		e := &demoNode{name: "the engine of " + n.name, logPath: state + ".log", args: []string{
			"engine", "--apps", filepath.Join(n.dir, datadir.Libraries, demoApps), "--listen", loopbackAddr(n.engine),
			"--state-dir", state, "--demo", d.dir,
		}}
		d.engines = append(d.engines, e)
		if err := d.launch(e); err != nil {
			return err
		}
	}
	return nil
}

// addApps sets up the cluster as docs/serve/apps.md describes, and returns when every node lists the apps.
func (d *demo) addApps(ctx context.Context, c *api.Client) error {
	for name, spec := range map[string]api.LibrarySpec{demoApps: {}, "app-data": {Mode: fsm.ModeFolder, OneWriter: []string{"*"}}} {
		if err := d.addLibrary(ctx, c, name, spec); err != nil {
			return err
		}
	}
	spec := api.ApplicationSpec{Hosts: []string{"127.0.0.1", "localhost"}, Engines: []string{demoApps}, Settings: presets.All()[demoApps]}
	if _, err := c.PutApplication(ctx, demoApps, spec); err != nil {
		return fmt.Errorf("create application %s: %w", demoApps, err)
	}
	for _, folder := range d.apps {
		d.progress.Show("uploading %s", folder)
		put := exec.CommandContext(ctx, d.p.Executable, "file", "put", folder, demoApps+"/")
		put.Env = append(EnvWithoutUsher(os.Environ()), "USHER_ADDRESS="+loopbackURL(d.nodes[0].api), "USHER_TOKEN="+d.token)
		if out, err := put.CombinedOutput(); err != nil {
			return command.Failed("correct the folder, or move it out of the directory", "upload %s: %w\n%s", folder, err, out)
		}
	}
	if err := d.recordKinds(ctx, c); err != nil {
		return fmt.Errorf("detect the kinds of the apps: %w", err)
	}

	// A folder that has only ignored files is never listed as an app. The time limit keeps such a folder from blocking the other apps.
	limit := d.p.Now().Add(listTimeout)
	return d.waitUntil(ctx, "waiting for the engines to find the apps", func(ctx context.Context) bool {
		return d.p.Now().After(limit) || !slices.ContainsFunc(d.nodes, func(n *demoNode) bool { return !d.listsApps(ctx, n) })
	})
}

// recordKinds completes each uploaded app as a deployment does, and warns of the folders that will not start.
func (d *demo) recordKinds(ctx context.Context, c *api.Client) error {
	uploaded, err := api.All(ctx, func(ctx context.Context, opts ...api.Option) (api.List[api.File], error) {
		return c.Files(ctx, demoApps, opts...)
	})
	if err != nil {
		return err
	}

	for _, folder := range slices.DeleteFunc(slices.Clone(d.apps), isShared) {
		name := norm.NFC.String(filepath.Base(folder))
		record, err := recordOf(os.DirFS(folder), name, uploaded.Items)
		if err != nil {
			// The other apps are still worth trying, and a kind in the nodes' file may know this one.
			d.progress.Done()
			fmt.Fprintln(d.p.Stderr, output.Printable(fmt.Sprintf("warning: %s may not start: %v", folder, err)))
			continue
		}

		if record == nil {
			continue
		}

		content, err := c.Upload(ctx, demoApps, bytes.NewReader(record), int64(len(record)))
		if err != nil {
			return err
		}
		changes := []api.FileChange{{Path: name + "/" + apps.RecordFile, Content: content.Content, Size: content.Size}}
		if _, err := c.ChangeFiles(ctx, demoApps, changes, nil); err != nil {
			return err
		}
	}
	return nil
}

// recordOf returns the content of apps.RecordFile for an app, or nil if it needs none. Only uploaded files can be its main file.
func recordOf(folder fs.FS, name string, uploaded []api.File) ([]byte, error) {
	var files []string
	for _, f := range uploaded {
		if file, inApp := strings.CutPrefix(f.Path, name+"/"); inApp {
			files = append(files, file)
		}
	}

	record, err := apps.Describe(folder, files, nil)
	if err != nil {
		return nil, err
	}
	// A deployment asks first, because this guess makes every file public.
	if record.Unconfirmed {
		return nil, errors.New(`it has an index.html, but no program; to serve all of its files, add the line "kind: static" to usher-app.yaml`)
	}
	return record.Encode(), nil
}

func (d *demo) listsApps(ctx context.Context, n *demoNode) bool {
	c, err := d.client(n)
	if err != nil {
		return false
	}
	defer c.Close()
	l, err := api.All(ctx, c.Documents)
	return err == nil && len(l.Items) >= len(slices.DeleteFunc(slices.Clone(d.apps), isShared))
}

// EngineOf returns agent.Options.DemoEngine for the agent in dataDir, or nil if dir is "". Its result is "" until the demo in dir is ready.
func EngineOf(dir, dataDir string) func() string {
	if dir == "" {
		return nil
	}

	return func() string {
		s, err := readDemo(dir)
		if err != nil || !s.ready() {
			return ""
		}
		for _, n := range s.Ready.Nodes {
			if n.DataDir == dataDir {
				return n.Engine
			}
		}
		return ""
	}
}
