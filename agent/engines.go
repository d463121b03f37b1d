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
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/engine/builtin"
	"github.com/ushercluster/usher/agent/engine/process"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/transport"
	"github.com/ushercluster/usher/transport/rawio"
)

// engineOptions are what engines are made with.
type engineOptions struct {
	node       *node.Node
	network    transport.Network
	dial       func(ctx context.Context, network, addr string) (net.Conn, error) // to engines
	delay      func(document string) time.Duration                               // of the built-in engine's reloads
	registerer prometheus.Registerer
	processes  process.System
}

// localEngines are the engines of this node: those that it forwards to, and the built-in one if it
// runs that itself.
type localEngines struct {
	engines  []*engine.Engine
	builtins []*builtinServer
}

type builtinServer struct {
	ln     net.Listener
	engine *builtin.Server
	http   *http.Server
}

// openEngines makes the engines of the configuration. Nothing is probed yet.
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

// maxCAFile bounds what is read of --engine-ca.
const maxCAFile = 4 << 20

// engineRoots are the authorities that may have signed an engine's certificate: those of the
// machine and of a file; nil is the machine's.
func engineRoots(file string) (*x509.CertPool, error) {
	if file == "" {
		return nil, nil //nolint:nilnil // see above
	}
	f, err := os.Open(file)
	if err != nil {
		return nil, fmt.Errorf("authorities of the engines (--engine-ca): %w", err)
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, maxCAFile))
	if err != nil {
		return nil, fmt.Errorf("authorities of the engines (--engine-ca): %w", err)
	}
	pool, err := x509.SystemCertPool()
	if err != nil { // a machine without any
		pool = x509.NewCertPool()
	}
	if !pool.AppendCertsFromPEM(b) {
		return nil, fmt.Errorf("authorities of the engines (--engine-ca): %s holds no certificate in PEM form", file)
	}
	return pool, nil
}

// engineConfigs reads the engines of the configuration, each with its probe.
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

// run probes the engines and serves the built-in one until ctx ends.
func (l *localEngines) run(g *group) {
	for _, s := range l.builtins {
		g.Go("built-in engine", func(ctx context.Context) error {
			defer context.AfterFunc(ctx, func() { _ = s.close() })() // Close says it again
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

// filesChanged tells the engines which files of a library have changed. It does not wait for them.
func (l *localEngines) filesChanged(library, folder string, paths []string) {
	for _, e := range l.engines {
		e.FilesChanged(engine.FilesChanged{Library: library, Folder: folder, Paths: paths})
	}
}

// Close ends the built-in engine; requests in it are cut.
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

// names are those of the engines, sorted.
func (l *localEngines) names() []string {
	out := make([]string, len(l.engines))
	for i, e := range l.engines {
		out[i] = e.Name()
	}
	slices.Sort(out)
	return out
}
