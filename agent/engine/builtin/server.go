// Package builtin is a small engine that ships with usher: it opens CSV files as
// documents and keeps each user's selections in memory, as a BI engine does. It
// demonstrates what the cluster does, and tests run against it.
//
//	GET  /                              the documents
//	GET  /doc/{key}                     a document as a page; ?part=data or route gives one part of it
//	GET  /doc/{key}/api/query           rows and sums as JSON
//	GET  /doc/{key}/ws                  selections over a WebSocket
//	POST /doc/{key}/slow, users         the buttons of the demo's page; absent elsewhere
//	GET  /healthz, /counters            for agents and for tests
//	GET  /.well-known/usher/load        the engine API of docs/reference/engine-api.md
//	POST /.well-known/usher/reload, changed
//	GET  /.well-known/usher/sessions, PUT sessions/{id}
//
// A document is an immutable [Table]. A reload builds a new one and swaps one pointer, so
// a query sees either all old data or all new data, and a file that cannot be read changes
// nothing. The documents of a library are also read again when their files are replaced. The
// next request waits for that, unless a POST changed has already triggered it.
package builtin

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/engine"
)

const (
	defaultDocumentBytes = 256 << 20
	defaultSessionIdle   = 30 * time.Minute
)

// Options configure a Server. Only Dir is required.
type Options struct {
	Dir string // holds the *.csv files
	// Library is true if Dir is a library's folder. The folder need not exist yet, and documents are reread when their files
	// change.
	Library bool

	Name string        // the engine's name, for the pages
	Node func() string // the node's current name, for the pages; nil shows none
	Demo DemoFunc      // set in usher demo, whose pages also show the cluster and what to try

	MaxDocumentBytes int64         // size limit per file; 0 means 256 MiB
	SessionIdle      time.Duration // time until an idle session is removed; 0 means 30 minutes

	// SecretFile protects the engine API: see engine.ReadSecret. Without it anyone who can
	// reach the engine can call the API.
	SecretFile string
	InAgent    bool // it runs in the agent's process, and so knows the agent's user

	// ReloadDelay returns a minimum duration for reloads of a document, so that demos and
	// tests can observe them. Nil is no delay.
	ReloadDelay func(document string) time.Duration

	Now        func() time.Time // nil means time.Now
	Rand       io.Reader        // source of session IDs; nil means crypto/rand
	Log        zerolog.Logger
	Registerer prometheus.Registerer // nil leaves the metrics unregistered
}

// Server is the built-in engine: an http.Handler, safe for concurrent use.
//
// The HTTP server may have read and write timeouts: reloads and WebSockets override them
// with limits of their own.
type Server struct {
	o        Options
	log      zerolog.Logger
	life     *lifetime
	loader   *loader
	sessions *sessions
	reloads  *reloadStats
	pages    *pages
	crowd    *crowd // idle outside the demo
	mux      *http.ServeMux

	requests         atomic.Int64
	webSockets       atomic.Int64
	webSocketsOpened atomic.Int64
}

// New opens the directory and returns a server that has loaded nothing yet.
func New(o Options) (*Server, error) {
	if o.MaxDocumentBytes < 0 || o.SessionIdle < 0 {
		return nil, errors.New("built-in engine: MaxDocumentBytes and SessionIdle cannot be negative")
	}
	if o.MaxDocumentBytes == 0 {
		o.MaxDocumentBytes = defaultDocumentBytes
	}
	if o.SessionIdle == 0 {
		o.SessionIdle = defaultSessionIdle
	}
	if o.Now == nil {
		o.Now = time.Now
	}
	if o.Rand == nil {
		o.Rand = rand.Reader
	}
	if o.Node == nil {
		o.Node = func() string { return "" }
	}
	if o.SecretFile != "" {
		if _, err := engine.ReadSecret(o.SecretFile); err != nil {
			return nil, err
		}
	}
	var err error
	if o.Dir, err = filepath.Abs(o.Dir); err != nil {
		return nil, fmt.Errorf("find documents directory: %w", err)
	}
	if o.Library {
		return assemble(o, nil)
	}
	root, err := os.OpenRoot(o.Dir)
	if err != nil {
		return nil, fmt.Errorf("open documents directory: %w", err)
	}
	s, err := assemble(o, root)
	if err != nil {
		_ = root.Close()
		return nil, err
	}
	return s, nil
}

func assemble(o Options, root *os.Root) (*Server, error) {
	p, err := newPages()
	if err != nil {
		return nil, err
	}
	life, log := newLifetime(), o.Log.With().Str(logs.Engine, o.Name).Logger()
	s := &Server{
		o: o, log: log, life: life, reloads: newReloadStats(), pages: p,
		loader: &loader{
			dir: o.Dir, root: root, limit: o.MaxDocumentBytes, now: o.Now, life: life, log: log, docs: map[string]*document{},
		},
		sessions: &sessions{idle: o.SessionIdle, now: o.Now, rand: o.Rand, start: rand.Text(), byID: map[string]*session{}, swept: o.Now()},
		crowd:    &crowd{now: o.Now, transport: &http.Transport{DisableKeepAlives: true}, waves: map[string]*wave{}},
	}
	s.loader.replaced = s.sessions.dropMissing
	s.mux = s.routes()
	if o.Registerer != nil {
		if err := s.register(o.Registerer); err != nil {
			return nil, err
		}
	}
	return s, nil
}

// Close ends WebSockets (1001, going away), loads and reloads, and waits for them. Later
// requests get a 503.
func (s *Server) Close() error {
	s.life.close()
	if s.loader.root == nil {
		return nil
	}
	if err := s.loader.root.Close(); err != nil {
		return fmt.Errorf("close documents directory: %w", err)
	}
	return nil
}

// Counters returns the counts since the engine started.
func (s *Server) Counters() Counters {
	c := Counters{
		Requests: s.requests.Load(), WebSockets: int(s.webSockets.Load()), WebSocketsOpened: s.webSocketsOpened.Load(),
		Loads: map[string]LoadInfo{},
	}
	c.Sessions, c.SessionsCreated = s.sessions.count()
	c.Documents, c.Attempts = s.reloads.snapshot()
	for _, d := range s.loader.loaded() {
		t := d.current()
		c.Loads[d.key] = LoadInfo{Rows: t.Rows, Bytes: t.Bytes, Loaded: t.Loaded}
	}
	return c
}

// register exposes the server's counters as metrics. They have no document label: a directory
// may hold many documents.
func (s *Server) register(reg prometheus.Registerer) error {
	labels := prometheus.Labels{"engine": s.o.Name}
	counter := func(name, help string, f func() float64) prometheus.Collector {
		return prometheus.NewCounterFunc(prometheus.CounterOpts{Name: name, Help: help, ConstLabels: labels}, f)
	}
	gauge := func(name, help string, f func() float64) prometheus.Collector {
		return prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help, ConstLabels: labels}, f)
	}
	all := []prometheus.Collector{
		counter("usher_builtin_requests_total", "Requests by users to the built-in engine.",
			func() float64 { return float64(s.requests.Load()) }),
		gauge("usher_builtin_sessions", "Sessions in the built-in engine's memory.",
			func() float64 { n, _ := s.sessions.count(); return float64(n) }),
		gauge("usher_builtin_websockets", "Open WebSockets of the built-in engine.",
			func() float64 { return float64(s.webSockets.Load()) }),
		gauge("usher_builtin_documents_bytes", "Approximate memory used by the documents of the built-in engine.", s.documentBytes),
	}
	for i, c := range all {
		if err := reg.Register(c); err != nil {
			for _, done := range all[:i] {
				reg.Unregister(done)
			}
			return fmt.Errorf("register metrics of the built-in engine: %w", err)
		}
	}
	return nil
}

func (s *Server) documentBytes() float64 {
	n := int64(0)
	for _, d := range s.loader.loaded() {
		n += d.current().Bytes
	}
	return float64(n)
}

func (s *Server) routes() *http.ServeMux {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /{$}", s.countRequest(s.serveList))
	mux.HandleFunc("GET /doc/{$}", s.countRequest(s.serveList))
	mux.HandleFunc("GET /doc/{key}", s.countRequest(s.serveDocument))
	mux.HandleFunc("GET /doc/{key}/{$}", s.countRequest(s.serveDocument))
	mux.HandleFunc("GET /doc/{key}/api/query", s.countRequest(s.serveQuery))
	mux.HandleFunc("GET /doc/{key}/ws", s.countRequest(s.serveWebSocket))
	mux.HandleFunc("GET /healthz", s.healthz)
	mux.HandleFunc("GET /counters", s.counters)
	mux.HandleFunc("GET "+engine.DefaultPrefix+"load", s.requireSecret(s.serveLoadReport))
	mux.HandleFunc("POST "+engine.DefaultPrefix+"reload", s.requireSecret(s.serveReload))
	mux.HandleFunc("POST "+engine.DefaultPrefix+"changed", s.requireSecret(s.serveChanged))
	// Session states include users' cookies, so these calls are protected even without a secret.
	mux.HandleFunc("GET "+engine.DefaultPrefix+"sessions", s.requireAgent(s.serveSessionStates))
	mux.HandleFunc("PUT "+engine.DefaultPrefix+"sessions/{id}", s.requireAgent(s.serveRestore))
	if s.o.Demo != nil {
		mux.HandleFunc("POST /doc/{key}/slow", s.button(func(*http.Request) error { return s.crowd.slowDown() }))
		mux.HandleFunc("POST /doc/{key}/users", s.button(s.sendUsers))
	}
	return mux
}

// ServeHTTP implements http.Handler.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if s.life.ctx.Err() != nil {
		w.Header().Set("Retry-After", "1")
		http.Error(w, errClosed.Error(), http.StatusServiceUnavailable)
		return
	}
	s.sessions.sweep()
	h := w.Header()
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Referrer-Policy", "same-origin")
	h.Set("Cache-Control", "no-store")
	s.mux.ServeHTTP(w, r)
}

// countRequest counts requests by users, and delays them while the demo makes this engine slow.
func (s *Server) countRequest(h http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		s.requests.Add(1)
		if !r.URL.Query().Has("part") { // The page's own updates must show the slow minute as it happens.
			s.crowd.delay(r.Context())
		}
		h(w, r)
	}
}

func (s *Server) healthz(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	_, _ = w.Write([]byte("ok\n"))
}

func (s *Server) counters(w http.ResponseWriter, _ *http.Request) { s.writeJSON(w, s.Counters()) }

func (s *Server) writeJSON(w http.ResponseWriter, v any) {
	w.Header().Set("Content-Type", "application/json")
	if err := json.NewEncoder(w).Encode(v); err != nil {
		s.log.Debug().Err(err).Msg("cannot write response")
	}
}

// writeProblem responds with an RFC 9457 document.
func (s *Server) writeProblem(w http.ResponseWriter, p engine.Problem) {
	p.Title = http.StatusText(p.Status)
	b, err := json.Marshal(p)
	if err != nil {
		s.log.Error().Err(err).Msg("problem not encoded")
	}
	w.Header().Set("Content-Type", "application/problem+json")
	w.WriteHeader(p.Status)
	_, _ = w.Write(append(b, '\n'))
}

// writeError responds to a request whose document cannot be opened or queried.
func (s *Server) writeError(w http.ResponseWriter, key string, err error) {
	p := engine.Problem{Status: http.StatusInternalServerError, Code: engine.CodeFailed, Detail: err.Error()}
	var ce *CSVError
	switch {
	case errors.Is(err, ErrNoDocument):
		p.Status, p.Code = http.StatusNotFound, engine.CodeUnknown
	case errors.Is(err, ErrNoColumn), errors.Is(err, ErrNotNumeric), errors.Is(err, errBadQuery):
		p.Status, p.Code = http.StatusBadRequest, engine.CodeBadRequest
	case errors.As(err, &ce):
		p.Status, p.Code = http.StatusUnprocessableEntity, engine.CodeMalformed
		p.Error, p.Line, p.Column = ce.Reason, ce.Line, ce.Column
	case errors.Is(err, errTooBig), errors.Is(err, errChanged):
		p.Status, p.Code, p.Error = http.StatusUnprocessableEntity, engine.CodeMalformed, err.Error()
	case errors.Is(err, errClosed):
		p.Status = http.StatusServiceUnavailable
	default:
		s.log.Warn().Str(logs.Document, key).Err(err).Msg("document not served")
	}
	s.writeProblem(w, p)
}

// errClosed means that the server is closed.
var errClosed = errors.New("the engine is stopping")

// lifetime owns the goroutines of a server.
type lifetime struct {
	ctx    context.Context
	cancel context.CancelCauseFunc

	mu     sync.Mutex
	closed bool
	wg     sync.WaitGroup
}

func newLifetime() *lifetime {
	l := &lifetime{}
	l.ctx, l.cancel = context.WithCancelCause(context.Background())
	return l
}

// hold keeps close from returning until release is called. It reports false once close has
// been called.
func (l *lifetime) hold() (release func(), ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return nil, false
	}
	l.wg.Add(1)
	return l.wg.Done, true
}

// start runs fn in a goroutine that close waits for.
func (l *lifetime) start(fn func(ctx context.Context)) bool {
	release, ok := l.hold()
	if !ok {
		return false
	}
	go func() {
		defer release()
		fn(l.ctx)
	}()
	return true
}

// close cancels the context and waits for every holder.
func (l *lifetime) close() {
	l.mu.Lock()
	l.closed = true
	l.mu.Unlock()
	l.cancel(errClosed)
	l.wg.Wait()
}
