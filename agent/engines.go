package agent

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/acl"
	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/cluster/membership"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/engine/builtin"
	"github.com/ushercluster/usher/agent/engine/process"
	"github.com/ushercluster/usher/agent/library"
	"github.com/ushercluster/usher/agent/library/home"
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

	dialCluster engine.DialFunc // replaces dial for the engines that applications define
}

// localEngine is an external engine that this node forwards to, or a built-in one that it runs itself.
type localEngine struct {
	*engine.Engine
	spec    engineSpec
	builtin *builtinServer       // nil for an external engine
	metrics *prometheus.Registry // separate, so that a replacement can be prepared under the same name
	handle  *engineHandle        // set by localEngines.commit
	running *group               // set by start
}

// engineSpec holds everything in the node's configuration that affects one engine.
type engineSpec struct {
	engine.Config
	roots     *x509.CertPool
	qlik      config.Qlik
	documents string
}

func (s engineSpec) equal(o engineSpec) bool {
	return reflect.DeepEqual(s.Config, o.Config) && s.roots.Equal(o.roots) && s.documents == o.documents && s.qlik == o.qlik
}

type builtinServer struct {
	ln     net.Listener
	engine *builtin.Server
	http   *http.Server
}

// engineSpecs returns the node's engines: those in cfg, and then those that the applications in v define.
func engineSpecs(cfg config.Config, v fsm.View, self peer.ID) (specs []engineSpec, problems []string, err error) {
	var own []engine.Config
	if cfg.HasEngines() {
		if own, err = engineConfigs(cfg); err != nil {
			return nil, nil, err
		}
	}
	defined, problems := clusterEngines(v, self, cfg, own)
	if len(own)+len(defined) == 0 {
		return nil, problems, nil
	}
	roots, err := engineRoots(cfg.Engine.CA)
	if err != nil {
		return nil, nil, err
	}
	for _, ec := range slices.Concat(own, defined) {
		s := engineSpec{Config: ec, roots: roots}
		// The cluster must not be able to have this machine's credentials sent to another one.
		if !s.FromCluster || engine.IsLoopback(s.URL) {
			s.API.SecretFile, s.qlik = cfg.Engine.SecretFile, cfg.Engine.Qlik
		}
		// A built-in engine loses its sessions if its spec changes, so the spec omits the settings that do not affect it.
		if s.Builtin {
			s.Health, s.OwnHealth = engine.Probe{Kind: engine.ProbeHTTP, Path: "/healthz"}, true
			s.roots, s.Process, s.TLSName, s.qlik, s.documents = nil, "", "", config.Qlik{}, cfg.Engine.Documents
		}
		specs = append(specs, s)
	}
	return specs, problems, nil
}

// openEngine creates an engine. It does not start its health checks.
func openEngine(ctx context.Context, cfg config.Config, spec engineSpec, o engineOptions) (e *localEngine, err error) {
	e = &localEngine{spec: spec, metrics: prometheus.NewRegistry()}
	o.registerer = e.metrics
	if spec.FromCluster {
		o.dial = o.dialCluster
	}
	if spec.Builtin {
		if e.builtin, err = openBuiltin(ctx, cfg, o, spec.Name); err != nil {
			return nil, err
		}
		spec.URL = &url.URL{Scheme: "http", Host: e.builtin.ln.Addr().String()}
	}
	e.Engine, err = engine.New(spec.Config, engine.Options{
		Dial: o.dial, Roots: spec.roots, Now: o.node.Now, Log: logs.For(o.node.Log, "engine"),
		Registerer: e.metrics, Processes: o.processes,
		Products: qlikDrivers(spec.qlik, spec.Config, spec.roots, o),
	})
	if err != nil {
		return nil, errors.Join(config.Permanent(err), e.close())
	}
	return e, nil
}

// maxCAFile limits how many bytes are read from the --engine-ca file.
const maxCAFile = 4 << 20

// engineRoots returns the CAs trusted for engine certificates: the system's and those in file. If file is empty, it returns nil,
// which selects the system's CAs.
func engineRoots(file string) (*x509.CertPool, error) {
	if file == "" {
		return nil, nil //nolint:nilnil // see above
	}
	b, err := durable.ReadStart(file, maxCAFile)
	if err != nil {
		return nil, fmt.Errorf("CA certificates for engines (--engine-ca): %w", err)
	}
	pool, err := x509.SystemCertPool()
	if err != nil { // The machine has no system CAs, so only those in the file are trusted.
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
	tlsNames, err := engine.ParseTLSNames(cfg.Engine.TLSNames, names)
	if err != nil {
		return nil, err
	}
	for i := range all {
		all[i].Process, all[i].TLSName = processes[all[i].Name], tlsNames[all[i].Name]
		// An engine's own probes override engine.health.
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
		Dir: dir, Library: ofLibrary, Name: name, Node: o.node.Name, SecretFile: cfg.Engine.SecretFile, InAgent: true,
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

// start runs the engine's health checks and change notifications, and a built-in engine itself, until parent stops or e is closed.
func (e *localEngine) start(parent *group, load *loadReporter) {
	g := newGroup(parent.ctx)
	e.running = g
	if s := e.builtin; s != nil {
		g.Go("built-in engine", func(ctx context.Context) error {
			defer context.AfterFunc(ctx, func() { _ = s.close() })() // localEngine.close reports the error
			if err := s.http.Serve(rawio.Tolerant(s.ln)); !errors.Is(err, http.ErrServerClosed) {
				return err
			}
			return nil
		})
	}
	g.Go("probes", e.Run)
	g.Go("changed files", e.RunChanges)
	g.Go("health", func(ctx context.Context) error { return load.watch(ctx, e.Engine) })
	parent.Go("engine "+e.Name(), func(context.Context) error { <-g.ctx.Done(); return g.stop() })
}

// filesChanged notifies the engines of changed files in a library. It does not wait for them.
func (l *localEngines) filesChanged(library, folder string, paths []string) {
	for _, e := range l.list() {
		e.FilesChanged(engine.FilesChanged{Library: library, Folder: folder, Paths: paths})
	}
}

func (l *localEngines) forHomes() (out []home.Engine) {
	for _, e := range l.list() {
		out = append(out, e.Engine)
	}
	return out
}

// close stops the engine's goroutines. A built-in engine aborts its requests in progress.
func (e *localEngine) close() error {
	if e.running != nil {
		_ = e.running.stop() // the parent group reports a failure
	}
	if e.builtin == nil {
		return nil
	}
	return e.builtin.close()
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
	list := l.list()
	out := make([]string, len(list))
	for i, e := range list {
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
		run, err := files.BeginRun(ctx, library.RunConfig{
			Task: j.Task, Fence: j.Fence, Writes: j.Files.Writes, Reads: j.Files.Reads, Earlier: j.Earlier, Dependent: j.Dependent,
		})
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
		LogDir: filepath.Join(cfg.DataDir, datadir.Logs),
		Dial:   a.nodes.DialFunc(transport.ProtoContent), Listener: a.port.Listen(transport.ProtoContent),
		Remote:     func(c net.Conn) peer.ID { id, _ := remoteID(c); return id },
		Alive:      func(id peer.ID) bool { return a.nodes.Peer(id).Status == peer.StatusAlive },
		Changed:    func(name string, paths []string) { a.engines.filesChanged(name, libraryFolder(cfg, name), paths) },
		InUse:      func() []string { return documentsInUse(gossip.Peers()) },
		Registerer: a.registry,
	}
}

// listedDocuments returns a function that fetches the document list of any engine in the cluster.
func listedDocuments(l *localEngines, calls *rpc.Client) func(context.Context, peer.EngineID) (*engine.DocumentList, error) {
	return func(ctx context.Context, id peer.EngineID) (*engine.DocumentList, error) {
		if e := l.list().named(id.Name()); e != nil && id.Node() == l.options.node.Self {
			return &engine.DocumentList{Documents: e.Status().Listing.Documents}, nil
		}
		return calls.ListedDocuments(ctx, id)
	}
}
