// Package projection derives from the replicated state and gossip what the door, the engines' probes and the
// scheduler read on every request: the directory of engines, settings and rules. It does so again whenever
// either has changed, so that no request has to ask Raft or gossip.
//
//	state ---+--> directory (nodes, engines, their load), settings, keys of cookies, rules, users' keys
//	gossip --+         |
//	                   +--> door, engines, scheduler: read without a lock
//
// What makes values of settings also judges them before they are proposed: ValidateSetting, ValidateApplication,
// ValidateProvider.
package projection

import (
	"context"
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
	"github.com/ushercluster/usher/agent/engine"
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

// Config is what a Projection is made from, and what it keeps up to date.
type Config struct {
	Node     *node.Node
	Gossip   Gossip
	Leader   func() peer.ID // the central node; "" is none
	Port     *transport.Port
	Egress   *egress.Guard
	Vault    *vault.Vault
	Ring     *vault.Ring
	PassRing *vault.Ring
	Engines  []*engine.Engine
	Level    *logs.Level // follows the setting log.level; nil: it does not
	// Certificate reports whether the door has one for a host, or for all below *.example.com. Nil: it speaks no TLS.
	Certificate func(host string) bool
	Passwords   *password.Hasher // of the cluster's own users
	// AwaitBoot is the number of this start if the node has no cached state, and otherwise 0. Such a node replays the cluster's
	// history, in which nodes and access rules are missing, so the door stays closed until the state records this start.
	AwaitBoot uint64
}

// Projection holds what was derived last. It is safe for concurrent use.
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
	services   *http.Transport // to those that doors ask about requests

	certificate func(host string) bool // Config.Certificate
	passwords   *password.Hasher

	directory  atomic.Pointer[door.Directory]
	settings   atomic.Pointer[door.Settings]
	rules      atomic.Pointer[ruleSets]
	identifier atomic.Pointer[user.Identifier]
	signOuts   atomic.Pointer[pass.SignOuts]

	assertionKeys atomic.Pointer[assertion.Keys] // nil before there are any

	watched atomic.Pointer[ldap.Directory] // of the provider in use; nil for other kinds

	portals portalLists

	awaitBoot uint64
	current   atomic.Bool   // the directory and settings are up to date
	opened    chan struct{} // closed when current is set

	inputs inputs // Run's own, from the first refresh on
}

// inputs are what settings and rules were last derived from, to see whether anything has changed. Rows of
// the state are immutable, so comparing pointers is enough.
type inputs struct {
	settings []*fsm.Setting

	applications []*fsm.Application
	assertion    assertionInputs
	owners       *owners
	providers    []*fsm.Provider
	opened       *fsm.Provider // the row from which provider or accounts was built
	provider     door.Provider // in use; nil: there is none
	accounts     door.Accounts // in its place; nil: nobody types a password
	signOutsAt   uint64        // the revision that signOuts are of
	grants       grantInputs

	applied bool                        // settings were applied at all
	since   map[peer.EngineID]time.Time // engines have been healthy; see sinceHealthy
	rules   []*fsm.Rule                 // nil: none were read yet
	names   document.Names              // by which they were compiled
	egress  []netip.Prefix              // exceptions in force; nil: none were read yet
}

// New makes it from the state as the node has it.
func New(c Config) *Projection {
	p := &Projection{
		Node: c.Node, gossip: c.Gossip, leader: c.Leader, port: c.Port, egress: c.Egress, vault: c.Vault, ring: c.Ring, passRing: c.PassRing,
		engines: c.Engines, level: c.Level, certificate: c.Certificate, passwords: c.Passwords,
		awaitBoot: c.AwaitBoot, opened: make(chan struct{}),
	}
	if c.Level != nil {
		p.startLevel = c.Level.Get()
	}
	p.settings.Store(door.ClosedSettings()) // they stay if the cluster's settings cannot be used
	p.rules.Store(compileRules(nil, document.Names{}))
	p.userKeys, p.services = p.newUserKeys(), forwardauth.Tune(guardedTransport(p.egress))
	p.refresh(p.View())
	return p
}

// Directory is where sessions may go; nil before there is a state.
func (p *Projection) Directory() *door.Directory {
	if !p.current.Load() {
		return nil
	}
	return p.directory.Load()
}

// Settings are the door's.
func (p *Projection) Settings() *door.Settings {
	if !p.current.Load() {
		return door.ClosedSettings()
	}
	return p.settings.Load()
}

// Opened is closed once the door has a directory and settings. See Config.AwaitBoot.
func (p *Projection) Opened() <-chan struct{} { return p.opened }

// RunKeys reloads the keys that check users' tokens and watches the LDAP directory until ctx ends. Then it closes the connections
// to services that name users.
func (p *Projection) RunKeys(ctx context.Context) error {
	defer p.services.CloseIdleConnections()
	var watcher sync.WaitGroup
	defer watcher.Wait()
	watcher.Go(func() { p.watchDirectory(ctx) })
	return p.userKeys.Run(ctx)
}
