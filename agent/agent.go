package agent

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/admin"
	"github.com/ushercluster/usher/agent/base/certs"
	"github.com/ushercluster/usher/agent/base/egress"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/cluster/archive"
	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/agent/cluster/member"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/door"
	"github.com/ushercluster/usher/agent/engine/process"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/agent/node/vault"
	"github.com/ushercluster/usher/agent/scheduler/run"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
	"github.com/ushercluster/usher/transport/rawio"
)

// Options describe an agent's environment. The zero value uses the real machine and logs nothing.
type Options struct {
	Network   transport.Network // nil means the system's network
	Now       func() time.Time  // nil means time.Now
	Log       zerolog.Logger
	Level     *logs.Level // if not nil, the agent keeps it equal to the log.level setting
	Names     *logs.Names // if not nil, replaces node IDs with node names in the output of Log
	Ring      *logs.Ring  // holds the latest lines written to Log, for usher debug; may be nil
	LogDrops  *logs.Drops // counts the lines that Log and AccessOut could not write; nil if they never drop any
	Version   string
	AccessOut io.Writer      // receives access logs in the combined format; if nil, they go to Log
	Machine   func() Machine // measures the machine's load; nil uses the real machine
	// Processes is where the CPU time of engines is read. If it is nil, an agent on the system's network reads this
	// machine's processes, and any other agent reads none.
	Processes process.System
	// Interfaces lists the machine's network interfaces; nil is config.Interfaces.
	Interfaces func() ([]config.Interface, error)
	// Interrupted reports whether New should stop waiting for an address. It may be nil.
	Interrupted func() bool
	// SocketUser returns the name and role of a caller on the admin socket. If it is nil, the operating system is queried.
	SocketUser func(net.Conn) (name string, role fsm.Role, err error)
	// ReloadDelay slows reloads of the built-in engine, for demonstrations and tests.
	ReloadDelay func(document string) time.Duration
	// NoDetection sets consensus.Config.NoDetection. It is for lab experiments.
	NoDetection bool
	// LogBudget sets consensus.Config.LogBudget. It is for lab experiments.
	LogBudget int64
}

func (o *Options) defaults() {
	if o.Network == nil {
		o.Network = transport.System{}
	}
	if _, system := o.Network.(transport.System); system && o.Processes == nil {
		o.Processes = process.Local
	}
	if o.Now == nil {
		o.Now = time.Now
	}
	if o.Machine == nil {
		o.Machine = systemLoad
	}
	if o.Interfaces == nil {
		o.Interfaces = config.Interfaces
	}
}

// Agent runs one node. New opens the node's files and listeners; Run builds its components and runs them until it is stopped.
type Agent struct {
	cfg      config.Config
	opts     Options
	registry *prometheus.Registry
	node     *node.Node

	// New opens the following resources.
	own         pki.Node // the identity at startup; the certificate field tracks renewals
	vault       *vault.Vault
	guard       *member.RollbackGuard // owns the Raft stores
	archive     *archive.Archive
	creds       *transport.Credentials
	certificate *member.Certificate
	port        *transport.Port
	advertise   string // the address at which other nodes dial this one
	nodes       *member.Dialer
	calls       *rpc.Client
	egress      *egress.Guard // guards connections to addresses that operators configure
	listeners   listeners
	engines     *localEngines
	runner      *run.Runner

	running  atomic.Pointer[running] // nil until Run has built the components
	teardown teardown
	ready    chan struct{}
	stopping chan struct{} // closed when Run begins to stop
}

// listeners holds the listeners that serve users and operators.
type listeners struct {
	door      net.Listener
	redirect  net.Listener // nil if disabled
	doorCerts *certs.Store // nil if no certificate files are configured
	api       net.Listener // nil if disabled
	apiCerts  *certs.Store // nil if the API is served without TLS
	socket    net.Listener // nil if disabled
	group     int          // ID of the group that may use the socket, or admin.NoGroup
}

// Addrs are the addresses at which the agent can be reached.
type Addrs struct {
	Cluster   string // the address that the cluster port is bound to
	Advertise string // the address that other nodes dial
	Door      string
	API       string // empty if disabled
	Socket    string // empty if disabled
}

// New opens the node's files and binds its listeners, but starts no work. If it fails, it closes everything it has opened. It waits
// up to 30 s for addresses that the machine does not have yet.
func New(cfg config.Config, o Options) (*Agent, error) {
	o.defaults()
	a := &Agent{cfg: cfg, opts: o, registry: prometheus.NewRegistry(), ready: make(chan struct{}), stopping: make(chan struct{})}
	if err := a.open(context.Background()); err != nil {
		ranBefore := a.guard != nil && a.guard.Boot.Number > 0
		return nil, errors.Join(retryable(err, ranBefore), a.teardown.unwind(nil))
	}
	return a, nil
}

// open opens the node's resources in dependency order. They are closed in reverse order.
func (a *Agent) open(ctx context.Context) error {
	cfg, o := a.cfg, a.opts

	// Who we are.
	dir, err := pki.OpenDir(cfg.DataDir)
	if err != nil {
		return config.Permanent(err)
	}
	lock, err := dir.Lock()
	if err != nil {
		return config.Permanent(err)
	}
	a.teardown.push("data directory", lock.Close)
	if err := datadir.RemoveUnfinished(cfg.DataDir); err != nil {
		o.Log.Warn().Err(err).Msg("cannot remove temporary files that a crash left in the data directory")
	}
	if a.own, err = dir.Load(); errors.Is(err, pki.ErrNoIdentity) {
		err = fmt.Errorf("%w in %s: create a cluster with usher init, or join one with usher agent --join ADDRESS", err, cfg.DataDir)
	}
	if err != nil {
		return config.Permanent(err)
	}
	self := a.own.Identity.ID
	ownName := func(id string) string {
		if id == string(self) {
			return cfg.Node.Name
		}
		return ""
	}
	if o.Names != nil {
		o.Names.Use(ownName)
	}
	log := o.Log.With().Str(logs.Node, string(self)).Logger()

	// What we know.
	raftLog := logs.For(log, "raft")
	stores, err := setup.OpenStores(cfg.DataDir, raftLog)
	if err != nil {
		return err
	}
	guard := &member.RollbackGuard{DataDir: cfg.DataDir, Stores: stores}
	a.guard = guard
	a.teardown.push("raft stores", func() error { return guard.Stores.Close() }) // the guard may have replaced the stores
	if guard.Boot, err = stores.LastBoot(); err != nil {
		return err
	}
	cached, ok := consensus.CachedView(filepath.Join(cfg.DataDir, datadir.Cache), raftLog)
	if !ok {
		cached = fsm.New(fsm.Options{}).View()
	}
	if err := checkFeatureLevel(cached); err != nil {
		return err
	}
	if a.archive, err = archive.Open(cfg.DataDir); err != nil {
		return err
	}
	n := node.New(self, cached, o.Now, log)
	a.node, guard.Node = n, n
	if o.Names != nil {
		o.Names.Use(func(id string) string { // now the names of other nodes are known too
			if row := n.View().Node(peer.ID(id)); row != nil {
				return row.Name
			}
			return ownName(id) // until this node has seen the cluster's state
		})
	}
	a.vault = vault.New(self, a.own.SealKey)

	// How we reach the others, and they us.
	a.creds = transport.NewCredentials(func(id peer.ID) bool { return n.View().Removed(id) }, o.Now)
	a.creds.Pin(func(id peer.ID) []byte {
		if row := n.View().Node(id); row != nil && len(row.KeyHash) > 0 {
			return row.KeyHash
		}
		return nil
	})
	a.certificate = &member.Certificate{Node: n, Dir: dir, Vault: a.vault, Credentials: a.creds, Ready: a.ready, Identity: a.own}
	if err := a.certificate.Open(a.registry); err != nil {
		return config.Permanent(err)
	}
	addresses := &addressWaiter{log: log, interrupted: o.Interrupted}
	err = addresses.retry(func(bool) error {
		a.port, err = transport.Open(ctx, transport.Config{
			Network: o.Network, Addr: cfg.Cluster.Bind, Credentials: a.creds, Log: logs.For(log, "port"), Registerer: a.registry,
		})
		return err
	})
	if err != nil {
		return config.Permanent(config.ListenError("cluster port", cfg.Cluster.Bind, "--bind", err))
	}
	a.teardown.push("cluster port", a.port.Close)
	if a.advertise, err = a.chooseAdvertised(addresses); err != nil {
		return config.Permanent(err)
	}
	a.nodes = &member.Dialer{Node: n, Network: o.Network, Port: a.port, Advertise: a.advertise, Join: cfg.Cluster.Join}
	calls := rpc.NewClient(a.nodes.DialFunc(transport.ProtoAPI), n.View)
	a.calls, guard.Calls = calls, calls
	a.teardown.push("calls to other nodes", func() error { calls.Close(); return nil })

	// Users, operators, engines, tasks.
	if err := a.listen(ctx, addresses); err != nil {
		return err
	}
	a.egress = egress.New(o.Network)
	a.engines, err = openEngines(ctx, cfg, engineOptions{
		node: n, network: o.Network, dial: a.egress.DialContext, delay: o.ReloadDelay, registerer: a.registry, processes: o.Processes,
	})
	if err != nil {
		return err
	}
	a.teardown.push("engines", a.engines.Close)
	a.runner, err = run.Open(run.Config{
		Node: n, Vault: a.vault, Engines: a.engines.engines, Programs: cfg.Programs, Cores: o.Machine().Cores,
		Calls: a.egress.Transport(nil), Outputs: filepath.Join(cfg.DataDir, datadir.Outputs),
	})
	if err != nil {
		return err
	}
	a.registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}), licenseMetrics{n})
	return nil
}

// listen binds the listeners of the door, the HTTP redirect, the admin API and the admin socket.
func (a *Agent) listen(ctx context.Context, addresses *addressWaiter) error {
	cfg, l := a.cfg, &a.listeners
	forAPI := func(addr string) (net.Listener, error) { return a.opts.Network.Listen(ctx, "tcp", addr) }
	forUsers := func(addr string) (net.Listener, error) {
		ln, err := a.opts.Network.Listen(ctx, "tcp", addr)
		if err != nil {
			return nil, err
		}
		return rawio.NewListener(ln)
	}
	bind := func(what, addr, flag string, listen func(string) (net.Listener, error), to *net.Listener) error {
		if addr == "" {
			return nil
		}
		var ln net.Listener
		err := addresses.retry(func(bool) (err error) {
			ln, err = listen(addr)
			return err
		})
		if err != nil {
			return config.Permanent(config.ListenError(what, addr, flag, err))
		}
		*to = ln
		a.teardown.push(what, closeOnce(ln))
		return nil
	}
	var err error
	if l.doorCerts, err = openDoorCertificates(cfg.Door, a.node); err != nil {
		return err
	}
	if err := bind("door", cfg.Door.Listen, "--door", forUsers, &l.door); err != nil {
		return err
	}
	if err := bind("redirect to the door", cfg.Door.Redirect, "--door-redirect", forUsers, &l.redirect); err != nil {
		return err
	}
	if err := bind("admin API", cfg.API.Listen, "--api", forAPI, &l.api); err != nil {
		return err
	}
	if l.api != nil && cfg.API.TLSCert != "" {
		l.apiCerts, err = certs.Open([]certs.Files{{Cert: cfg.API.TLSCert, Key: cfg.API.TLSKey}}, a.node.Now, logs.For(a.node.Log, "admin"))
		if err != nil {
			return config.Permanent(fmt.Errorf("certificate of the admin API (--api-cert, --api-key): %w", err))
		}
		l.api = tls.NewListener(l.api, &tls.Config{
			GetCertificate: l.apiCerts.Get, MinVersion: tls.VersionTLS12, NextProtos: []string{"http/1.1"}, Time: a.node.Now,
		})
	}
	l.group = admin.NoGroup
	if cfg.API.Socket == "" {
		return nil
	}
	if l.socket, l.group, err = openSocket(ctx, a.opts.Network, cfg.API, a.node.Log); err != nil {
		return err
	}
	a.teardown.push("admin socket", closeOnce(l.socket))
	return nil
}

// closeOnce returns a function that closes ln and ignores the error if its server has closed it already.
func closeOnce(ln net.Listener) func() error {
	return func() error {
		if err := ln.Close(); err != nil && !errors.Is(err, net.ErrClosed) {
			return err
		}
		return nil
	}
}

// ID returns the node's ID.
func (a *Agent) ID() peer.ID { return a.node.Self }

// Addrs returns the addresses that New bound.
func (a *Agent) Addrs() Addrs {
	out := Addrs{Cluster: a.port.Addr().String(), Advertise: a.advertise}
	for _, l := range []struct {
		ln net.Listener
		to *string
	}{{a.listeners.door, &out.Door}, {a.listeners.api, &out.API}, {a.listeners.socket, &out.Socket}} {
		if l.ln != nil {
			*l.to = l.ln.Addr().String()
		}
	}
	return out
}

// Ready returns a channel that is closed once the node has live state, knows a leader and has reported its start to the cluster.
func (a *Agent) Ready() <-chan struct{} { return a.ready }

// Stopping returns a channel that is closed when Run begins to shut down, for any reason. If the disk hangs, the shutdown may never
// finish.
func (a *Agent) Stopping() <-chan struct{} { return a.stopping }

// Status returns this node's Raft status, which is empty before Run is called.
func (a *Agent) Status() consensus.Status {
	if r := a.running.Load(); r != nil {
		return r.store.Status()
	}
	return consensus.Status{LastContact: -1}
}

// View returns this node's current view of the replicated state.
func (a *Agent) View() fsm.View { return a.node.View() }

// Directory returns the nodes and engines that the door knows now, or nil if it has no state yet. The door's settings,
// rules and keys are at least as new as the directory's revision. The caller must not modify the result.
func (a *Agent) Directory() *door.Directory {
	if r := a.running.Load(); r != nil {
		return r.projection.Directory()
	}
	return nil
}

// Close releases the resources that New opened. It is needed only if Run is not called.
func (a *Agent) Close() error { return a.teardown.unwind(nil) }
