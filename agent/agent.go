package agent

import (
	"context"
	"errors"
	"io"
	"net"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/certs"
	"github.com/ushercluster/usher/agent/base/egress"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/cluster/archive"
	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/agent/cluster/member"
	"github.com/ushercluster/usher/agent/cluster/restart"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/engine/builtin"
	"github.com/ushercluster/usher/agent/engine/local"
	"github.com/ushercluster/usher/agent/engine/process"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/agent/node/vault"
	"github.com/ushercluster/usher/agent/scheduler/run"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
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
	// DiskUsage returns the free and total bytes of a path's file system; nil measures the real one.
	DiskUsage func(path string) (free, total uint64)
	// Processes is where the CPU time of engines is read. If it is nil, an agent on the system's network reads this
	// machine's processes, and any other agent reads none.
	Processes process.System
	// Interfaces lists the machine's network interfaces; nil is config.Interfaces.
	Interfaces func() ([]config.Interface, error)
	// ReadConfig returns the validated configuration for Reload. If it is nil, the configuration never changes.
	ReadConfig func() (config.Config, error)
	// Binary is the file from which the process was started. If it is nil, the agent refuses to restart itself.
	Binary restart.Binary
	// Interrupted reports whether New should stop waiting for an address. It may be nil.
	Interrupted func() bool
	// SocketUser returns the name and role of a caller on the admin socket. If it is nil, the operating system is queried.
	SocketUser func(net.Conn) (name string, role fsm.Role, err error)
	// ReloadDelay slows reloads of the built-in engine, for demonstrations and tests.
	ReloadDelay func(document string) time.Duration
	// Demo describes the cluster of usher demo to the built-in engine's pages. It is nil elsewhere.
	Demo builtin.DemoFunc
	// DemoEngine returns the URL of the engine that usher demo has started for this agent, which gets secrets even though it does not
	// isolate its apps. It is nil elsewhere.
	DemoEngine func() string
	// DiskDelay is called within each write to the Raft log, so that tests can stall the disk. It may be nil.
	DiskDelay func()
	// RunProgram replaces the process of a task's program, which could not run in a test's fake time. It may be nil.
	RunProgram func(ctx context.Context, name string) error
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
	cfg      config.Config // at startup; see Config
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
	advertise   string        // the address at which other nodes dial this one
	stateWait   time.Duration // see membership.Config.StateWait
	nodes       *member.Dialer
	calls       *rpc.Client
	egress      *egress.Guard // guards connections to addresses that operators configure
	listeners   listeners
	engines     *local.Set
	runner      *run.Runner

	effective atomic.Pointer[config.Config]
	reloads   chan chan<- reloadResult // requests for serveReloads

	running  atomic.Pointer[running] // nil until Run has built the components
	teardown teardown
	ready    chan struct{}
	stopping chan struct{} // closed when Run begins to stop

	failed     atomic.Bool // Run is stopping because of an error
	movingApps atomic.Bool // see Saves
}

// listeners holds the listeners that serve users and operators.
type listeners struct {
	door      net.Listener
	redirect  net.Listener // nil if disabled
	qlikHook  net.Listener // nil if disabled
	dns       net.Listener // nil if disabled
	dnsUDP    *net.UDPConn // nil if disabled
	doorCerts *certs.Store // nil if no certificate files are configured
	api       net.Listener // nil if disabled
	apiCerts  *certs.Store // nil if the API has no certificate files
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
	if o.ReadConfig == nil {
		o.ReadConfig = func() (config.Config, error) { return cfg, nil }
	}
	a := &Agent{cfg: cfg, opts: o, registry: prometheus.NewRegistry(), ready: make(chan struct{}), stopping: make(chan struct{})}
	a.reloads = make(chan chan<- reloadResult)
	a.effective.Store(&cfg)
	if err := a.open(context.Background()); err != nil {
		ranBefore := a.guard != nil && a.guard.Boot.Number > 0
		return nil, errors.Join(retryable(err, ranBefore), a.teardown.unwind(nil))
	}
	return a, nil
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
func (a *Agent) Directory() *peers.Directory {
	if r := a.running.Load(); r != nil {
		return r.projection.Directory()
	}
	return nil
}

// Close releases the resources that New opened. It is needed only if Run is not called.
func (a *Agent) Close() error { return a.teardown.unwind(nil) }
