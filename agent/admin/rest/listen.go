package rest

import (
	linked "container/list"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport/rawio"
)

// Limits on the size and duration of the requests on a listener.
const (
	MaxHeader     = 64 << 10
	HeaderTimeout = 5 * time.Second
	BodyTimeout   = 30 * time.Second
	IdleTimeout   = 2 * time.Minute
	CloseTimeout  = 5 * time.Second // grace period for running requests when the listener stops
)

// ServeLocal serves the agent's own socket, whose callers are identified by their user, until ctx
// ends. It closes ln and returns when no request is left.
func (s *Server) ServeLocal(ctx context.Context, ln net.Listener) error {
	return s.serve(ctx, ln, listenerKind{s.socket, false, func(ctx context.Context, c net.Conn) context.Context {
		name, role, err := s.cfg.SocketUser(c)
		if err != nil {
			s.log.Warn().Err(err).Msg("caller on the socket refused")
		}
		return context.WithValue(ctx, socketKey{}, socketUser{name: name, role: role, err: err})
	}})
}

// ServeTCP serves callers with tokens until ctx ends. For HTTPS ln is a TLS listener. It closes ln
// and returns when no request is left.
func (s *Server) ServeTCP(ctx context.Context, ln net.Listener) error {
	return s.serve(ctx, allowedListener{ln, s}, listenerKind{s.tcp, false, nil})
}

type peerKey struct{}

type peerIdentity struct {
	id    peer.ID
	class peer.Class
}

// ServePeers serves other agents on ALPN usher/api/1 until ctx ends, with the internal routes only.
// peerOf returns the authenticated identity of a connection; without one it is refused. It closes
// ln and returns when no request is left.
func (s *Server) ServePeers(ctx context.Context, ln net.Listener, peerOf func(net.Conn) (peer.ID, peer.Class, bool)) error {
	return s.serve(ctx, ln, listenerKind{s.peers, true, func(ctx context.Context, c net.Conn) context.Context {
		id, class, ok := peerOf(c)
		if !ok {
			return ctx
		}
		return context.WithValue(ctx, peerKey{}, peerIdentity{id, class})
	}})
}

// listenerKind holds the settings that differ between the socket, TCP and peer listeners.
type listenerKind struct {
	handler     http.Handler
	fromPeers   bool // its callers are agents
	connContext func(context.Context, net.Conn) context.Context
}

func (s *Server) serve(ctx context.Context, ln net.Listener, of listenerKind) error {
	// Running requests get a grace period after ctx ends, but requests that wait for changes end immediately.
	stopping, stop := context.WithCancel(ctx)
	defer stop()
	base, cancel := context.WithCancel(context.WithValue(context.WithoutCancel(ctx), stopKey{}, stopping.Done()))
	defer cancel()
	conns, g := newLimitedListener(ln), newRequestTracker()
	background := func(work func(context.Context)) bool { return g.background(stopping, work) }
	base = context.WithValue(base, backgroundKey{}, background)
	if of.fromPeers { // A door is no listener of this server, so it borrows from the one that every node has.
		s.tasks.Store(&background)
	}
	hs := &http.Server{
		Handler:           g.track(of.handler),
		ReadHeaderTimeout: HeaderTimeout,
		ReadTimeout:       BodyTimeout,
		IdleTimeout:       IdleTimeout,
		MaxHeaderBytes:    MaxHeader,
		BaseContext:       func(net.Listener) context.Context { return base },
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			if of.connContext != nil {
				ctx = of.connContext(ctx, c)
			}
			return conns.connContext(ctx, c)
		},
		ConnState: conns.connState,

		DisableGeneralOptionsHandler: true, // The general handler would respond to OPTIONS * without the security headers.
		ErrorLog:                     logs.Std(s.log, zerolog.DebugLevel),
	}
	if !of.fromPeers {
		hs.Handler = withSecurityHeaders(hs.Handler)
	}
	served := make(chan error, 1)
	go func() { served <- hs.Serve(rawio.Tolerant(conns)) }()
	var err error
	select {
	case err = <-served:
		served <- err
	case <-ctx.Done():
	}
	stop()
	end, release := context.WithTimeout(context.WithoutCancel(ctx), CloseTimeout)
	defer release()
	if hs.Shutdown(end) != nil {
		cancel()
		_ = hs.Close() // Close the remaining connections. Shutdown has already closed the listener.
	}
	<-served //nolint:errcheck // handled above
	g.closeAndWait()
	if err != nil && !errors.Is(err, http.ErrServerClosed) && ctx.Err() == nil {
		return fmt.Errorf("serve admin api: %w", err)
	}
	return nil
}

// Limits for a listener's connections.
const (
	// MaxConns is enough for ten thousand clients that wait for changes.
	MaxConns = 12_288
	// MaxPendingConns limits the unauthenticated connections, so that they cannot crowd out authenticated ones.
	MaxPendingConns = 512
	// PendingGrace is how long a connection may stay unauthenticated when all slots for such connections are taken.
	PendingGrace = time.Second
)

// limitedListener accepts connections while fewer than MaxConns are open and fewer than MaxPendingConns are unauthenticated. At the
// second limit, it closes the oldest unauthenticated connection after PendingGrace. Otherwise 512 idle connections would block all
// clients.
type limitedListener struct {
	net.Listener
	slotFreed chan struct{} // signals that a slot may be free; has capacity 1
	done      chan struct{}
	once      sync.Once

	mu      sync.Mutex
	open    map[net.Conn]*linked.Element // each connection's element in pending; nil once authenticated
	pending linked.List                  // oldest first
}

type pendingConn struct {
	conn     net.Conn
	accepted time.Time
}

func newLimitedListener(ln net.Listener) *limitedListener {
	return &limitedListener{
		Listener: ln, slotFreed: make(chan struct{}, 1), done: make(chan struct{}), open: map[net.Conn]*linked.Element{},
	}
}

// Accept implements net.Listener. Only one goroutine may call it.
func (c *limitedListener) Accept() (net.Conn, error) {
	for wait := c.slotDelay(); wait > 0; wait = c.slotDelay() {
		select {
		case <-c.slotFreed:
		case <-time.After(wait):
		case <-c.done:
			return nil, net.ErrClosed
		}
	}
	conn, err := c.Listener.Accept()
	if err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.open[conn] = c.pending.PushBack(pendingConn{conn, time.Now()})
	return conn, nil
}

// slotDelay returns 0 if a connection slot is free, and otherwise how long to wait before checking again. It may free a slot by
// closing the oldest unauthenticated connection.
func (c *limitedListener) slotDelay() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.open) >= MaxConns {
		return IdleTimeout // A long wait is harmless, because Accept is woken as soon as a slot is freed.
	}
	if c.pending.Len() < MaxPendingConns {
		return 0
	}
	oldest := c.pending.Front().Value.(pendingConn)
	if left := PendingGrace - time.Since(oldest.accepted); left > 0 {
		return left
	}
	// Evict the oldest unauthenticated connection. Despite its name, markAuthenticated here only removes it from the pending list.
	c.markAuthenticated(oldest.conn)
	closeNow(oldest.conn)
	return 0
}

// markAuthenticated removes a connection from the pending list. The caller holds c.mu.
func (c *limitedListener) markAuthenticated(conn net.Conn) {
	if e := c.open[conn]; e != nil {
		c.pending.Remove(e)
		c.open[conn] = nil
		c.wakeAccept()
	}
}

func (c *limitedListener) wakeAccept() {
	select {
	case c.slotFreed <- struct{}{}:
	default: // A wake-up is already pending.
	}
}

// closeNow closes a connection without TLS's close_notify, which may block. The goroutine that
// serves it gets the error.
func closeNow(conn net.Conn) {
	if secure, ok := conn.(interface{ NetConn() net.Conn }); ok {
		conn = secure.NetConn()
	}
	_ = conn.Close()
}

// Close implements net.Listener. It closes unauthenticated connections too: http.Server.Shutdown
// would wait for those without a request.
func (c *limitedListener) Close() error {
	c.once.Do(func() { close(c.done) })
	err := c.Listener.Close()
	c.mu.Lock()
	defer c.mu.Unlock()
	for e := c.pending.Front(); e != nil; e = e.Next() {
		closeNow(e.Value.(pendingConn).conn)
	}
	return err
}

// connState is the http.Server.ConnState hook. It frees the slot of a closed connection.
func (c *limitedListener) connState(conn net.Conn, state http.ConnState) {
	if state != http.StateClosed {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.markAuthenticated(conn)
	delete(c.open, conn)
	c.wakeAccept()
}

type markAuthenticatedKey struct{}

// connContext is the http.Server.ConnContext hook. It lets a request mark its connection as authenticated.
func (c *limitedListener) connContext(ctx context.Context, conn net.Conn) context.Context {
	return context.WithValue(ctx, markAuthenticatedKey{}, func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.markAuthenticated(conn)
	})
}

// markConnAuthenticated tells the listener that the connection has authenticated.
func (c *Call) markConnAuthenticated() {
	if letIn, ok := c.Request.Context().Value(markAuthenticatedKey{}).(func()); ok {
		letIn()
	}
}

// requestTracker admits requests until it is closed, and then waits for those that are running:
// http.Server.Close does not.
type requestTracker struct {
	mu      sync.Mutex
	running int
	closed  bool
	idle    chan struct{} // closed when the tracker is closed and no request is running
}

func newRequestTracker() *requestTracker { return &requestTracker{idle: make(chan struct{})} }

func (g *requestTracker) track(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !g.begin() {
			w.Header().Set("Connection", "close")
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		}
		defer g.end()
		next.ServeHTTP(w, r)
	})
}

func (g *requestTracker) begin() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closed {
		return false
	}
	g.running++
	return true
}

// background runs work in a goroutine that is tracked like a request. It returns false if the tracker is closed.
func (g *requestTracker) background(ctx context.Context, work func(context.Context)) bool {
	if !g.begin() {
		return false
	}
	go func() {
		defer g.end()
		work(ctx)
	}()
	return true
}

func (g *requestTracker) end() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.running--; g.closed && g.running == 0 {
		close(g.idle)
	}
}

// closeAndWait rejects new requests and waits for the running ones. It must be called only once.
func (g *requestTracker) closeAndWait() {
	g.mu.Lock()
	g.closed = true
	if g.running == 0 {
		close(g.idle)
	}
	g.mu.Unlock()
	<-g.idle
}
