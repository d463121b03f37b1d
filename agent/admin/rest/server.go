// Package rest is the HTTP server of the admin API. It serves a table of routes, and gives each handler a Call with which to
// parse the request and to read or change the replicated state.
//
//	socket   operating system user ----+
//	TCP      token or sign-in cookie --+--> route table --> role --> handler --> Backend
//	door     the same, at api.host ----+        |
//	peers    node certificate ---------+        |
//	                                            +--> OpenAPI document, docs/reference/api.md, tests
//
// Apart from the console's pages below /console/, nothing outside the table is served. New panics if a route has no role and is
// neither open nor internal.
//
// Reads are linearizable unless the request has ?stale. Without a quorum, routes marked WithFallback (such as status, nodes,
// engines, sessions and documents) fall back to the local state within a second. Such a response has the headers X-Usher-Stale
// and X-Usher-Age, and "stale" in its body. Every response has its revision in X-Usher-Index, and ?index=N&wait=30s blocks until
// there is a newer one.
//
// Writes are commands of package fsm. A row's etag is its revision. If-Match and If-None-Match: * become the command's
// compare-and-set condition, and an Idempotency-Key becomes the command's ID. Errors are problem documents (RFC 9457) with a
// stable code and advice on what to do.
//
// On the cluster port, the same server serves the internal routes to other agents, which call them through package rpc. A
// follower forwards each command with its client's token, and the leader checks it as if the client had called it directly.
package rest

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/http"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/fsm"
)

// Config holds the dependencies of a Server. Console and Registerer are optional. admin.Config describes the fields.
type Config struct {
	Backend      Backend
	Peers        *rpc.Client
	SignIns      SignIns
	Hosts        []string
	SocketUser   func(net.Conn) (name string, role fsm.Role, err error)
	Metrics      http.Handler
	Console      func(api http.Handler) http.Handler
	Endings      func(*Call, fsm.View, []fsm.Command) api.Endings // predicts what commands end; may be nil
	OutOfContact func(*Call) []string                             // returns the names of the nodes that do not respond; may be nil
	Checks       []Check                                          // the rules that Call.Judge applies after those of package safeguard
	Documents    func(*Call, fsm.View) []string                   // returns the keys of all documents
	StatusDigest func() uint64                                    // changes with the status of a node or of the quorum, but not with loads
	TLSPort      int
	Opened       <-chan struct{} // see admin.Config
	Now          func() time.Time
	Log          zerolog.Logger
	Registerer   prometheus.Registerer
}

// Server serves the admin API on any number of listeners: see ServeLocal, ServeTCP and ServePeers. It is safe for concurrent use.
type Server struct {
	cfg           Config
	routes        []Route
	log           zerolog.Logger
	stats         *requestStats
	hosts         map[string]bool
	crossOrigin   *http.CrossOriginProtection
	failures      *failureLimiter
	refusals      *refusalLog
	tokens        tokenCache
	tokenUses     tokenUses
	streams       chan struct{} // semaphore for open event streams
	responseSlots chan struct{} // semaphore for woken requests that are building their responses
	changes       changeWatcher
	metricsRead   atomic.Pointer[api.TokenUse] // the last scrape; nil if there has been none

	socket, tcp, peers http.Handler
	tasks              atomic.Pointer[func(func(context.Context)) bool] // starts the background work of requests at a door
	allowedNetworks    atomic.Pointer[allowedNetworks]                  // see networkAllowed
}

// Limits on the size, number and duration of a server's requests.
const (
	MaxBody    = 1 << 20
	maxStreams = 10_240
	// MaxResponding limits how many woken requests build their responses at once. Otherwise writes and Raft would queue behind the
	// thousands of readers that one change can wake.
	MaxResponding = 64

	callTimeout     = 15 * time.Second       // limits a request, not counting ?wait
	FallbackAfter   = 700 * time.Millisecond // how long a read waits for a quorum before it falls back to stale data
	leaderlessAfter = 2 * time.Second        // after this long without a leader, reads fall back immediately
	CatchUpTimeout  = 5 * time.Second        // how long a committed write may take to reach the local state
)

// New returns a server for the given routes. It is not listening yet.
func New(cfg Config, routes []Route) *Server {
	s := &Server{
		routes: slices.Concat(routes, ownRoutes()),
		cfg:    cfg, log: cfg.Log, stats: newStats(cfg.Registerer), hosts: hostSet(cfg.Hosts),
		crossOrigin: http.NewCrossOriginProtection(), failures: newFailureLimiter(cfg.Now), refusals: &refusalLog{now: cfg.Now},
		streams:       make(chan struct{}, maxStreams),
		responseSlots: make(chan struct{}, MaxResponding),
	}
	s.changes = changeWatcher{
		view: func() fsm.View { return s.cfg.Backend.View() }, status: cfg.StatusDigest, groups: map[subject]*watcherGroup{},
	}
	s.socket = s.mux(OriginSocket)
	s.tcp = s.guardTCP(s.mux(OriginTCP))
	s.peers = s.mux(OriginPeer)
	return s
}

// Origin is the kind of listener on which a request arrived.
type Origin string

// The kinds of listener: the agent's Unix socket, the TCP port for clients, and the cluster port.
const (
	OriginSocket Origin = "socket"
	OriginTCP    Origin = "tcp"
	OriginPeer   Origin = "peer"
)

// Routes returns the route table, which must not be modified.
func (s *Server) Routes() []Route { return s.routes }

// mux returns the handler for one kind of listener.
func (s *Server) mux(from Origin) http.Handler {
	mux, hasConsole := http.NewServeMux(), from == OriginTCP && s.cfg.Console != nil
	for _, rt := range s.routes {
		// The cluster port serves only the internal routes, and the other listeners never serve them.
		if rt.Internal != (from == OriginPeer) || rt.page && !hasConsole {
			continue
		}
		if rt.Role == "" && !rt.Open && from != OriginPeer {
			panic("admin: route " + rt.Pattern + " has no role") // a bug in the table
		}
		mux.HandleFunc(rt.Method+" "+rt.Pattern, func(w http.ResponseWriter, r *http.Request) { s.run(from, &rt, w, r) })
	}
	if hasConsole {
		mux.HandleFunc("/console/", s.serveConsole())
		mux.Handle("GET /{$}", http.RedirectHandler("/console/", http.StatusSeeOther))
	}
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		if allowed := allowedMethods(mux, r); len(allowed) > 0 {
			w.Header().Set("Allow", strings.Join(allowed, ", "))
			s.refuse(from, w, r,
				NewProblem(http.StatusMethodNotAllowed, api.CodeMethod, "this path allows only "+strings.Join(allowed, ", "), ""))
			return
		}
		s.refuse(from, w, r,
			NewProblem(http.StatusNotFound, api.CodeNotFound, "there is no resource at "+excerpt.Of(r.URL.Path, 128), "see /v1/openapi.json"))
	})
	return mux
}

// serveConsole returns the console's handler. The console calls the same API handlers as any other TCP client.
//
// The console is built on first use. Most nodes never serve it, and preparing its pages would double the time for which requests
// wait on the socket of a starting agent.
func (s *Server) serveConsole() http.HandlerFunc {
	pages := sync.OnceValue(func() http.Handler { return s.cfg.Console(s.tcp) })
	return func(w http.ResponseWriter, r *http.Request) {
		c := s.newCall(OriginTCP, &Route{Pattern: "/console/"}, w, r)
		defer c.finish()
		defer c.recover()
		pages().ServeHTTP(c.Writer, r)
	}
}

// allowedMethods returns the methods that have a route for the path of r.
func allowedMethods(mux *http.ServeMux, r *http.Request) []string {
	var out []string
	for _, m := range []string{http.MethodDelete, http.MethodGet, http.MethodPatch, http.MethodPost, http.MethodPut} {
		probe := r.Clone(r.Context())
		probe.Method = m
		if _, pattern := mux.Handler(probe); pattern != "" && pattern != "/" {
			out = append(out, m)
		}
	}
	return out
}

// run handles a request with its route.
func (s *Server) run(from Origin, rt *Route, w http.ResponseWriter, r *http.Request) {
	c := s.newCall(from, rt, w, r)
	defer c.finish()
	defer c.recover()
	if err := c.admit(); err != nil {
		c.Fail(err)
		return
	}
	// Anyone may use an open route, so it does not mark the connection as authenticated. A console page is open too, but the API
	// calls that it makes do mark the connection.
	if !rt.Open {
		c.markConnAuthenticated()
	}
	// Without a body the request has been read completely, so a long wait must not run into the read deadline.
	if r.ContentLength == 0 {
		c.ClearReadDeadline()
	}
	if !c.relay() {
		rt.handle(c)
	}
}

// recover logs a handler's panic as an error and closes the connection. net/http would log it only at debug level.
func (c *Call) recover() {
	p := recover()
	if p == nil {
		return
	}
	if p != http.ErrAbortHandler { //nolint:errorlint // a panic's value, never wrapped
		c.s.log.Error().Func(logs.Notify("admin panic")).Str("panic", fmt.Sprint(p)).Bytes("stack", debug.Stack()).
			Str(logs.Path, c.Route.Pattern).
			Msg("admin request panicked")
		c.Writer.status = http.StatusInternalServerError
	}
	panic(http.ErrAbortHandler)
}

// refuse responds with a problem to a request that has not been matched to a route.
func (s *Server) refuse(from Origin, w http.ResponseWriter, r *http.Request, p *api.Problem) {
	c := s.newCall(from, &Route{Pattern: "none"}, w, r)
	defer c.finish()
	c.Fail(p)
}

// admit decides whether the caller may use the route.
func (c *Call) admit() error {
	switch {
	case c.Origin == OriginPeer:
		return c.admitPeer()
	case c.Route.Open:
		return c.checkQuery()
	}
	who, err := c.authenticate()
	if err != nil {
		return err
	}
	c.Caller = c.recordTokenUse(who)
	var special fsm.Role
	if c.Route.RoleFor != nil {
		special = c.Route.RoleFor(c)
	}
	admitsOperator := c.Route.operators && who.Role == fsm.RoleOperator
	admitsAuthor := c.Route.authors && who.Role == fsm.RoleAuthor
	isExcepted := admitsOperator || admitsAuthor
	if needs := cmp.Or(special, c.Route.Role); !who.Role.Includes(needs) && !isExcepted {
		return lacksRole(needs, who.Role)
	}
	if special != "" && who.Scope != nil {
		return OutOfScope(who.Scope, excerpt.Of(c.Request.URL.Path, 128))
	}
	if err := c.checkScope(); err != nil {
		return err
	}
	if u, _ := c.Ctx.Value(socketKey{}).(socketUser); u.relayed && c.Route.Elsewhere == nil {
		return NewProblem(http.StatusForbidden, api.CodeDenied, "this request cannot be relayed", "")
	}
	remote := c.Origin == OriginTCP && (c.AtDoor() || !isLoopback(c.Request.RemoteAddr))
	if c.Route.Local && remote || c.Route.noDoor && c.AtDoor() {
		return NewProblem(http.StatusForbidden, api.CodeDenied, "this is only available on the agent's own machine",
			"run the command there")
	}
	if err := c.checkQuery(); err != nil {
		return err
	}
	if err := c.checkStartLevel(); err != nil {
		return err
	}
	return cmp.Or(c.readConsent(), c.checkCondition())
}

// checkStartLevel refuses changes while the cluster is below fsm.StartLevel, because other nodes may not understand them.
func (c *Call) checkStartLevel() error {
	isLow := func(v fsm.View) bool { return v.Cluster() != nil && v.FeatureLevel() < fsm.StartLevel }
	if c.Route.Method == http.MethodGet || c.Route.anyLevel || !isLow(c.s.cfg.Backend.View()) {
		return nil
	}

	// This node may only be replaying the cluster's history.
	v, err := c.s.cfg.Backend.Read(c.BoundedContext())
	if err != nil || !isLow(v) {
		return err
	}
	return NewProblem(http.StatusConflict, api.CodeConflict,
		fmt.Sprintf("nothing can be changed until the feature level has risen from %d to %d", v.FeatureLevel(), fsm.StartLevel),
		"usher status says what the cluster waits for")
}

// stopKey is the context key of the channel that is closed when the listener begins to stop.
type stopKey struct{}

// Stopping returns a channel that is closed when the listener begins to stop.
func (c *Call) Stopping() <-chan struct{} {
	stop, _ := c.Request.Context().Value(stopKey{}).(<-chan struct{})
	return stop // Without a listener, stop is nil. Receiving from it blocks forever, as if the server never stopped.
}

// backgroundKey is the context key of the function that starts background work.
type backgroundKey struct{}

// Background runs work in a goroutine that may outlive the request. The call that work receives has its own context, and no
// request or caller. When the listener stops, it cancels that context and waits for the work. If no listener can take the work,
// it is not started and the result is false.
func (c *Call) Background(work func(*Call)) bool {
	begin, ok := c.Request.Context().Value(backgroundKey{}).(func(func(context.Context)) bool)
	detached := &Call{s: c.s, Route: c.Route}
	return ok && begin(func(ctx context.Context) {
		detached.Ctx = ctx
		defer detached.RestartTimeout() // releases the timer
		work(detached)
	})
}

type requestStats struct {
	requests *prometheus.CounterVec
	seconds  *prometheus.HistogramVec
	refused  *prometheus.CounterVec
	streams  prometheus.Gauge
	parked   prometheus.Gauge
	counters sync.Map // caches the request counter for each requestLabels value
}

func newStats(reg prometheus.Registerer) *requestStats {
	s := &requestStats{
		requests: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "usher_admin_requests_total", Help: "Admin API requests, by origin, route and status.",
		}, []string{"origin", "route", "status"}),
		seconds: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name: "usher_admin_request_seconds", Help: "Duration of requests that did not wait for changes, by origin.",
			Buckets: []float64{.001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10},
		}, []string{"origin"}),
		refused: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "usher_admin_unauthenticated_total", Help: "Requests with a missing or invalid token.",
		}, []string{"reason"}),
		streams: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "usher_admin_event_streams", Help: "Open event streams.",
		}),
		parked: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "usher_admin_parked_connections", Help: "Requests that are waiting for changes.",
		}),
	}
	if reg != nil {
		reg.MustRegister(s.requests, s.seconds, s.refused, s.streams, s.parked)
	}
	return s
}

type requestLabels struct {
	from            Origin
	method, pattern string
	status          int
}

// counter returns the request counter for a set of labels. Counters are cached, because a lookup by label values costs as much as
// routing the request.
func (s *requestStats) counter(l requestLabels) prometheus.Counter {
	if c, ok := s.counters.Load(l); ok {
		return c.(prometheus.Counter)
	}
	name := l.pattern
	if l.method != "" {
		name = l.method + " " + name
	}
	c := s.requests.WithLabelValues(string(l.from), name, strconv.Itoa(l.status))
	s.counters.Store(l, c)
	return c
}

// observe records a finished request. The route label is a pattern, so its number of values is bounded.
func (s *requestStats) observe(c *Call, took time.Duration) {
	status := c.Writer.status
	if status == 0 {
		status = http.StatusOK
	}
	s.counter(requestLabels{c.Origin, c.Route.Method, c.Route.Pattern, status}).Inc()
	if !c.Route.Streams && !c.Query().Has("index") {
		s.seconds.WithLabelValues(string(c.Origin)).Observe(took.Seconds())
	}
}

func serveMetrics(c *Call) {
	from, _, _ := net.SplitHostPort(c.Request.RemoteAddr) // "" on the socket
	c.s.metricsRead.Store(&api.TokenUse{At: c.Now(), From: from, Node: RefOf(c.s.cfg.Backend.View(), c.Self())})
	c.s.cfg.Metrics.ServeHTTP(c.Writer, c.Request)
}

// LastScrape returns the last request for this node's metrics, or nil if there has been none.
func (c *Call) LastScrape() *api.TokenUse { return c.s.metricsRead.Load() }
