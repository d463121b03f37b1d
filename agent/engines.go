package agent

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/acl"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/cluster/membership"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/engine/builtin"
	"github.com/ushercluster/usher/agent/engine/process"
	"github.com/ushercluster/usher/agent/library"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/agent/scheduler"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
	"github.com/ushercluster/usher/transport/rawio"
)

// engineOptions are the dependencies of the local engines.
type engineOptions struct {
	node       *node.Node
	network    transport.Network
	dial       func(ctx context.Context, network, addr string) (net.Conn, error) // connects to engines
	delay      func(document string) time.Duration                               // slows the built-in engine's reloads
	registerer prometheus.Registerer
	processes  process.System
}

// localEngines holds this node's engines: the external ones that it forwards to, and any built-in ones that it runs itself.
type localEngines struct {
	engines  []*engine.Engine
	builtins []*builtinServer
}

type builtinServer struct {
	ln     net.Listener
	engine *builtin.Server
	http   *http.Server
}

// openEngines creates the configured engines. It does not start their health checks.
func openEngines(ctx context.Context, cfg config.Config, o engineOptions) (*localEngines, error) {
	l := &localEngines{}
	if !cfg.HasEngines() {
		return l, nil
	}
	roots, err := engineRoots(cfg.Engine.CA)
	if err != nil {
		return nil, config.Permanent(err)
	}
	engines, err := engineConfigs(cfg)
	if err != nil {
		return nil, config.Permanent(err)
	}
	for _, ec := range engines {
		if ec.Builtin {
			s, err := openBuiltin(ctx, cfg, o, ec.Name)
			if err != nil {
				return nil, errors.Join(err, l.Close())
			}
			l.builtins = append(l.builtins, s)
			ec.URL = &url.URL{Scheme: "http", Host: s.ln.Addr().String()}
			ec.Health, ec.OwnHealth = engine.Probe{Kind: engine.ProbeHTTP, Path: "/healthz"}, true
		}
		ec.API.SecretFile = cfg.Engine.SecretFile
		e, err := engine.New(ec, engine.Options{
			Dial: o.dial, Roots: roots, Now: o.node.Now, Log: logs.For(o.node.Log, "engine"), Registerer: o.registerer, Processes: o.processes,
		})
		if err != nil {
			return nil, errors.Join(config.Permanent(err), l.Close())
		}
		l.engines = append(l.engines, e)
	}
	return l, nil
}

// maxCAFile limits how many bytes are read from the --engine-ca file.
const maxCAFile = 4 << 20

// engineRoots returns the CAs trusted for engine certificates: the system's and those in file. If file is empty, it returns nil,
// which selects the system's CAs.
func engineRoots(file string) (*x509.CertPool, error) {
	if file == "" {
		return nil, nil //nolint:nilnil // see above
	}
	f, err := os.Open(file)
	if err != nil {
		return nil, fmt.Errorf("CA certificates for engines (--engine-ca): %w", err)
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, maxCAFile))
	if err != nil {
		return nil, fmt.Errorf("CA certificates for engines (--engine-ca): %w", err)
	}
	pool, err := x509.SystemCertPool()
	if err != nil { // the machine has no system CAs
		pool = x509.NewCertPool()
	}
	if !pool.AppendCertsFromPEM(b) {
		return nil, fmt.Errorf("CA certificates for engines (--engine-ca): %s contains no certificate in PEM format", file)
	}
	return pool, nil
}

// engineConfigs parses the configured engines and their health checks.
func engineConfigs(cfg config.Config) ([]engine.Config, error) {
	var all []engine.Config
	var names []string
	for _, text := range cfg.Engines {
		c, err := engine.ParseFlag(text)
		if err != nil {
			return nil, err
		}
		all, names = append(all, c), append(names, c.Name)
	}
	probes, err := engine.ParseProbes(cfg.Engine.Probes, names)
	if err != nil {
		return nil, err
	}
	processes, err := engine.ParseProcesses(cfg.Engine.Processes, names)
	if err != nil {
		return nil, err
	}
	for i := range all {
		all[i].Process = processes[all[i].Name]
		if all[i].Health, all[i].OwnHealth = probes(all[i].Name); all[i].OwnHealth || cfg.Engine.Health == "" {
			continue
		}
		if all[i].Health, err = engine.ParseProbe(cfg.Engine.Health); err != nil {
			return nil, err
		}
	}
	return all, nil
}

func openBuiltin(ctx context.Context, cfg config.Config, o engineOptions, name string) (*builtinServer, error) {
	dir := cfg.Engine.Documents
	library, ofLibrary := cfg.DocumentsLibrary()
	if ofLibrary {
		dir = libraryFolder(cfg, library)
	}
	s, err := builtin.New(builtin.Options{
		Dir: dir, Library: ofLibrary, Name: name, Node: o.node.Name, SecretFile: cfg.Engine.SecretFile,
		ReloadDelay: o.delay, Now: o.node.Now, Log: logs.For(o.node.Log, "builtin"), Registerer: o.registerer,
	})
	if err != nil {
		return nil, config.Permanent(err)
	}
	ln, err := o.network.Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open built-in engine: %w", err), s.Close())
	}
	return &builtinServer{ln: ln, engine: s, http: &http.Server{
		Handler: s, ReadHeaderTimeout: 5 * time.Second, IdleTimeout: 2 * time.Minute, MaxHeaderBytes: 64 << 10,
		ErrorLog: logs.Std(o.node.Log, zerolog.DebugLevel),
	}}, nil
}

// run starts, in g, the engines' health checks and change notifications and the built-in engines.
func (l *localEngines) run(g *group) {
	for _, s := range l.builtins {
		g.Go("built-in engine", func(ctx context.Context) error {
			defer context.AfterFunc(ctx, func() { _ = s.close() })() // localEngines.Close reports the error
			if err := s.http.Serve(rawio.Tolerant(s.ln)); !errors.Is(err, http.ErrServerClosed) {
				return err
			}
			return nil
		})
	}
	for _, e := range l.engines {
		g.Go("engine "+e.Name(), e.Run)
		g.Go("changed files for engine "+e.Name(), e.RunChanges)
	}
}

// filesChanged notifies the engines of changed files in a library. It does not wait for them.
func (l *localEngines) filesChanged(library, folder string, paths []string) {
	for _, e := range l.engines {
		e.FilesChanged(engine.FilesChanged{Library: library, Folder: folder, Paths: paths})
	}
}

// Close stops the built-in engines and aborts their requests in progress.
func (l *localEngines) Close() error {
	var errs []error
	for _, s := range l.builtins {
		errs = append(errs, s.close())
	}
	return errors.Join(errs...)
}

func (s *builtinServer) close() error {
	err := errors.Join(s.engine.Close(), s.http.Close())
	if e := s.ln.Close(); !errors.Is(e, net.ErrClosed) {
		err = errors.Join(err, e)
	}
	return err
}

// names returns the engines' names, sorted.
func (l *localEngines) names() []string {
	out := make([]string, len(l.engines))
	for i, e := range l.engines {
		out[i] = e.Name()
	}
	slices.Sort(out)
	return out
}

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
		// Installing the Windows service must not separate an existing node from its replicas.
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
