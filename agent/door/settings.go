package door

import (
	"net/http"
	"net/netip"
	"time"

	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/door/branding"
	"github.com/ushercluster/usher/agent/door/circuit"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/door/signin"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/agent/placement/document"
	"github.com/ushercluster/usher/fsm"
)

// Scope says what one session covers.
type Scope string

// The scopes.
const (
	ScopeBrowser  Scope = "browser"  // one engine for all that a browser opens
	ScopeDocument Scope = "document" // one engine for each document
)

// Access selects the requests that appear in the access log.
type Access string

// The kinds of access logs.
const (
	AccessOff     Access = "off"
	AccessErrors  Access = "errors"  // requests with a status of 400 or more, or without a response
	AccessSampled Access = "sampled" // errors, and some of the others
	AccessAll     Access = "all"
)

// AccessFormat is the format of the access log.
type AccessFormat string

// The access log formats.
const (
	AccessJSON     AccessFormat = "json"     // through Config.AccessLog
	AccessCombined AccessFormat = "combined" // Apache httpd's format, written to Config.AccessOut
)

// Settings are the cluster's settings for its doors. They must not be modified once a request may use them.
type Settings struct {
	Session SessionSettings
	User    UserSettings
	SignIn  *signin.Settings // overrides User; nil if users do not sign in at the door
	// Gate overrides SignIn for the door's own pages on the sign-in host, to which the provider redirects. Those pages also serve
	// other applications and consoles. Gate is nil if there is no sign-in host.
	Gate     *signin.Settings
	Grants   *grant.Set // who may open what; if nil, every admitted user may open everything
	Identity IdentitySettings
	// PassPreflights lets CORS preflights reach the engines without a user.
	PassPreflights bool
	// Assertion configures the identity headers that the door sends to engines.
	Assertion AssertionSettings
	Place     balancer.Settings
	Traffic   TrafficSettings
	Portal    *PortalSettings  // nil disables the portal
	Guard     *GuardSettings   // method and rate limits; nil for none
	Compress  bool             // gzip uncompressed responses for clients that accept it
	Rewrite   *RewriteSettings // nil leaves response headers unchanged
	// EnginePrefix is put in front of the path that engines get; see proxy_engineprefix.go. It has no final slash, and may be empty.
	EnginePrefix string

	Look branding.Look // branding of the door's own pages

	Application  ApplicationSettings
	applications *applications // nil when there is only the default one: see AddApplications
	console      *consoleHost  // nil unless the doors serve the console: see AddConsole

	// WebSocketOrigins lists the other hosts whose pages may open WebSockets.
	WebSocketOrigins OriginSettings
	// OwnPath is the path prefix of the door's own pages: lowercase letters, digits and ".-_~" between two slashes.
	OwnPath   string
	URLHeader string // canonical name of the header in which engines get the requested URL; empty for none
	// HSTS is the max-age of Strict-Transport-Security (RFC 6797). 0 omits the header.
	HSTS           time.Duration
	HSTSSubdomains bool // add includeSubDomains
	PublicPort     int  // the public TLS port for redirects; 0 derives it from the request
	HTTPS          bool // redirect plain requests, and serve the application on the listeners of Door.ServePort
	HTTPSPending   bool // with HTTPS: do not redirect the requests on the door's own port yet
	HTTPSPort      int  // the port of the TLS listener among those
	HTTP2          bool // offer HTTP/2 over TLS
	ShowNode       bool // send the name of the engine's node in X-Usher-Node
	AccessLog      Access
	AccessFormat   AccessFormat
	Redact         []string      // query parameters, in lower case, whose values are not logged
	AccessSample   int           // with AccessSampled, log one request in this many; at least 1
	ShutdownDelay  time.Duration // how long the status page returns 503 before the listener closes
	ShutdownGrace  time.Duration // how long sessions get to end before the listener closes; 0 means do not wait
	// TrustedNetworks contain the trusted proxies. The door accepts X-Forwarded-* headers from them and, with Config.ProxyProtocol,
	// PROXY protocol headers.
	TrustedNetworks []netip.Prefix
	Published       bool           // users may come through an edge
	AllowNetworks   []netip.Prefix // networks from which users may connect; empty allows all
}

// SessionSettings say how long sessions last and how they are recognized.
type SessionSettings struct {
	Scope       Scope
	IdleTimeout time.Duration
	MaxLife     time.Duration
	SocketLife  time.Duration // replaces a shorter MaxLife once the session has had a WebSocket
	Affinity    time.Duration // how long after its last use a user returns to the engine of an ended session; at least IdleTimeout applies
	SaveEvery   time.Duration // how often the states of sessions are saved; 0 for never
	// IdleByDocument and LifeByDocument override IdleTimeout and MaxLife for some documents. The first match applies.
	IdleByDocument []session.DocumentLimit
	LifeByDocument []session.DocumentLimit
	SameSite       http.SameSite
	LastingCookies bool // see exchange.cookieTag
	ServesPages    bool // the engines are Shiny or Streamlit, which keep a page's work only as long as its WebSocket
	ReloadsMove    bool // a page load may leave an overloaded engine; see exchange.relieve
	// ClientKeyHeader, if set, is the header that identifies the session of a client without cookies.
	ClientKeyHeader string
	// ClientKeyQuery, if set, is the query parameter to use if that header is missing.
	ClientKeyQuery string
	// ClientKeyAddress uses the client's address if both are missing. Clients with the same address then share a session.
	ClientKeyAddress bool
	Documents        []Pattern // where a request names its document; the first match applies
	Names            document.Names
}

// TrafficSettings hold the limits and timeouts of proxied traffic.
type TrafficSettings struct {
	HeadTimeout time.Duration // how long an engine may neither read the request nor begin its response
	AnswerIdle  time.Duration // how long an engine may pause during its response; 0 for no limit
	BodyIdle    time.Duration // how long a client may neither send its body nor read the response
	// OutlastsOutages replaces BodyIdle with edge.Patience for the clients behind an edge.
	OutlastsOutages bool
	KeepAlive       time.Duration // idle timeout of a user's connection; see request.keepAlive
	MaxBodyBytes    int64         // maximum request body size; 0 for no limit
	// MaxConnections and MaxConnectionsPerAddress limit user connections per door. With 0, only the file descriptor limit applies.
	MaxConnections           int
	MaxConnectionsPerAddress int
	// WebSocketPing is the ping interval. A WebSocket ends once it has been silent for three intervals and at least a minute.
	WebSocketPing        time.Duration
	WebSocketIdle        time.Duration // how long a user may send no message; 0 for no limit
	WebSocketIdleWarning time.Duration // how long before the idle timeout a warning is logged; 0 for none
}

// DefaultSettings returns the settings of an unconfigured cluster.
func DefaultSettings() *Settings {
	return &Settings{
		Session: SessionSettings{
			Scope: ScopeBrowser, IdleTimeout: fsm.SessionIdleTimeout.Default(),
			MaxLife:   fsm.SessionMaxLife.Default(),
			Affinity:  fsm.SessionAffinity.Default(),
			SameSite:  http.SameSiteLaxMode,
			Documents: []Pattern{{kind: inPath, segments: []string{"doc", ""}, at: 1}},
		},
		Place: balancer.Settings{
			Strategy: placement.LeastLoaded{}, AskTimeout: fsm.PlacementAskTimeout.Default(),
			FailAfter:     fsm.EngineFailAfter.Default(),
			NodeFailAfter: fsm.NodeFailAfter.Default(),
			Hold:          fsm.SessionHold.Default(),
			Circuit:       circuit.Settings{Failures: int(fsm.EngineCircuitFailures.Default()), Pause: fsm.EngineCircuitPause.Default()},
		},
		Traffic: TrafficSettings{
			HeadTimeout:   fsm.DoorHeadTimeout.Default(),
			KeepAlive:     fsm.DoorKeepAliveTimeout.Default(),
			BodyIdle:      fsm.DoorBodyIdleTimeout.Default(),
			WebSocketPing: fsm.DoorWebSocketPing.Default(),
		},
		Identity: IdentitySettings{Trusted: true}, WebSocketOrigins: OriginSettings{any: true},
		AccessLog: AccessOff, AccessSample: int(fsm.DoorAccessLogSample.Default()), OwnPath: ownPath, HTTP2: true,
	}
}

// limitsOf returns the session limits of the application that an engine belongs to.
func (s *Settings) limitsOf(engine string) session.Limits {
	s = s.OfEngine(engine)
	return session.Limits{
		IdleTimeout: s.Session.IdleTimeout, MaxLife: s.Session.MaxLife, SocketLife: s.Session.SocketLife,
		IdleByDocument: s.Session.IdleByDocument, LifeByDocument: s.Session.LifeByDocument,
		MaxSessions: s.Place.MaxSessionsPerEngine, FailAfter: s.Place.FailAfter, SignIn: s.SignIn != nil,
		SaveEvery: s.Session.SaveEvery, Application: s.Application.Name,
		Affinity: s.Session.Affinity, PerDocument: s.Session.Scope == ScopeDocument, HeadTimeout: s.Traffic.HeadTimeout,
	}
}

// forBalancer describes the application to the balancer.
func (s *Settings) forBalancer() balancer.Application {
	return balancer.Application{
		Place: &s.Place, Has: s.has, OfEngine: func(name string) *balancer.Settings { return &s.OfEngine(name).Place },
		CatchAll: s.applications != nil && s.Application.Name == "",
	}
}

// private reports whether the engines' responses are restricted to certain users.
func (s *Settings) private() bool {
	return s.Grants != nil || s.SignIn != nil && !s.SignIn.Open || s.User.Required || s.User.service != nil
}

// ClosedSettings returns settings that refuse every user as not ready. They stand in for settings that cannot be used, because the
// defaults would let everybody in.
func ClosedSettings() *Settings {
	s := DefaultSettings()
	s.Application.closed = page.NotReady
	return s
}

// areUnusable reports whether s is from ClosedSettings.
func (s *Settings) areUnusable() bool { return s.Application.closed == page.NotReady }
