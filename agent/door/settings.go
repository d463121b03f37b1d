package door

import (
	"net/http"
	"net/netip"
	"time"

	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/door/branding"
	"github.com/ushercluster/usher/agent/door/circuit"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/agent/placement/document"
)

// Scope says what a session is bound by.
type Scope string

// The scopes.
const (
	ScopeBrowser  Scope = "browser"  // one engine for all that a browser opens
	ScopeDocument Scope = "document" // one engine for each document
)

// Access says which requests have a line in the access log.
type Access string

// The kinds of access logs.
const (
	AccessOff     Access = "off"
	AccessErrors  Access = "errors"  // those that were answered with 400 or more, or not at all
	AccessSampled Access = "sampled" // errors, and some of the others
	AccessAll     Access = "all"
)

// AccessFormat is the form of lines in the access log.
type AccessFormat string

// The forms.
const (
	AccessJSON     AccessFormat = "json"     // through Config.AccessLog
	AccessCombined AccessFormat = "combined" // httpd's, to Config.AccessOut
)

// Settings are what the cluster has set for its doors. A Settings is immutable once a request may
// have seen it.
type Settings struct {
	Session SessionSettings
	User    UserSettings
	SignIn  *SignInSettings // in place of User; nil: users do not sign in at the door
	// Gate is in place of SignIn for the door's own pages at the host to which the provider sends users back: they are for users
	// of other applications and consoles, too. nil: there is no such host.
	Gate     *SignInSettings
	Grants   *grant.Set // who may open what; nil: all whom the door lets in may open everything
	Identity IdentitySettings
	// Assertion is how engines learn of users from the door itself.
	Assertion AssertionSettings
	Place     PlaceSettings
	Traffic   TrafficSettings
	Portal    *PortalSettings  // nil: there is none
	Guard     *GuardSettings   // of the requests of users; nil: all may go on
	Compress  bool             // answers that engines send as they are, for browsers that take gzip
	Rewrite   *RewriteSettings // of the answers of engines; nil: they stay as they are

	Look branding.Look // of the door's own pages

	Application  ApplicationSettings
	applications *applications // nil when there is only the default one: see AddApplications

	// WebSocketOrigins are the pages that may open WebSockets, beside those of the door's own host.
	WebSocketOrigins OriginSettings
	// OwnPath is below which the door's own pages are: "/", lower-case letters, digits and
	// ".-_~", "/".
	OwnPath string
	// HSTS tells browsers for how long to come by TLS only (RFC 6797); 0 says nothing.
	HSTS           time.Duration
	HSTSSubdomains bool          // and for names below the host, too
	PublicPort     int           // at which users find the door by TLS, where redirects lead; 0: as they asked
	HTTP2          bool          // where users come by TLS
	ShowNode       bool          // name the node whose engine answered, in X-Usher-Node
	AccessLog      Access        // which requests have a line in the access log
	AccessFormat   AccessFormat  // of these lines
	Redact         []string      // query parameters, in lower case, whose values are not logged
	AccessSample   int           // of so many requests one, with AccessSampled; at least 1
	ShutdownDelay  time.Duration // from the status page saying 503 to the listener closing
	ShutdownGrace  time.Duration // for sessions to end before the listener closes; 0: they move
	// TrustedNetworks may speak for users: their X-Forwarded-* are believed, and they may
	// send headers of the PROXY protocol where Config.ProxyProtocol asks for them.
	TrustedNetworks []netip.Prefix
	AllowNetworks   []netip.Prefix // from which users may come; none: from all
}

// SessionSettings say how long sessions last and how they are recognised.
type SessionSettings struct {
	Scope       Scope
	IdleTimeout time.Duration
	MaxLife     time.Duration
	// IdleByDocument and LifeByDocument are in place of these for some documents; the first
	// that fits counts.
	IdleByDocument []DocumentLimit
	LifeByDocument []DocumentLimit
	SameSite       http.SameSite
	// ClientKeyHeader names a request field that stands for the session of clients
	// without cookies; "" for none.
	ClientKeyHeader string
	// ClientKeyQuery names a query parameter that does where the field is missing; "" for none.
	ClientKeyQuery string
	// ClientKeyAddress lets the client's address do where both are missing: all who share one
	// share a session.
	ClientKeyAddress bool
	Documents        []Pattern // where a request names its document; the first that matches counts
	Names            document.Names
}

// PlaceSettings say how new sessions find their engine.
type PlaceSettings struct {
	Strategy             placement.Strategy
	AskTimeout           time.Duration // how long the two engines that are asked may take
	FailAfter            time.Duration // sessions of a dead engine move after this long
	NodeFailAfter        time.Duration // and those of a node that answers no agent
	MaxSessionsPerEngine int           // 0 for no limit
	SlowStart            time.Duration // until an engine that has come up gets its whole share; 0 at once
	MemoryReserve        int           // percent of a machine's memory that should stay free
	Circuit              circuit.Settings
}

// TrafficSettings bound what passes through.
type TrafficSettings struct {
	HeadTimeout  time.Duration // an engine may neither take of the request nor begin its answer
	AnswerIdle   time.Duration // an engine may pause within its answer; 0 for as long as it wants
	BodyIdle     time.Duration // a client may neither send of its body nor take of the answer
	KeepAlive    time.Duration // a connection of a user may be idle; see request.keepAlive
	MaxBodyBytes int64         // of a request; 0 for no limit
	// MaxConnections and MaxConnectionsPerAddress bound the connections of users, at this
	// door; 0 for no limit but that of descriptors.
	MaxConnections           int
	MaxConnectionsPerAddress int
	WebSocketPing            time.Duration // one that is silent for three of them, and a minute, ends
	WebSocketIdle            time.Duration // without a message of the user; 0 for no limit
	WebSocketIdleWarning     time.Duration // before that end; 0 for none
}

// DefaultSettings are the settings of a cluster that nobody has configured.
func DefaultSettings() *Settings {
	return &Settings{
		Session: SessionSettings{
			Scope: ScopeBrowser, IdleTimeout: 30 * time.Minute, MaxLife: 24 * time.Hour, SameSite: http.SameSiteLaxMode,
			Documents: []Pattern{{kind: inPath, segments: []string{"doc", ""}, at: 1}},
		},
		Place: PlaceSettings{
			Strategy: placement.LeastLoaded{}, AskTimeout: 50 * time.Millisecond, FailAfter: 5 * time.Second,
			NodeFailAfter: 1200 * time.Millisecond, Circuit: circuit.Settings{Failures: 5, Pause: 5 * time.Second},
		},
		Traffic: TrafficSettings{
			HeadTimeout: 5 * time.Minute, KeepAlive: keepAlive, BodyIdle: 30 * time.Second, WebSocketPing: 20 * time.Second,
		},
		Identity: IdentitySettings{Trusted: true}, WebSocketOrigins: OriginSettings{any: true},
		AccessLog: AccessOff, AccessSample: 100, OwnPath: ownPath, HTTP2: true,
	}
}
