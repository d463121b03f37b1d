package agent

import (
	"context"
	"net"
	"os"
	"path/filepath"

	"github.com/ushercluster/usher/agent/base/acl"
	"github.com/ushercluster/usher/agent/cluster/membership"
	"github.com/ushercluster/usher/agent/library"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/agent/scheduler"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

// SharedLibraryDir is the directory that the installation packages create for libraries. Engines can read it whichever user they
// run as.
const SharedLibraryDir = "/srv/usher"

// libraryFolder returns the path of a library's folder on this node. The folder may not exist yet.
func libraryFolder(cfg config.Config, library string) string {
	dir, own := cfg.LibraryFolders()[library]
	if !own {
		dir = filepath.Join(libraryDir(cfg), library)
	}
	if abs, err := filepath.Abs(dir); err == nil {
		return abs
	}
	return dir
}

// libraryDir returns the parent directory of the library folders.
func libraryDir(cfg config.Config) string {
	if cfg.Library.Dir != "" {
		return cfg.Library.Dir
	}
	own, shared := filepath.Join(cfg.DataDir, datadir.Libraries), DefaultLibraryDir()
	if home := acl.Home(); home != "" {
		// On Windows, keep using the data directory if it already has libraries, so that installing the service does not separate a node
		// from its replicas. Also use it if the owner of the shared directory is not trusted.
		if _, err := os.Stat(own); err == nil || acl.CheckOwner(home) != nil {
			return own
		}
	}
	if info, err := os.Stat(shared); err == nil && info.IsDir() {
		return shared
	}
	return own
}

// DefaultLibraryDir returns SharedLibraryDir or its counterpart on Windows.
func DefaultLibraryDir() string {
	if home := acl.Home(); home != "" {
		return filepath.Join(home, datadir.Libraries)
	}
	return SharedLibraryDir
}

// documentsInUse returns the documents that engines anywhere in the cluster report as loaded.
func documentsInUse(peers []peer.Peer) (out []string) {
	for _, p := range peers {
		for _, e := range p.Load.Engines {
			out = append(out, e.Documents...)
		}
	}
	return out
}

// runFiles returns a function that prepares this node's library replicas for a task run.
func runFiles(files *library.Libraries) func(context.Context, scheduler.Job) (scheduler.FileChanges, error) {
	return func(ctx context.Context, j scheduler.Job) (scheduler.FileChanges, error) {
		if j.Action == fsm.ActionHTTP {
			return nil, nil
		}
		if j.App != "" {
			return files.BeginAppOutput(ctx, j.App)
		}
		run, err := files.BeginRun(ctx, library.RunConfig{
			Task: j.Task, Fence: j.Fence, Writes: j.Files.Writes, Reads: j.Files.Reads, Earlier: j.Earlier, Dependent: j.Dependent,
			Program: j.Action == fsm.ActionExec, Direct: j.Files.Direct, SaysDirect: j.Files.SaysDirect,
			Patience: j.Patience, OpenFiles: j.Processes.OpenFiles,
		})
		if run == nil || err != nil {
			return nil, err // avoid a non-nil interface that holds a nil *library.Run
		}
		return run, nil
	}
}

// libraryConfig connects the libraries to the cluster port and to the engines.
func (a *Agent) libraryConfig(gossip *membership.Membership) library.Config {
	var space func(string) (int64, int64, error)
	if usage := a.opts.DiskUsage; usage != nil {
		space = func(dir string) (int64, int64, error) {
			free, total := usage(dir)
			return int64(free), int64(total), nil //nolint:gosec // No disk has 8 EiB.
		}
	}

	cfg := a.cfg
	return library.Config{
		Space: space,
		Node:  a.node, Dir: libraryDir(cfg), Folders: cfg.LibraryFolders(), Memory: filepath.Join(cfg.DataDir, datadir.LibraryDisks),
		LogDir: filepath.Join(cfg.DataDir, datadir.Logs),
		Dial:   a.nodes.DialFunc(transport.ProtoContent), Listener: a.port.Listen(transport.ProtoContent),
		Remote:     func(c net.Conn) peer.ID { id, _ := remoteID(c); return id },
		Alive:      func(id peer.ID) bool { return a.nodes.Peer(id).Status == peer.StatusAlive },
		Changed:    func(name string, paths []string) { a.engines.FilesChanged(name, libraryFolder(cfg, name), paths) },
		InUse:      func() []string { return documentsInUse(gossip.Peers()) },
		AppData:    a.appDataLibrary,
		Note:       a.runner.Note,
		Registerer: a.registry,
	}
}

// appDataLibrary returns the name of the library in which this node's engine for apps keeps their data, or "" without such an engine.
func (a *Agent) appDataLibrary() string {
	for _, e := range a.engines.All() {
		report := e.Status().Report
		if report == nil || report.Apps == nil {
			continue
		}
		for name, dir := range a.cfg.LibraryFolders() {
			if dir == report.Apps.DataFolder {
				return name
			}
		}
		return filepath.Base(report.Apps.DataFolder)
	}
	return ""
}
