package local

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/group"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/engine/builtin"
	"github.com/ushercluster/usher/agent/engine/process"
	"github.com/ushercluster/usher/agent/engine/qlik"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/transport"
	"github.com/ushercluster/usher/transport/rawio"
)

// Options are the dependencies of the local engines.
type Options struct {
	Node        *node.Node
	Network     transport.Network                   // where built-in engines listen
	Dial        engine.DialFunc                     // connects to engines
	ReloadDelay func(document string) time.Duration // slows the built-in engine's reloads
	Demo        builtin.DemoFunc                    // nil outside usher demo
	Registerer  prometheus.Registerer
	Processes   process.System

	// OwnAddresses returns the addresses of the agent's TCP listeners, by their descriptions. No application may define an engine there.
	OwnAddresses func() map[string]netip.AddrPort
	// Rivals returns the addresses that Dial has last found for a name, if they seem to be several machines.
	Rivals func(host string) []string
	// IsSpare reports whether an engine is shared, and has another owner than this node.
	IsSpare func(engine string) bool
	// LibraryFolder returns the path of a library's folder on this node.
	LibraryFolder func(cfg config.Config, library string) string
	// Replicas returns this node's replicas of libraries. It is called only after Engine.Start.
	Replicas func() Replicas
}

// Engine is an external engine that this node forwards to, or a built-in one that it runs itself.
type Engine struct {
	*engine.Engine
	spec    engineSpec
	options *Options
	builtin *builtinServer       // nil unless it is the built-in engine for documents
	library *libraryServer       // nil unless it serves a library
	metrics *prometheus.Registry // separate, so that a replacement can be prepared under the same name
	handle  *Handle              // set by Set.Commit
	running *group.Group         // set by Start
}

// Handle returns the door's reference to the engine. It is nil until the engine is committed.
func (e *Engine) Handle() *Handle { return e.handle }

type builtinServer struct {
	ln     net.Listener
	engine *builtin.Server
	http   *http.Server
}

// open creates an engine. It does not start its health checks.
func (s *Set) open(ctx context.Context, cfg config.Config, spec engineSpec) (e *Engine, err error) {
	o := s.options
	e = &Engine{spec: spec, options: &s.options, metrics: prometheus.NewRegistry()}
	o.Registerer = e.metrics
	if spec.FromCluster {
		o.Dial = s.dialClusterEngine
	}
	if spec.servesLibrary() {
		e.library = newLibraryServer(e.options, spec.Config)
		o.Dial = e.library.dial
	} else if spec.Builtin {
		if e.builtin, err = openBuiltin(ctx, cfg, o, spec.Name); err != nil {
			return nil, err
		}
		spec.URL = &url.URL{Scheme: "http", Host: e.builtin.ln.Addr().String()}
	}
	e.Engine, err = engine.New(spec.Config, engine.Options{
		Dial: o.Dial, Trust: cmp.Or(spec.applicationRoots, spec.roots), Now: o.Node.Now, Log: logs.For(o.Node.Log, "engine"),
		Registerer: e.metrics, Processes: o.Processes, IsSpare: func() bool { return o.IsSpare(spec.Name) },
		Products: qlikDrivers(spec.qlik, spec.Config, spec.roots.Roots, o),
	})
	if err != nil {
		return nil, errors.Join(config.Permanent(err), e.close())
	}
	return e, nil
}

func openBuiltin(ctx context.Context, cfg config.Config, o Options, name string) (*builtinServer, error) {
	dir := cfg.Engine.Documents
	library, ofLibrary := cfg.DocumentsLibrary()
	if ofLibrary {
		dir = o.LibraryFolder(cfg, library)
	}
	s, err := builtin.New(builtin.Options{
		Dir: dir, Library: ofLibrary, Name: name, Node: o.Node.Name, SecretFile: cfg.Engine.SecretFile, InAgent: true,
		ReloadDelay: o.ReloadDelay, Demo: o.Demo, Now: o.Node.Now, Log: logs.For(o.Node.Log, "builtin"), Registerer: o.Registerer,
	})
	if err != nil {
		return nil, config.Permanent(err)
	}
	ln, err := o.Network.Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open built-in engine: %w", err), s.Close())
	}
	return &builtinServer{ln: ln, engine: s, http: &http.Server{
		Handler: s, ReadHeaderTimeout: 5 * time.Second, IdleTimeout: 2 * time.Minute, MaxHeaderBytes: 64 << 10,
		ErrorLog: logs.Std(o.Node.Log, zerolog.DebugLevel),
	}}, nil
}

// Start runs the engine's health checks and change notifications, and a built-in engine itself, until parent stops or e is closed.
// watch runs for just as long.
func (e *Engine) Start(parent *group.Group, watch func(context.Context, *engine.Engine) error) {
	g := group.New(parent.Context())
	e.running = g
	if s := e.builtin; s != nil {
		g.Go("built-in engine", func(ctx context.Context) error {
			defer context.AfterFunc(ctx, func() { _ = s.close() })() // Engine.close reports the error
			if err := s.http.Serve(rawio.Tolerant(s.ln)); !errors.Is(err, http.ErrServerClosed) {
				return err
			}
			return nil
		})
	}
	g.Go("probes", func(ctx context.Context) error {
		if e.library != nil {
			e.library.awaitReplica(ctx)
		}
		return e.Run(ctx)
	})
	g.Go("changed files", e.RunChanges)
	g.Go("addresses", e.watchAddresses)
	g.Go("health", func(ctx context.Context) error { return watch(ctx, e.Engine) })
	parent.Go("engine "+e.Name(), func(context.Context) error { <-g.Context().Done(); return g.Stop() })
}

// close stops the engine's goroutines. A built-in engine aborts its requests in progress.
func (e *Engine) close() error {
	if e.running != nil {
		_ = e.running.Stop() // the parent group reports a failure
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

// qlikDrivers returns an engine's drivers for Qlik's products. They do nothing until engine.driver selects one.
func qlikDrivers(q config.Qlik, e engine.Config, roots *x509.CertPool, o Options) map[string]engine.ProductDriver {
	if e.FromCluster && !engine.IsLoopback(e.URL) {
		return map[string]engine.ProductDriver{engine.DriverQlikSense: qlik.Unlisted{}, engine.DriverQlikView: qlik.Unlisted{}}
	}
	host := e.URL.Hostname()
	return map[string]engine.ProductDriver{
		engine.DriverQlikSense: &qlik.Sense{Dial: o.Dial, Host: host, ServerName: cmp.Or(q.ServerName, host), Certificates: q.Certificates},
		engine.DriverQlikView: &qlik.View{
			Dial: o.Dial, Roots: roots, URL: q.Management, User: q.User, PasswordFile: q.PasswordFile, EDXPasswordFile: q.EDXPasswordFile,
		},
	}
}
