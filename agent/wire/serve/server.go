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

// Config configures a Server. Buffers is required.
type Config struct {
	// Begin, if set, performs handshakes. It is called first in each connection's goroutine, and the Head timeout applies. It
	// returns false if it has closed the connection or handed it to another server. RemoteAddr is not called until Begin has
	// returned.
	Begin func(net.Conn) bool
	// Page writes the error response for a malformed request, after which the connection is closed. It may use only the request's
	// method, and only if that is not empty. If Page is nil, the response is a line of text.
	Page func(http.ResponseWriter, *http.Request, *http1.Error)

	Buffers *http1.Buffers // also sets the size limits for requests
	Idle    time.Duration  // timeout between requests; 0 means 75 s
	Head    time.Duration  // timeout from a request's first byte to the end of its headers; 0 means 5 s
	Now     func() time.Time
	Log     zerolog.Logger
}

// Tick is the interval at which timeouts are checked.
const Tick = 500 * time.Millisecond

// ErrClosed is what Serve returns after Shutdown or Close.
var ErrClosed = errors.New("server closed")

// Server serves connections. Its methods are safe for concurrent use.
type Server struct {
	// Answer is called for each request, in the connection's goroutine. It must write the response, abort the connection, or
	// delegate to an http.Handler with Conn.Handle. It must not be changed after Serve is called.
	Answer func(*Conn, *http1.Request)
	// Farewell, if not empty, is written to each connection that Shutdown closes between two requests. A client that sends a request at
	// that moment reads Farewell as the response, and so learns that the request was not processed. The listeners then stay open until
	// Close, so that new connections get Farewell too. It must not be changed after Serve is called.
	Farewell string

	cfg  Config
	idle int64 // in ticks
	head int64
	date http1.Date

	tick     atomic.Int64 // how often sweep has run
	lameDuck atomic.Bool  // close each connection after its next response

	mu        sync.Mutex
	listeners map[*net.Listener]struct{}
	conns     map[*Conn]struct{}
	empty     chan struct{} // closed when conns becomes empty; nil unless Shutdown is waiting
	closed    bool
	sweeping  bool
	stop      chan struct{} // stops sweepLoop
	workers   workers
	running   sync.WaitGroup
}

// Handler returns a Server.Answer function that serves every request with h.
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
		workers: workers{next: make(chan *Conn)},
	}
}

// Ticks converts a timeout to ticks, rounding so that it never expires early. 0 means no timeout.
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
			s.serveConn(nc, true)
			continue
		case s.isClosed():
			return ErrClosed
		case !temporary(err):
			return err
		}
		// The system is probably short of descriptors or memory, so back off.
		pause = min(max(2*pause, 5*time.Millisecond), time.Second)
		s.cfg.Log.Warn().Err(err).Dur("pause", pause).Msg("cannot accept a connection")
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
	s.signalIfEmpty()
}

// ServeConn starts serving a connection that the caller has accepted, and returns at once. After Shutdown or Close, it closes nc and
// returns nil. The exception is a server with a Farewell, which serves new connections until Close so that they receive that message.
func (s *Server) ServeConn(nc net.Conn) *Conn { return s.serveConn(nc, s.Farewell != "") }

// serveConn implements ServeConn. If mayBeLate is true, it serves nc until Close.
func (s *Server) serveConn(nc net.Conn, mayBeLate bool) *Conn {
	c := newConn(s, nc)
	s.mu.Lock()
	if s.closed && (!mayBeLate || s.isStopped()) {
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

// ended unregisters a connection that was closed or handed over.
func (s *Server) ended(c *Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.conns, c)
	s.signalIfEmpty()
}

// signalIfEmpty ends Shutdown's wait if no connection is left, and no closed listener can still deliver one. The caller holds s.mu.
func (s *Server) signalIfEmpty() {
	isAccepting := s.Farewell == "" && len(s.listeners) > 0
	if len(s.conns) == 0 && !isAccepting && s.empty != nil {
		close(s.empty)
		s.empty = nil
	}
}

// Open returns the number of open connections.
func (s *Server) Open() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.conns)
}

// isClosing is a cheaper isClosed for use on every request. It takes the lock only during shutdown.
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

// LastAnswers disables keep-alive for all further responses, so that clients move to another server if they can. It closes no
// connection itself.
func (s *Server) LastAnswers() { s.lameDuck.Store(true) }

// Shutdown closes idle connections, and waits for requests in progress and briefly for the first request of a new connection. It also
// closes the listeners, unless Farewell is set: then they stay open until Close, so that late connections receive it. If ctx is canceled
// first, Shutdown returns its error and leaves the remaining connections to Close.
func (s *Server) Shutdown(ctx context.Context) error {
	s.LastAnswers()
	s.mu.Lock()
	s.closed = true
	if s.Farewell == "" {
		s.closeListeners()
	}
	if s.empty == nil {
		s.empty = make(chan struct{})
	}
	empty := s.empty
	s.signalIfEmpty()
	isDone := s.empty == nil
	s.mu.Unlock()
	if isDone {
		return nil
	}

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

// closeListeners closes all listeners. The caller holds s.mu.
func (s *Server) closeListeners() {
	for l := range s.listeners {
		_ = (*l).Close()
	}
}

// Close closes the listeners, aborts all connections and cancels their requests. Use Wait to wait for the goroutines. It may be
// called more than once.
func (s *Server) Close() {
	s.mu.Lock()
	s.closed = true
	if !s.isStopped() {
		close(s.stop)
		close(s.workers.next)
	}
	s.closeListeners()
	s.mu.Unlock()
	for _, c := range s.all() {
		// Make writes fail first, so that a canceled Handler cannot send a response that looks complete.
		_ = c.nc.SetWriteDeadline(time.Unix(1, 0))
		c.cut()
	}
}

// Wait returns when all goroutines have ended, after Close.
func (s *Server) Wait() { s.running.Wait() }

// sweepLoop calls sweep on every tick.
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

// all returns a snapshot of the open connections.
func (s *Server) all() []*Conn {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Keys(s.conns))
}

// maxIdleWorkers limits idle goroutines to 4 MiB of stacks, at 32 KiB each. Reuse pays off because connections arrive in bursts,
// and growing a new stack accounts for a fourteenth of a connection's cost.
const maxIdleWorkers = 128

// workers reuses goroutines for successive connections, so that they keep the stacks that they grew during a handshake and a first
// request.
type workers struct {
	next chan *Conn // closed by Server.Close

	mu   sync.Mutex
	idle int
}

// serve hands c to an idle or new goroutine and returns at once.
func (w *workers) serve(c *Conn, running *sync.WaitGroup) {
	select {
	case w.next <- c:
	default:
		running.Go(func() { w.run(c) })
	}
}

func (w *workers) run(c *Conn) {
	for c != nil {
		c.run()
		if !w.addIdle(+1) {
			return
		}
		c = <-w.next
		w.addIdle(-1)
	}
}

// addIdle adds n to the number of idle workers. It returns false if that would exceed the limit.
func (w *workers) addIdle(n int) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.idle+n > maxIdleWorkers {
		return false
	}
	w.idle += n
	return true
}
