package admin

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

// Limits of a listener.
const (
	maxHeader     = 64 << 10
	headerTimeout = 5 * time.Second
	bodyTimeout   = 30 * time.Second
	idleTimeout   = 2 * time.Minute
	closeTimeout  = 5 * time.Second // for requests under way when the listener stops
)

// ServeLocal serves the agent's own socket, whose callers are identified by their user, until ctx
// ends. It closes ln and returns when no request is left.
func (s *Server) ServeLocal(ctx context.Context, ln net.Listener) error {
	return s.serve(ctx, ln, listenerKind{s.socket, false, func(ctx context.Context, c net.Conn) context.Context {
		name, role, err := s.cfg.SocketUser(c)
		if err != nil {
			s.log.Warn().Err(err).Msg("caller on the socket refused")
		}
		return context.WithValue(ctx, socketKey{}, socketUser{name, role, err})
	}})
}

// ServeTCP serves callers with tokens until ctx ends. For HTTPS ln is a TLS listener. It closes ln
// and returns when no request is left.
func (s *Server) ServeTCP(ctx context.Context, ln net.Listener) error {
	return s.serve(ctx, allowedListener{ln, s}, listenerKind{s.tcp, false, nil})
}

// NoGroup tells SystemUser that there is no group of operators.
const NoGroup = -1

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

// listenerKind is what distinguishes the listeners.
type listenerKind struct {
	handler     http.Handler
	fromPeers   bool // its callers are agents
	connContext func(context.Context, net.Conn) context.Context
}

func (s *Server) serve(ctx context.Context, ln net.Listener, of listenerKind) error {
	// Running requests may outlive ctx for a while; those that wait for changes do not.
	stopping, stop := context.WithCancel(ctx)
	defer stop()
	base, cancel := context.WithCancel(context.WithValue(context.WithoutCancel(ctx), stopKey{}, stopping.Done()))
	defer cancel()
	conns, g := newLimitedListener(ln), newRequestTracker()
	base = context.WithValue(base, afterwardsKey{}, func(work func(context.Context)) bool { return g.background(stopping, work) })
	hs := &http.Server{
		Handler:           g.track(of.handler),
		ReadHeaderTimeout: headerTimeout,
		ReadTimeout:       bodyTimeout,
		IdleTimeout:       idleTimeout,
		MaxHeaderBytes:    maxHeader,
		BaseContext:       func(net.Listener) context.Context { return base },
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			if of.connContext != nil {
				ctx = of.connContext(ctx, c)
			}
			return conns.connContext(ctx, c)
		},
		ConnState: conns.connState,

		DisableGeneralOptionsHandler: true, // it would answer without our headers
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
	end, release := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
	defer release()
	if hs.Shutdown(end) != nil {
		cancel()
		_ = hs.Close() // Shutdown has closed the listener already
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
	// maxConns is enough for ten thousand clients that wait for changes.
	maxConns = 12_288
	// maxPendingConns bounds the connections that have not authenticated yet, so that they cannot
	// take the places of those that have.
	maxPendingConns = 512
	// pendingGrace is how long a connection may stay unauthenticated while others wait for its
	// place.
	pendingGrace = time.Second
)

// limitedListener accepts while fewer than maxConns are open and fewer than maxPendingConns have
// not authenticated. Beyond that the oldest unauthenticated connection is closed in the end:
// otherwise 512 silent connections would keep everybody out.
type limitedListener struct {
	net.Listener
	placeFreed chan struct{} // there may be a free place; holds one
	done       chan struct{}
	once       sync.Once

	mu      sync.Mutex
	open    map[net.Conn]*linked.Element // its element in pending; nil once authenticated
	pending linked.List                  // oldest first
}

type pendingConn struct {
	conn     net.Conn
	accepted time.Time
}

func newLimitedListener(ln net.Listener) *limitedListener {
	return &limitedListener{Listener: ln, placeFreed: make(chan struct{}, 1), done: make(chan struct{}), open: map[net.Conn]*linked.Element{}}
}

// Accept implements net.Listener, for one goroutine.
func (c *limitedListener) Accept() (net.Conn, error) {
	for wait := c.placeIn(); wait > 0; wait = c.placeIn() {
		select {
		case <-c.placeFreed:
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

// placeIn returns how long to wait for a free place at most; 0 if there is one. It may close the
// oldest unauthenticated connection for that.
func (c *limitedListener) placeIn() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.open) >= maxConns {
		return idleTimeout // or until a place is freed
	}
	if c.pending.Len() < maxPendingConns {
		return 0
	}
	oldest := c.pending.Front().Value.(pendingConn)
	if left := pendingGrace - time.Since(oldest.accepted); left > 0 {
		return left
	}
	c.markAuthenticated(oldest.conn)
	closeNow(oldest.conn)
	return 0
}

// markAuthenticated removes a connection from those that are pending. c is locked.
func (c *limitedListener) markAuthenticated(conn net.Conn) {
	if e := c.open[conn]; e != nil {
		c.pending.Remove(e)
		c.open[conn] = nil
		c.wakeAccept()
	}
}

func (c *limitedListener) wakeAccept() {
	select {
	case c.placeFreed <- struct{}{}:
	default: // Accept will wake already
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

// connState implements http.Server's hook.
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

// connContext implements http.Server's hook: a request finds its connection by its context.
func (c *limitedListener) connContext(ctx context.Context, conn net.Conn) context.Context {
	return context.WithValue(ctx, markAuthenticatedKey{}, func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.markAuthenticated(conn)
	})
}

// markConnAuthenticated tells the listener that the connection has authenticated.
func (c *call) markConnAuthenticated() {
	if letIn, ok := c.r.Context().Value(markAuthenticatedKey{}).(func()); ok {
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

// background runs work as if it were a request of its own.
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

// closeAndWait is called once; no request begins after it.
func (g *requestTracker) closeAndWait() {
	g.mu.Lock()
	g.closed = true
	if g.running == 0 {
		close(g.idle)
	}
	g.mu.Unlock()
	<-g.idle
}
