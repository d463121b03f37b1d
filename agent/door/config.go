package door

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/auth/audit"
	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/door/affinity"
	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/door/signin"
	"github.com/ushercluster/usher/fsm/peer"
)

// Peers connects the door to the doors of other agents.
type Peers struct {
	// Listener accepts authenticated usher/session/1 connections. The door closes it.
	Listener net.Listener
	// RejectNew makes new handshakes for Listener fail. Listener accepts those that have begun, and then returns net.ErrClosed.
	// It may be nil.
	RejectNew func()
	// Remote returns the agent at the other end of a connection from Listener or Trunks, or "" to refuse the connection.
	Remote func(net.Conn) peer.ID
	// Dial opens an authenticated usher/session/1 connection.
	Dial func(ctx context.Context, to peer.ID) (net.Conn, error)
	// Trunks and DialTrunk are Listener and Dial for usher/trunk/1.
	Trunks    net.Listener
	DialTrunk func(ctx context.Context, to peer.ID) (net.Conn, error)
	// Crowd sets upstream.Config.Crowd. Only tests use it.
	Crowd int
}

// Key is one key of the ring that seals session cookies.
type Key = cookie.Key

// Config configures a Door. All fields are required unless stated otherwise.
type Config struct {
	Self  peer.ID
	Users net.Listener // accepts the connections of users; the door closes it
	// TLS enables TLS on Users; nil means cleartext. Only its certificates need to be set. The door requires TLS 1.2 or later and
	// offers HTTP/2 and HTTP/1.1. A connection that negotiates another protocol from NextProtos is closed after the handshake.
	TLS      *tls.Config
	Redirect net.Listener // optional, needs TLS: redirects cleartext requests to Users; the door closes it
	// HTTPS is like TLS, for the listeners that are passed to Door.ServePort. It is optional.
	HTTPS *tls.Config
	// Challenge, if set, returns the response to an ACME HTTP-01 challenge, or "" if the token is unknown.
	Challenge func(ctx context.Context, host, token string) string
	// ProxyProtocol requires every connection on Users and Redirect to come from Settings.TrustedNetworks and to begin with a PROXY
	// protocol header.
	ProxyProtocol bool
	Peers         Peers
	Local         []session.Engine // empty on a node without engines
	// MoreEngines means that Local may lack engines until Door.EnginesComplete is called. Their sessions wait as for a restart.
	MoreEngines bool

	// HTTPSClosed reports whether the door redirects users to a port that it cannot open. It may be nil.
	HTTPSClosed func() bool

	// Roots returns the roots of the private CA that certifies a host: none, the current one, or that and its successor. It may be nil.
	Roots func(host string) []*x509.Certificate
	// Console serves the console and the admin API. It is required only for Settings.AddConsole. The request has come over TLS, and its
	// Host and RemoteAddr are the user's. Requests that wait for changes must end when stop is closed.
	Console func(w http.ResponseWriter, r *http.Request, stop <-chan struct{})

	// DialEdge connects to an edge. It is required only if Door.Edges is used.
	DialEdge func(ctx context.Context, network, address string) (net.Conn, error)

	Directory func() *peers.Directory // cheap, called per request; nil while there is none
	Settings  func() *Settings        // cheap, called per request; a new pointer after each change
	Keys      func() []Key            // keys for session cookies: the first encrypts, and all decrypt; empty before the state loads

	// Starting ends once those functions reflect what has changed while the node was down. It may be nil.
	Starting context.Context

	Traces affinity.File // where the owner keeps the traces of its sessions; optional

	Identify Identify // if nil, users are anonymous
	// PassKeys is like Keys, but for sign-in cookies. PassKeys, SignOuts and SignOut are required if Settings.SignIn is set.
	PassKeys func() []Key          // returns a new slice after each change
	SignOuts func() *pass.SignOuts // cheap, called per request; a new pointer after each change; nil if sign-in is off
	SignOut  func(ctx context.Context, user string, pass uint64) error
	LogOut   func(ctx context.Context, of uint64) error // of is an ID from pass.Origin; required for a LogoutProvider
	// DrainAdmits reports whether a local engine that is draining still opens sessions for users who have no alternative: those who return
	// to their work, and the new users of Directory.Irreplaceable. If it is nil, no engine does.
	DrainAdmits func(peer.EngineID) bool

	Admit session.Admit  // nil admits every session
	Over  session.Over   // may be nil
	Rules balancer.Rules // nil allows every engine
	Homes Homes          // may be nil
	// Member, if set, receives a user's groups. The user's request waits for it.
	Member func(context.Context, signin.Membership) error
	// Record, if set, receives an audit record when a user signs in, opens a document, is refused or loses something open. It must
	// not block.
	Record  func(audit.Record)
	Portal  *PortalSource // required if Settings.Portal is set
	Private []string      // path prefixes that are never forwarded, in addition to /.well-known/usher/

	// Descriptors is the file descriptor limit of the process, or 0 for no limit. User connections get less than half of it.
	Descriptors int

	Now        func() time.Time // the wall clock; nil is time.Now
	Rand       io.Reader        // nil is crypto/rand
	Log        zerolog.Logger
	AccessLog  zerolog.Logger
	AccessOut  io.Writer             // receives combined-format lines, one per Write; if nil, AccessLog is used
	Registerer prometheus.Registerer // nil: metrics are not registered
}

func (c *Config) check() error {
	switch {
	case !c.Self.Valid():
		return fmt.Errorf("door: own node id %q is malformed", c.Self)
	case c.Users == nil, c.Peers.Listener == nil, c.Peers.Remote == nil, c.Peers.Dial == nil, c.Peers.Trunks == nil,
		c.Peers.DialTrunk == nil:
		return errors.New("door: a listener or a field of Peers is missing")
	case c.Redirect != nil && c.TLS == nil:
		return errors.New("door: the redirect listener requires TLS")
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
