package serve

import (
	"context"
	"errors"
	"maps"
	"net"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/wire/http1"
	"github.com/ushercluster/usher/transport/rawio"
)

// Config is what a Server is made of. Buffers are required.
type Config struct {
	// Begin, if not nil, is called first with a connection, in its goroutine and under the
	// limit of a head: for handshakes. It returns false when the connection is not for this
	// server: then Begin has closed it, or given it to somebody else. RemoteAddr is asked
	// after it.
	Begin func(net.Conn) bool
	// Page answers a request that is not HTTP as it should be; the connection is closed
	// after it. Only the method may be looked at, and only when it is not empty. Nil: a
	// line of text.
	Page func(http.ResponseWriter, *http.Request, *http1.Error)

	Buffers *http1.Buffers // with the limits of heads
	Idle    time.Duration  // between requests; 0: 75 s
	Head    time.Duration  // from a head's first byte to its last; 0: 5 s
	Now     func() time.Time
	Log     zerolog.Logger
}

// Tick is how often connections are looked at.
const Tick = 500 * time.Millisecond

// ErrClosed is what Serve returns after Shutdown or Close.
var ErrClosed = errors.New("server closed")

// Server serves connections. Its methods are safe for concurrent use.
type Server struct {
	// Answer is called with each request, in the connection's goroutine. It writes the answer to
	// the connection itself, cuts that, or has a http.Handler answer by Conn.Handle. It is not
	// changed once Serve was called.
	Answer func(*Conn, *http1.Request)
	// Farewell, if not empty, is written to each connection that Shutdown closes between two requests. A client whose
	// request crosses the close reads it as the response, and so learns that the request was not processed. For the same
	// reason the listeners then stay open until Close, and new connections get the farewell, too. It is not changed once
	// Serve was called.
	Farewell string

	cfg  Config
	idle int64 // in ticks
	head int64
	date http1.Date

	tick     atomic.Int64 // how often sweep has run
	lameDuck atomic.Bool  // every answer is its connection's last

	mu        sync.Mutex
	listeners map[*net.Listener]struct{}
	conns     map[*Conn]struct{}
	empty     chan struct{} // closed when the last one has gone; nil while nobody waits
	closed    bool
	sweeping  bool
	stop      chan struct{} // ends the sweep, and workers that rest
	workers   workers
	running   sync.WaitGroup
}

// Handler answers every request by h.
func Handler(h http.Handler) func(*Conn, *http1.Request) {
	return func(c *Conn, q *http1.Request) { c.Handle(q, h) }
}

// New returns a server that serves nothing yet.
func New(answer func(*Conn, *http1.Request), cfg Config) *Server {
	if cfg.Idle == 0 {
		cfg.Idle = 75 * time.Second
	}
	if cfg.Head == 0 {
		cfg.Head = 5 * time.Second
	}
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	stop := make(chan struct{})
	return &Server{
		Answer: answer, cfg: cfg, idle: Ticks(cfg.Idle), head: Ticks(cfg.Head),
		listeners: map[*net.Listener]struct{}{}, conns: map[*Conn]struct{}{}, stop: stop,
		workers: workers{next: make(chan *Conn), stop: stop},
	}
}

// Ticks converts a time limit to ticks: it lasts at least as long as asked for. 0 is for ever.
func Ticks(d time.Duration) int64 {
	if d <= 0 {
		return 0
	}
	return int64((d+Tick-1)/Tick) + 1
}

// Serve accepts connections from l until Shutdown or Close, and then returns ErrClosed,
// or until l fails. It closes l.
func (s *Server) Serve(l net.Listener) error {
	if !s.addListener(&l) {
		_ = l.Close()
		return ErrClosed
	}
	defer s.forget(&l)
	for tolerant, pause := rawio.Tolerant(l), time.Duration(0); ; {
		nc, err := tolerant.Accept()
		switch {
		case err == nil:
			pause = 0
			s.ServeConn(nc)
			continue
		case s.isClosed():
			return ErrClosed
		case !temporary(err):
			return err
		}
		// The system lacks descriptors or memory, most likely: some will come free.
		pause = min(max(2*pause, 5*time.Millisecond), time.Second)
		s.cfg.Log.Warn().Err(err).Dur("pause", pause).Msg("connection not accepted")
		select {
		case <-time.After(pause):
		case <-s.stop:
		}
	}
}

func temporary(err error) bool {
	var t interface{ Temporary() bool }
	return errors.As(err, &t) && t.Temporary()
}

func (s *Server) addListener(l *net.Listener) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return false
	}
	s.listeners[l] = struct{}{}
	return true
}

func (s *Server) forget(l *net.Listener) {
	_ = (*l).Close() // it may be closed already
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.listeners, l)
}

// ServeConn serves a connection that somebody else has accepted, and returns at once. It returns nil, and closes nc, once the
// server was shut down; with a Farewell, once it was closed.
func (s *Server) ServeConn(nc net.Conn) *Conn {
	c := newConn(s, nc)
	s.mu.Lock()
	if s.closed && (s.Farewell == "" || s.isStopped()) {
		s.mu.Unlock()
		_ = nc.Close()
		return nil
	}
	s.conns[c] = struct{}{}
	if !s.sweeping {
		s.sweeping = true
		s.running.Go(s.sweepLoop)
	}
	s.workers.serve(c, &s.running)
	s.mu.Unlock()
	return c
}

// ended is told by each connection when it is over or belongs to somebody else.
func (s *Server) ended(c *Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.conns, c)
	if len(s.conns) == 0 && s.empty != nil {
		close(s.empty)
		s.empty = nil
	}
}

// Open is the number of connections.
func (s *Server) Open() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.conns)
}

// isClosing is isClosed for those who ask for every request.
func (s *Server) isClosing() bool { return s.lameDuck.Load() && s.isClosed() }

func (s *Server) isClosed() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.closed
}

// isStopped reports whether Close was called.
func (s *Server) isStopped() bool {
	select {
	case <-s.stop:
		return true
	default:
		return false
	}
}

// LastAnswers makes every answer from now on its connection's last, so that clients that
// have another way take it. Nothing is closed by it.
func (s *Server) LastAnswers() { s.lameDuck.Store(true) }

// Shutdown closes idle connections and waits until requests under way are answered. It also closes the listeners, unless
// there is a Farewell: then they stay open until Close, so that connections which arrive late receive it.
// When ctx ends first it returns its error and leaves the rest to Close.
func (s *Server) Shutdown(ctx context.Context) error {
	s.LastAnswers()
	s.mu.Lock()
	s.closed = true
	if s.Farewell == "" {
		s.closeListeners()
	}
	if len(s.conns) == 0 {
		s.mu.Unlock()
		return nil
	}
	if s.empty == nil {
		s.empty = make(chan struct{})
	}
	empty := s.empty
	s.mu.Unlock()
	for _, c := range s.all() {
		c.closeIfIdle()
	}
	select {
	case <-empty:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// closeListeners is called with the lock held.
func (s *Server) closeListeners() {
	for l := range s.listeners {
		_ = (*l).Close()
	}
}

// Close cuts everything and waits for its goroutines, but for Handlers that do not end
// with their request's context. It may be called more than once.
func (s *Server) Close() {
	s.mu.Lock()
	s.closed = true
	if !s.isStopped() {
		close(s.stop)
	}
	s.closeListeners()
	s.mu.Unlock()
	for _, c := range s.all() {
		_ = c.nc.SetWriteDeadline(time.Unix(1, 0)) // a Handler that gives up must not seem to have answered
		c.cut()
	}
}

// Wait returns when all goroutines have ended, after Close.
func (s *Server) Wait() { s.running.Wait() }

// sweepLoop looks at the connections.
func (s *Server) sweepLoop() {
	for {
		select {
		case <-s.stop:
			return
		case <-cadence.Next(Tick):
			s.sweep(s.tick.Add(1))
		}
	}
}

// sweep checks all connections, without the lock: ending one may take a moment.
func (s *Server) sweep(now int64) {
	for _, c := range s.all() {
		c.check(now)
	}
}

// all are the connections of this moment.
func (s *Server) all() []*Conn {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Keys(s.conns))
}
