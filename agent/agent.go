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
	"github.com/ushercluster/usher/agent/cluster/consensus"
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

// Options are what surrounds an agent. The zero Options are a node of a real
// machine that logs nothing.
type Options struct {
	Network   transport.Network // nil: the system's
	Now       func() time.Time  // nil: time.Now
	Log       zerolog.Logger
	Level     *logs.Level // follows the setting log.level; nil: it does not
	Names     *logs.Names // of nodes, in what Log writes; nil: their IDs stay
	Ring      *logs.Ring  // that Log writes to as well, for usher debug; nil: none
	LogDrops  *logs.Drops // counts lines that Log and AccessOut could not write; nil: none are dropped
	Version   string
	AccessOut io.Writer      // of access logs in the combined form; nil: they go to Log
	Machine   func() Machine // nil: this machine's load
	// Processes is where the CPU time of engines is read. If it is nil, an agent on the system's network reads this
	// machine's processes, and any other agent reads none.
	Processes process.System
	// Interfaces lists the machine's network interfaces; nil is config.Interfaces.
	Interfaces func() ([]config.Interface, error)
	// Interrupted reports whether New should stop waiting for an address. It may be nil.
	Interrupted func() bool
	// SocketUser says who calls on the admin socket, and what they may do; nil asks the operating
	// system.
	SocketUser func(net.Conn) (name string, role fsm.Role, err error)
	// ReloadDelay slows reloads of the built-in engine, for demonstrations and tests.
	ReloadDelay func(document string) time.Duration
	// NoDetection is consensus.Config.NoDetection, for the laboratory.
	NoDetection bool
	// LogBudget is consensus.Config.LogBudget, for the laboratory.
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

// Agent is one node. New opens what the node owns, Run builds its parts and works until told to stop.
type Agent struct {
	cfg      config.Config
	opts     Options
	registry *prometheus.Registry
	node     *node.Node

	// What New opened.
	own         pki.Node // as it was at the start: see certificate
	vault       *vault.Vault
	guard       *rollbackGuard // has the stores
	archive     *archive
	creds       *transport.Credentials
	certificate *nodeCertificate
	port        *transport.Port
	advertise   string // this node's address, as others dial it
	nodes       *dialer
	calls       *rpc.Client
	egress      *egress.Guard // for what people configure
	listeners   listeners
	engines     *localEngines
	runner      *run.Runner

	running  atomic.Pointer[running] // what Run built; nil before
	teardown teardown
	ready    chan struct{}
	stopping chan struct{} // closed when Run begins to stop
}

// listeners are for users and operators.
type listeners struct {
	door      net.Listener
	redirect  net.Listener // nil: off
	doorCerts *certs.Store // nil: there are none
	api       net.Listener // nil: off
	apiCerts  *certs.Store // nil: in cleartext
	socket    net.Listener // nil: off
	group     int          // of operators on the socket; admin.NoGroup for none
}

// Addrs are where the agent is reached.
type Addrs struct {
	Cluster   string // bound
	Advertise string // as others dial it
	Door      string
	API       string // "" is off
	Socket    string // "" is off
}

// New opens what the node owns and binds its listeners. It starts nothing, and on
// an error leaves nothing behind. It waits up to 30 s for addresses that the machine does not have yet.
func New(cfg config.Config, o Options) (*Agent, error) {
	o.defaults()
	a := &Agent{cfg: cfg, opts: o, registry: prometheus.NewRegistry(), ready: make(chan struct{}), stopping: make(chan struct{})}
	if err := a.open(context.Background()); err != nil {
		ranBefore := a.guard != nil && a.guard.boot.Number > 0
		return nil, errors.Join(retryable(err, ranBefore), a.teardown.unwind(nil))
	}
	return a, nil
}

// open is one straight line: what comes later gets what came before, and is closed first.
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
		o.Log.Warn().Err(err).Msg("what a crash left in the data directory cannot be removed")
	}
	if a.own, err = dir.Load(); errors.Is(err, pki.ErrNoIdentity) {
		err = fmt.Errorf("%w in %s: make a cluster with usher init, or join one with usher agent --join ADDRESS", err, cfg.DataDir)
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
	guard := &rollbackGuard{dataDir: cfg.DataDir, stores: stores}
	a.guard = guard
	a.teardown.push("raft stores", func() error { return guard.stores.Close() }) // which may be others by then
	if guard.boot, err = stores.LastBoot(); err != nil {
		return err
	}
	cached, ok := consensus.CachedView(filepath.Join(cfg.DataDir, datadir.Cache), raftLog)
	if !ok {
		cached = fsm.New(fsm.Options{}).View()
	}
	if err := checkFeatureLevel(cached); err != nil {
		return err
	}
	if a.archive, err = openArchive(cfg.DataDir); err != nil {
		return err
	}
	n := node.New(self, cached, o.Now, log)
	a.node, guard.Node = n, n
	if o.Names != nil {
		o.Names.Use(func(id string) string { // the others', too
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
	a.certificate = &nodeCertificate{Node: n, dir: dir, vault: a.vault, creds: a.creds, ready: a.ready, own: a.own}
	if err := a.certificate.open(a.registry); err != nil {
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
	a.nodes = &dialer{Node: n, network: o.Network, port: a.port, advertise: a.advertise, join: cfg.Cluster.Join}
	calls := rpc.NewClient(a.nodes.dialerFor(transport.ProtoAPI), n.View)
	a.calls, guard.calls = calls, calls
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

// listen binds the door, its redirect, the admin API and its socket.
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

// closeOnce closes a listener that whoever served it may have closed.
func closeOnce(ln net.Listener) func() error {
	return func() error {
		if err := ln.Close(); err != nil && !errors.Is(err, net.ErrClosed) {
			return err
		}
		return nil
	}
}

// ID is the node's ID.
func (a *Agent) ID() peer.ID { return a.node.Self }

// Addrs are the addresses that New bound.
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

// Ready is closed once the node has live state, knows a leader and has reported
// itself.
func (a *Agent) Ready() <-chan struct{} { return a.ready }

// Stopping is closed when Run begins to stop, for whatever reason. With a disk that hangs
// it may not come to its end.
func (a *Agent) Stopping() <-chan struct{} { return a.stopping }

// Status is what Raft knows of itself; zero before Run.
func (a *Agent) Status() consensus.Status {
	if r := a.running.Load(); r != nil {
		return r.store.Status()
	}
	return consensus.Status{LastContact: -1}
}

// View is the state as this node has it now.
func (a *Agent) View() fsm.View { return a.node.View() }

// Directory returns the nodes and engines that the door knows now, or nil if it has no state yet. The door's settings,
// rules and keys are at least as new as the directory's revision. The caller must not modify the result.
func (a *Agent) Directory() *door.Directory {
	if r := a.running.Load(); r != nil {
		return r.projection.Directory()
	}
	return nil
}

// Close gives back what New opened. It is needed only when Run is not called.
func (a *Agent) Close() error { return a.teardown.unwind(nil) }
