package tunnel

import (
	"context"
	"net"
	"sync"
	"time"
)

// writeTimeout is Config.WriteTimeout by default.
const writeTimeout = 30 * time.Second

// Group runs tunnels. Its methods are safe for concurrent use.
type Group struct {
	now    func() time.Time
	chunks sync.Pool // of pumps
	loops  eventLoops

	mu      sync.Mutex
	closed  bool
	ctx     context.Context
	cancel  context.CancelCauseFunc
	running sync.WaitGroup
}

// Open returns a group without tunnels. now must be a clock that nobody sets, because deadlines are
// kept in its Unix time; nil is time.Now.
func Open(now func() time.Time) *Group {
	if now == nil {
		now = time.Now
	}
	l := &Group{now: now}
	l.ctx, l.cancel = context.WithCancelCause(context.Background())
	return l
}

// Start runs a tunnel and returns at once. note, which may be nil, is called with it before it
// runs.
//
// The client may be a wrapper that need not stay between the tunnel and the socket: one with a
// method Direct() net.Conn, which returns the socket. The tunnel may then take the socket's
// descriptor, and closes only the wrapper at the end; if that has a method Detach() io.Closer, what
// Detach has returned in its place.
func (g *Group) Start(cfg Config, note func(*Tunnel)) {
	t := newTunnel(&cfg, g.now)
	if warn := cfg.Warn; warn != nil {
		t.warn = func() { g.running.Go(warn) } // the tunnel is counted, so Close waits
	}
	if note != nil {
		note(t)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.running.Add(1)
	if !g.closed && g.loops.addTunnel(g, t, &cfg) {
		return
	}
	go func() {
		p := pair{t: t, client: cfg.Client, server: cfg.Server, chunks: &g.chunks}
		g.ended(t, p.run(g.ctx, &cfg))
	}()
}

// ended is called once for each tunnel.
func (g *Group) ended(t *Tunnel, err error) {
	defer g.running.Done()
	if t.end != nil {
		t.end(t.Stats(), err)
	}
}

// Close cuts all tunnels, and waits until the End of each has returned.
func (g *Group) Close() {
	g.mu.Lock()
	g.closed = true
	g.mu.Unlock()
	g.cancel(ErrClosed)
	g.loops.close()
	g.running.Wait()
}

// tcpBelow returns the TCP connection that nc is, or wraps as *tls.Conn does, or nil.
func tcpBelow(nc net.Conn) *net.TCPConn {
	for {
		if tc, ok := nc.(*net.TCPConn); ok {
			return tc
		}
		w, ok := nc.(interface{ NetConn() net.Conn })
		if !ok {
			return nil
		}
		nc = w.NetConn()
	}
}

func orElse(d, otherwise time.Duration) time.Duration {
	if d == 0 {
		return otherwise
	}
	return d
}

func keepAliveConfig() net.KeepAliveConfig {
	return net.KeepAliveConfig{Enable: true, Idle: 30 * time.Second, Interval: 10 * time.Second, Count: 3}
}
