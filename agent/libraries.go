package agent

import (
	"context"
	"net"
	"os"
	"path/filepath"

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
	if info, err := os.Stat(SharedLibraryDir); err == nil && info.IsDir() {
		return SharedLibraryDir
	}
	return filepath.Join(cfg.DataDir, datadir.Libraries)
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
		run, err := files.BeginRun(ctx, library.RunConfig{Task: j.Task, Fence: j.Fence, Writes: j.Files.Writes, Reads: j.Files.Reads})
		if run == nil || err != nil {
			return nil, err // avoid a non-nil interface that holds a nil *library.Run
		}
		return run, nil
	}
}

// libraryConfig connects the libraries to the cluster port and to the engines.
func (a *Agent) libraryConfig(gossip *membership.Membership) library.Config {
	cfg := a.cfg
	return library.Config{
		Node: a.node, Dir: libraryDir(cfg), Folders: cfg.LibraryFolders(), Memory: filepath.Join(cfg.DataDir, datadir.LibraryDisks),
		Dial: a.nodes.DialFunc(transport.ProtoContent), Listener: a.port.Listen(transport.ProtoContent),
		Remote:     func(c net.Conn) peer.ID { id, _ := remoteID(c); return id },
		Alive:      func(id peer.ID) bool { return a.nodes.Peer(id).Status == peer.StatusAlive },
		Changed:    func(name string, paths []string) { a.engines.filesChanged(name, libraryFolder(cfg, name), paths) },
		InUse:      func() []string { return documentsInUse(gossip.Peers()) },
		Registerer: a.registry,
	}
}
