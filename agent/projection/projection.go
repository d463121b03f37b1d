// Package projection turns the replicated state and gossip into the data that the door, the health probes and the scheduler read:
// the directory of engines, the settings and the rules. It rebuilds this data after every change, so that no request has to query
// Raft or gossip.
//
//	state ---+--> directory (nodes, engines, load), settings, cookie keys, rules, JWT keys
//	gossip --+        |
//	                  +--> door, engines, scheduler: read without a lock
//
// Because this package interprets settings, it also validates them before they are proposed. See ValidateSetting,
// ValidateApplication and ValidateProvider.
package projection

import (
	"context"
	"maps"
	"net/http"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/auth/assertion"
	"github.com/ushercluster/usher/agent/auth/forwardauth"
	"github.com/ushercluster/usher/agent/auth/ldap"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/auth/password"
	"github.com/ushercluster/usher/agent/auth/user"
	"github.com/ushercluster/usher/agent/base/egress"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/door"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/signin"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/engine/inventory"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/node/vault"
	"github.com/ushercluster/usher/agent/placement/document"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

// Gossip is what a Projection needs of membership.Membership.
type Gossip interface {
	Peers() []peer.Peer
	Subscribe() (changed <-chan struct{}, cancel func())
}

// Config holds the sources of a Projection and the components that it keeps up to date.
type Config struct {
	Node     *node.Node
	Gossip   Gossip
	Leader   func() peer.ID // returns "" if there is no leader
	Port     *transport.Port
	Egress   *egress.Guard
	Vault    *vault.Vault
	Ring     *vault.Ring
	PassRing *vault.Ring
	Engines  []*engine.Engine
	Level    *logs.Level // optional; kept in sync with the setting log.level
	// Certificate reports whether the door has a certificate for a host, which may be a wildcard such as *.example.com. It is nil
	// if the door does not serve TLS.
	Certificate func(host string) bool
	// Shared is like Certificate, for the cluster's certificates, with which a door without TLS serves the applications with door.https.
	Shared    func(host string) bool
	TLSPort   int              // the port of a door with TLS of its own, and otherwise 0
	Passwords *password.Hasher // for local users
	Boot      uint64           // the number of this start
	// AwaitBoot is Boot if the node has no cached state, and otherwise 0. Such a node replays the cluster's
	// history, in which nodes and access rules are missing, so the door stays closed until the state records this start.
	AwaitBoot uint64
	// OwnState is true if the node has read its state from its own disk, and has no reason to distrust it.
	OwnState  bool
	Inventory *inventory.Inventory // optional
}

// Projection holds the most recently derived data. It is safe for concurrent use.
type Projection struct {
	*node.Node
	gossip     Gossip
	leader     func() peer.ID
	port       *transport.Port
	egress     *egress.Guard
	vault      *vault.Vault
	ring       *vault.Ring
	passRing   *vault.Ring
	engines    []*engine.Engine
	level      *logs.Level
	startLevel zerolog.Level
	userKeys   *user.KeyStore
	services   *http.Transport // for requests to forward-auth services

	certificate func(host string) bool // Config.Certificate
	shared      func(host string) bool // Config.Shared
	tlsPort     int
	passwords   *password.Hasher

	directory  atomic.Pointer[peers.Directory]
	settings   atomic.Pointer[door.Settings]
	rules      atomic.Pointer[ruleSets]
	identifier atomic.Pointer[user.Identifier]
	signOuts   atomic.Pointer[pass.SignOuts]

	assertionKeys atomic.Pointer[assertion.Keys] // nil until keys exist
	unnamed       sync.Map                       // keys of the notices that warnOfUnnamed has raised

	watched atomic.Pointer[ldap.Directory] // nil unless the active provider is LDAP

	inventory *inventory.Inventory
	portal    portalCache

	boot      uint64
	awaitBoot uint64
	current   atomic.Bool     // the directory and settings are up to date
	opened    chan struct{}   // closed when current is set
	starting  context.Context // see Starting
	endStart  context.CancelFunc

	refreshing  sync.Mutex // guards inputs, pastHistory and engines
	pastHistory bool       // the state is at least as new as this node's own; it never becomes false again
	inputs      inputs
}

// inputs records what the settings and rules were last derived from, to detect changes. Rows of the state are immutable, so
// comparing pointers is enough.
type inputs struct {
	settings []*fsm.Setting
	level    uint32 // the cluster's feature level

	applications []*fsm.Application
	assertion    assertionInputs
	owners       *owners
	providers    []*fsm.Provider
	opened       *fsm.Provider   // the row from which provider or accounts was built
	provider     signin.Provider // the active OIDC or SAML provider, or nil
	accounts     signin.Accounts // the active LDAP or local provider, or nil
	signOutsAt   uint64          // the revision from which signOuts was built
	grants       grantInputs

	applied bool                 // false forces the settings to be applied again
	since   map[string]time.Time // when each engine became healthy; see sinceHealthy
	rules   []*fsm.Rule          // nil until first read
	names   document.Names       // the name normalization with which the rules were compiled
	egress  []netip.Prefix       // networks that the egress guard allows; nil until first read
}

// New returns a Projection built from the node's current state.
func New(c Config) *Projection {
	p := &Projection{
		Node: c.Node, gossip: c.Gossip, leader: c.Leader, port: c.Port, egress: c.Egress, vault: c.Vault,
		ring: c.Ring, passRing: c.PassRing,
		engines: c.Engines, level: c.Level, certificate: c.Certificate, shared: c.Shared, passwords: c.Passwords,
		inventory: c.Inventory, boot: c.Boot, awaitBoot: c.AwaitBoot, opened: make(chan struct{}), tlsPort: c.TLSPort,
	}
	p.starting, p.endStart = context.WithCancel(context.Background())
	if c.Level != nil {
		p.startLevel = c.Level.Get()
	}
	p.settings.Store(door.ClosedSettings()) // the door stays closed if the cluster's settings are unusable
	p.rules.Store(compileRules(nil, document.Names{}))
	p.userKeys, p.services = p.newUserKeys(), forwardauth.Tune(guardedTransport(p.egress))

	// The state on the node's disk is the best that it knows, even without a cache, so its restrictions apply.
	v := p.View()
	p.pastHistory = c.OwnState && v.Node(p.Self) != nil
	p.refresh(v)
	return p
}

// Directory returns the nodes and engines that sessions can be placed on, or nil until the node has a state.
func (p *Projection) Directory() *peers.Directory {
	if !p.current.Load() {
		return nil
	}
	return p.directory.Load()
}

// Settings returns the door's current settings.
func (p *Projection) Settings() *door.Settings {
	if !p.current.Load() {
		return door.ClosedSettings()
	}
	return p.settings.Load()
}

// Opened is closed once the door has a directory and settings, from a state that has fsm.StartLevel. See Config.AwaitBoot.
func (p *Projection) Opened() <-chan struct{} { return p.opened }

// RunKeys reloads the keys that verify users' JWTs and watches the LDAP directory until ctx ends. Then it closes the connections to
// forward-auth services.
func (p *Projection) RunKeys(ctx context.Context) error {
	defer p.services.CloseIdleConnections()
	var watcher sync.WaitGroup
	defer watcher.Wait()
	watcher.Go(func() { p.watchDirectory(ctx) })
	return p.userKeys.Run(ctx)
}

// Run pauses between refreshes, so that changes in quick succession are handled by a single refresh.
const (
	directoryPause = 10 * time.Millisecond
	longestPause   = 50 * time.Millisecond
)

// pauseAfter returns the pause to use once a burst of changes has lasted for the given time. The pause grows, because rebuilding
// settings that are immediately outdated would otherwise cost a twelfth as much as the writes themselves.
func pauseAfter(burst time.Duration) time.Duration {
	return min(max(burst/10, directoryPause), longestPause)
}

// Run rebuilds the door's directory and settings whenever the state or gossip changes, until ctx ends. Requests therefore never
// have to query Raft or gossip.
func (p *Projection) Run(ctx context.Context) error {
	changed, stop := p.gossip.Subscribe()
	defer stop()
	for burst := time.Now(); ; {
		p.refreshing.Lock()
		v := p.View()
		p.refresh(v)
		p.refreshing.Unlock()
		rest := time.Now()
		select {
		case <-v.Newer():
		case <-changed:
		case <-ctx.Done():
			return nil
		}
		// A change after a quiet period is applied at once. Only changes that follow each other closely are delayed.
		if time.Since(rest) > directoryPause {
			burst = time.Now()
			continue
		}
		select {
		case <-time.After(pauseAfter(time.Since(burst))):
		case <-ctx.Done():
			return nil
		}
	}
}

// SetEngines replaces Config.Engines, and applies the cluster's settings to them before it returns.
func (p *Projection) SetEngines(all []*engine.Engine) {
	p.refreshing.Lock()
	defer p.refreshing.Unlock()
	for _, e := range p.engines {
		p.Notices.Clear(noticeForbidden(e))
	}
	p.engines, p.inputs.applied, p.inputs.egress = all, false, nil
	p.refresh(p.View())
}

func noticeForbidden(e *engine.Engine) string { return "engine " + e.Name() + " forbidden" }

func (p *Projection) refresh(v fsm.View) {
	if v.Cluster() == nil {
		return
	}
	p.refreshRules(v) // A restored node leads, and schedules tasks, before its start is recorded.

	self := v.Node(p.Self)
	hasThisStart := p.awaitBoot == 0 || self != nil && self.Boot >= p.awaitBoot

	// The cluster's history must not take effect. An old cluster.allow_networks, for example, would lock out the leader that has the
	// new one. A new node's own time begins where its row appears. After a rollback, the history has that row too.
	isAdmitted := p.awaitBoot == 1 && self != nil
	p.pastHistory = p.pastHistory || hasThisStart || isAdmitted
	if !p.pastHistory {
		return
	}

	p.refreshSignOuts(v) // must come first, so that a changed provider never accepts older sign-in cookies
	p.applySettings(v)
	p.ring.Refresh(v, p.Now())
	p.refreshAssertionKeys(v)
	p.passRing.Refresh(v, p.Now())
	d := directoryOf(v, p.gossip.Peers(), p.Self, p.inputs.owners)
	p.inputs.since = sinceHealthy(d.Engines, p.inputs.since, p.Now())
	p.directory.Store(d)

	// A node that replays history opens its door only when it reaches its own start: see Config.AwaitBoot. Below fsm.StartLevel, other
	// doors may follow rules that this one no longer knows.
	mayOpen := hasThisStart && v.FeatureLevel() >= fsm.StartLevel
	if mayOpen && !p.current.Swap(true) {
		close(p.opened)
	}
	if self != nil && self.Boot >= p.boot {
		p.endStart()
	}
}

// Starting ends once the door has a state that records this start, and so everything that has changed while the node was down.
func (p *Projection) Starting() context.Context { return p.starting }

// owners maps engine names to their applications. The door looks this up for every request, so each name is matched against the
// patterns on first use and then cached. This also covers nodes that join later.
type owners struct {
	applications []*fsm.Application
	mu           sync.Mutex
	known        atomic.Pointer[map[string]*fsm.Application] // by engine name; copy-on-write
}

func newOwners(all []*fsm.Application) *owners {
	o := &owners{applications: all}
	o.known.Store(&map[string]*fsm.Application{})
	return o
}

// of returns the application that owns an engine, or nil for the default application.
func (o *owners) of(engine string) *fsm.Application {
	if len(o.applications) == 0 {
		return nil
	}
	if a, ok := (*o.known.Load())[engine]; ok {
		return a
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	known, a := maps.Clone(*o.known.Load()), fsm.OwnerOf(o.applications, engine)
	known[engine] = a
	o.known.Store(&known)
	return a
}

// name returns the name of the application that owns an engine, or "" for the default application.
func (o *owners) name(engine string) string {
	if a := o.of(engine); a != nil {
		return a.Name
	}
	return ""
}
