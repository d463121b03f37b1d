package tunnel

import (
	"context"
	"net"
	"sync"
	"time"

	"github.com/ushercluster/usher/transport/rawio"
)

const (
	// minPatience is the minimum of Config.Patience. Even an application with a short timeout has users on bad networks.
	minPatience = 30 * time.Second
	userTimeout = time.Minute // minimum time for which sent data may stay unacknowledged
)

// Group runs tunnels. Its methods are safe for concurrent use.
type Group struct {
	now    func() time.Time
	chunks sync.Pool // buffers for the pumps of tunnels that are not polled; see pair
	loops  eventLoops

	mu      sync.Mutex
	closed  bool
	ctx     context.Context
	cancel  context.CancelCauseFunc
	running sync.WaitGroup
}

// Open returns an empty group. now must be a clock that is never adjusted, because deadlines are stored as its Unix time. It
// defaults to time.Now.
func Open(now func() time.Time) *Group {
	if now == nil {
		now = time.Now
	}
	l := &Group{now: now}
	l.ctx, l.cancel = context.WithCancelCause(context.Background())
	return l
}

// Start starts a tunnel and returns at once. If note is not nil, it is called with the tunnel first.
//
// The client connection may be a transparent wrapper with a method Direct() net.Conn that returns the socket. The tunnel may then
// take over the socket's descriptor, and closes the wrapper when it ends. If the wrapper also has a method Detach() io.Closer, the
// tunnel keeps and closes that result instead.
func (g *Group) Start(cfg Config, note func(*Tunnel)) {
	cfg.Patience = max(cfg.Patience, minPatience)
	// The kernel's timeout must be at least Patience, because Linux also applies it to a peer that acknowledges TCP's probes but accepts
	// no data, as a paused engine does.
	timeout := max(userTimeout, cfg.Patience)
	keepAlive(cfg.Server, timeout)
	keepAlive(plain(cfg.Client), timeout)
	t := newTunnel(&cfg, g.now)
	if warn := cfg.Warn; warn != nil {
		t.warn = func() { g.running.Go(warn) } // The tunnel is still counted in running, so Close waits for this too.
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

// Close aborts all tunnels and waits until their End callbacks have returned.
func (g *Group) Close() {
	g.mu.Lock()
	g.closed = true
	g.mu.Unlock()
	g.cancel(ErrClosed)
	g.loops.close()
	g.running.Wait()
}

// plain returns the connection inside nc if nc is a transparent wrapper, and otherwise nc.
func plain(nc net.Conn) net.Conn {
	if w, ok := nc.(interface{ Direct() net.Conn }); ok {
		return w.Direct()
	}
	return nc
}

// tcpBelow returns the TCP connection that nc is, or wraps as *tls.Conn does, or nil.
func tcpBelow(nc net.Conn) rawio.Socket {
	for {
		if socket, ok := rawio.AsSocket(nc); ok {
			return socket
		}
		w, ok := nc.(interface{ NetConn() net.Conn })
		if !ok {
			return nil
		}
		nc = w.NetConn()
	}
}

// KeepAlive makes the kernel detect a dead peer within about a minute. It is best effort: a tunnel works without it.
func KeepAlive(nc net.Conn) { keepAlive(nc, userTimeout) }

func keepAliveConfig() net.KeepAliveConfig {
	return net.KeepAliveConfig{Enable: true, Idle: 30 * time.Second, Interval: 10 * time.Second, Count: 3}
}
