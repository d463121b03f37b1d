package door

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/auth/audit"
	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

// Engine is an engine beside this agent. Its methods are safe for concurrent use
// and, but for Dial, do not block.
type Engine interface {
	Name() string
	Host() string                               // host:port, for logs
	Dial(ctx context.Context) (net.Conn, error) // may be called often; reports refusals to Health by itself
	Health() (peer.Health, time.Time)           // and since when
	Busy() bool                                 // it is unhealthy because it does not answer in time
	MaxSessions() int                           // 0 for no limit
	HostHeader() string                         // sent to the engine as Host; "" preserves the user's
}

// Peers is how the door reaches the doors of other agents, and they this one.
type Peers struct {
	// Listener hands out authenticated connections of usher/session/1. The door
	// closes it.
	Listener net.Listener
	// RejectNew makes new handshakes for Listener fail, while those that have begun complete. It may be nil.
	RejectNew func()
	// Remote says which agent is at the other end of a connection from Listener or Trunks;
	// "" refuses it.
	Remote func(net.Conn) peer.ID
	// Dial opens an authenticated usher/session/1 connection.
	Dial func(ctx context.Context, to peer.ID) (net.Conn, error)
	// Trunks and DialTrunk are Listener and Dial for usher/trunk/1.
	Trunks    net.Listener
	DialTrunk func(ctx context.Context, to peer.ID) (net.Conn, error)
	// Crowd is upstream.Config's; 0 but in tests.
	Crowd int
}

// NodeInfo is what the door needs to know of a node.
type NodeInfo struct {
	Name     string
	Status   peer.Status // as gossip has it
	State    peer.State  // as operators, or the cluster itself, have set it
	Addr     string
	Reported time.Time // when its last load report arrived here
}

// Directory is an immutable snapshot of the cluster as this agent knows it.
type Directory struct {
	Engines []placement.Candidate // of all nodes, this one included; Unreported is filled in by the door
	Nodes   map[peer.ID]NodeInfo  // this one included
	// Documents are those that an engine's last report names, sorted; may be nil.
	Documents map[peer.EngineID][]string
	// Draining are the engines of active nodes that take no new sessions; may be nil.
	Draining map[peer.EngineID]bool
	Revision uint64
	// FeatureLevel is what every server of the cluster knows. It never sinks.
	FeatureLevel uint32
	Stale        bool          // read from state.cache, or without a quorum
	Age          time.Duration // of what is stale
}

// Key is one key of the ring that seals session cookies.
type Key = cookie.Key

// Opening is a session about to open on an engine beside this agent.
type Opening struct {
	Session  SessionID
	Engine   peer.EngineID
	Document string // "" when the request names none
	Client   string // the user's address
	User     string // "" when nobody is known
	// Known says that the session existed before: it moved here from a lost engine,
	// or this agent was restarted. It must not cost a second seat.
	Known bool
	// AskOnly says that no seat is to be taken yet: is there one, as far as is known? The same is asked without
	// it once the engine has answered.
	AskOnly bool
	// Siblings are the other sessions whose cookies the browser has shown, if its user is known.
	Siblings []SessionID
}

// Admit decides whether a session may open; an error refuses it with 402. It may
// block for as long as ctx allows. It can be called more than once for a session
// and must then give the same answer.
type Admit func(context.Context, Opening) error

// Membership says in which groups a user is, as the provider has it just now. For somebody who may no longer come in it says that
// there are none.
type Membership struct {
	User string
	In   func(group string) bool // by its name in the form of grant.Group
	// Opens says that the user opens a session instead, and that this is what the provider said last.
	Opens bool
}

// Over hears of a session of an engine beside this agent that is over for good. Unused ones never
// began: no engine has seen them, or it had nothing for them. One that has lost its engine or moved away is not over. It is
// called under a lock: it must not block, nor call the door.
type Over func(id SessionID, engine peer.EngineID, unused bool)

// IdleWarning is a WebSocket that is about to end because its user is silent.
type IdleWarning struct {
	Session  SessionID
	Engine   peer.EngineID
	User     string // "" when nobody is known
	Document string // "" when the request named none
	Left     time.Duration
}

// Rules narrow the engines that may take a new session. The methods are safe for
// concurrent use and do not block.
type Rules interface {
	// Narrow returns those of cs that may take the session, and the rule that kept others
	// out, "" when all may. It must not change cs.
	Narrow(r FilterRequest, cs []placement.Candidate) (allowed []placement.Candidate, by string)
	// Names are the rules that decide on a document.
	Names(document string) []string
	// Refused tells that a rule left no engine for a session.
	Refused(by string, r FilterRequest)
}

// FilterRequest is what a rule may look at.
type FilterRequest struct {
	Document string
	User     string // "" when nobody is known
	Client   string
	Path     string
}

// Config is what a Door is made of. Everything is required unless it says
// otherwise.
type Config struct {
	Self  peer.ID
	Users net.Listener // where users arrive; the door closes it
	// TLS is how users are spoken to on Users; nil is in cleartext. Only its certificates
	// have to be set: versions below 1.2 are not spoken, and of protocols only HTTP/2 and 1.1.
	// With others that it names a connection ends after the handshake.
	TLS      *tls.Config
	Redirect net.Listener // with TLS: users who come here in cleartext are sent to Users; the door closes it; may be nil
	// ProxyProtocol says that users come through proxies in Settings.TrustedNetworks, which
	// pass their connections on and say whose they are. They have to, on Users and Redirect,
	// and nobody else is served.
	ProxyProtocol bool
	Peers         Peers
	Local         []Engine // may be empty: a door only

	Directory func() *Directory // cheap, called per request; nil while there is none
	Settings  func() *Settings  // cheap, called per request; a new pointer after each change
	Keys      func() []Key      // the first seals, all open; empty while there is no state

	Identify Identify // nil: nobody is known
	// PassKeys are those of Keys' kind that seal who is signed in. PassKeys, SignOuts and SignOut are needed where Settings.SignIn is.
	PassKeys func() []Key          // other memory after each change
	SignOuts func() *pass.SignOuts // cheap, called per request; a new pointer after each change; nil while nobody signs in
	SignOut  func(ctx context.Context, user string, pass uint64) error
	LogOut   func(ctx context.Context, of uint64) error // by a mark of pass.Origin; needed where the provider is a LogoutProvider
	Admit    Admit                                      // nil admits everybody
	Over     Over                                       // may be nil
	Rules    Rules                                      // nil allows every engine
	// IdleWarning hears of WebSockets that are about to end, each time in a goroutine that the
	// door waits for when it closes; nil: nobody does. It is for programs that want to tell the
	// user. The agent sets none: the door itself logs and counts these WebSockets.
	IdleWarning func(IdleWarning)
	// Member hears in which groups a user is. The user waits for it; nil: nobody hears it.
	Member func(context.Context, Membership) error
	// Record hears of users who sign in, open documents or are refused. It must not block; nil: nobody does.
	Record  func(audit.Record)
	Portal  *PortalSource // needed where Settings.Portal is
	Private []string      // path prefixes never forwarded, beside /.well-known/usher/

	// Descriptors is how many the process may have open; users get less than half. 0 is
	// any number.
	Descriptors int

	Now        func() time.Time // the wall clock; nil is time.Now
	Rand       io.Reader        // nil is crypto/rand
	Log        zerolog.Logger
	AccessLog  zerolog.Logger
	AccessOut  io.Writer             // of lines in the combined form, each in one call; nil: they go to AccessLog
	Registerer prometheus.Registerer // nil: metrics are not registered
}

func (c *Config) check() error {
	switch {
	case !c.Self.Valid():
		return fmt.Errorf("door: own node id %q is malformed", c.Self)
	case c.Users == nil, c.Peers.Listener == nil, c.Peers.Remote == nil, c.Peers.Dial == nil, c.Peers.Trunks == nil, c.Peers.DialTrunk == nil:
		return errors.New("door: a listener or the way to other agents is missing")
	case c.Redirect != nil && c.TLS == nil:
		return errors.New("door: users can only be sent to TLS where there is TLS")
	case c.Directory == nil, c.Settings == nil, c.Keys == nil:
		return errors.New("door: the directory, the settings or the keys are missing")
	}
	names := map[string]bool{}
	for _, e := range c.Local {
		if !peer.ValidName(e.Name()) {
			return fmt.Errorf("door: engine name %q is malformed", e.Name())
		}
		if names[e.Name()] {
			return fmt.Errorf("door: two engines are named %q", e.Name())
		}
		names[e.Name()] = true
	}
	return nil
}
