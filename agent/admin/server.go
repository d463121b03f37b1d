package admin

import (
	"context"
	"crypto/rand"
	"net/http"
	"runtime/debug"
	"strings"
	"sync/atomic"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/fsm"
)

// Server serves the admin API on any number of listeners: see ServeLocal, ServeTCP and ServePeers. It is safe for concurrent use.
type Server struct {
	cfg           Config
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
	links         signInLinks
	ended         endedRuns
	tasks         taskRows
	lists         sharedLists
	sessions      sessionLists
	accesses      listCache[api.Access]
	turnedAway    listCache[api.TurnedAway]
	snapshots     listCache[api.SavedSnapshot]
	metricsRead   atomic.Pointer[api.TokenUse] // the last scrape; nil if there has been none

	socket, tcp, peers http.Handler
	allowedNetworks    atomic.Pointer[allowedNetworks] // see networkAllowed
}

// Limits of a server.
const (
	maxBody    = 1 << 20
	maxStreams = 10_240
	// maxResponding limits how many woken requests build their responses at once. Otherwise writes and Raft would queue behind the
	// thousands of readers that one change can wake.
	maxResponding = 64

	callTimeout     = 15 * time.Second       // limits a request, not counting ?wait
	fallbackAfter   = 700 * time.Millisecond // how long a read waits for a quorum before it falls back to stale data
	leaderlessAfter = 2 * time.Second        // after this long without a leader, reads fall back immediately
	catchUp         = 5 * time.Second        // how long a committed write may take to reach the local state
)

// New returns a server that is not listening yet.
func New(cfg Config) *Server {
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	if cfg.Rand == nil {
		cfg.Rand = rand.Reader
	}
	s := &Server{
		cfg: cfg, log: cfg.Log, stats: newStats(cfg.Registerer), hosts: hostSet(cfg.Hosts),
		crossOrigin: http.NewCrossOriginProtection(), failures: newFailureLimiter(cfg.Now), refusals: &refusalLog{now: cfg.Now}, streams: make(chan struct{}, maxStreams),
		responseSlots: make(chan struct{}, maxResponding),
	}
	s.changes = changeWatcher{view: func() fsm.View { return s.cfg.Backend.View() }, groups: map[fsm.Tables]*watcherGroup{}}
	s.links.addFirst(cfg.FirstLink)
	table := routes()
	s.socket = s.mux(originSocket, table)
	s.tcp = s.guardTCP(s.mux(originTCP, table))
	s.peers = s.mux(originPeer, internalRoutes())
	return s
}

// origin is the kind of listener on which a request arrived.
type origin string

const (
	originSocket origin = "socket"
	originTCP    origin = "tcp"
	originPeer   origin = "peer"
)

// mux returns a handler for the routes in table and, over TCP, for the console.
func (s *Server) mux(from origin, table []route) http.Handler {
	mux := http.NewServeMux()
	for _, rt := range table {
		if rt.role == "" && !rt.open && from != originPeer {
			panic("admin: route " + rt.pattern + " has no role") // a bug in the table
		}
		mux.HandleFunc(rt.method+" "+rt.pattern, func(w http.ResponseWriter, r *http.Request) { s.run(from, &rt, w, r) })
	}
	if from == originTCP && s.cfg.Console != nil {
		mux.HandleFunc("/console/", s.serveConsole())
		for _, rt := range userSignInPages() {
			mux.HandleFunc("GET "+rt.pattern, func(w http.ResponseWriter, r *http.Request) { s.run(from, &rt, w, r) })
		}
		mux.Handle("GET /{$}", http.RedirectHandler("/console/", http.StatusSeeOther))
	}
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		if allowed := allowedMethods(mux, r); len(allowed) > 0 {
			w.Header().Set("Allow", strings.Join(allowed, ", "))
			s.refuse(from, w, r, problem(http.StatusMethodNotAllowed, api.CodeMethod, "this path allows only "+strings.Join(allowed, ", "), ""))
			return
		}
		s.refuse(from, w, r, problem(http.StatusNotFound, api.CodeNotFound, "there is no resource at "+truncate(r.URL.Path, 128), "see /v1/openapi.json"))
	})
	return mux
}

// serveConsole returns the console's handler. The console calls the same API handlers as any other TCP client.
func (s *Server) serveConsole() http.HandlerFunc {
	pages := s.cfg.Console(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { s.tcp.ServeHTTP(w, r) }))
	return func(w http.ResponseWriter, r *http.Request) {
		c := s.newCall(originTCP, &route{pattern: "/console/"}, w, r)
		defer c.finish()
		defer c.recover()
		pages.ServeHTTP(c.w, r)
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
func (s *Server) run(from origin, rt *route, w http.ResponseWriter, r *http.Request) {
	c := s.newCall(from, rt, w, r)
	defer c.finish()
	defer c.recover()
	if err := c.admit(); err != nil {
		c.fail(err)
		return
	}
	c.markConnAuthenticated()
	if r.ContentLength == 0 {
		c.clearReadDeadline()
	}
	rt.handle(c)
}

// recover logs a handler's panic as an error and closes the connection. net/http would log it only at debug level.
func (c *call) recover() {
	p := recover()
	if p == nil {
		return
	}
	if p != http.ErrAbortHandler { //nolint:errorlint // a panic's value, never wrapped
		c.s.log.Error().Interface("panic", p).Bytes("stack", debug.Stack()).Str(logs.Path, c.route.pattern).Msg("admin request panicked")
		c.w.status = http.StatusInternalServerError
	}
	panic(http.ErrAbortHandler)
}

// refuse responds with a problem to a request that has not been matched to a route.
func (s *Server) refuse(from origin, w http.ResponseWriter, r *http.Request, p *api.Problem) {
	c := s.newCall(from, &route{pattern: "none"}, w, r)
	defer c.finish()
	c.fail(p)
}

// admit decides whether the caller may use the route.
func (c *call) admit() error {
	switch {
	case c.from == originPeer:
		return c.admitPeer()
	case c.route.open:
		return c.checkQuery()
	}
	who, err := c.authenticate()
	if err != nil {
		return err
	}
	c.caller = c.recordTokenUse(who)
	if !who.role.Includes(c.route.role) {
		return lacksRole(c.route.role, who.role)
	}
	if err := c.checkScope(); err != nil {
		return err
	}
	if c.route.local && c.from == originTCP && !isLoopback(c.r.RemoteAddr) {
		return problem(http.StatusForbidden, api.CodeDenied, "this is only available on the agent's own machine", "run the command there")
	}
	if err := c.checkQuery(); err != nil {
		return err
	}
	return c.checkCondition()
}

// stopKey is the context key of the channel that is closed when the listener begins to stop.
type stopKey struct{}

func (c *call) stopping() <-chan struct{} {
	stop, _ := c.r.Context().Value(stopKey{}).(<-chan struct{})
	return stop // nil blocks forever, which is right without a listener
}

// backgroundKey is the context key of the function that starts background work.
type backgroundKey struct{}

// background runs work in a goroutine that may outlive the request. When the listener stops, it cancels the work and waits for it.
// If no listener can take the work, it is not started and the result is false.
func (c *call) background(work func(context.Context)) bool {
	begin, ok := c.r.Context().Value(backgroundKey{}).(func(func(context.Context)) bool)
	return ok && begin(work)
}
