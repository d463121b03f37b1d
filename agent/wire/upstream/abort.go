package upstream

import (
	"bytes"
	"context"
	"errors"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/transport"
)

// silence tracks how long a destination has been unresponsive. Its times are Unix nanoseconds on the pool's clock.
type silence struct {
	waiting atomic.Int64 // exchanges that are dialing or waiting for response headers
	since   atomic.Int64 // when waiting last rose from zero
	heard   atomic.Int64 // when the last sign of life came: see Config.AnyByte
}

// await records that an exchange has started waiting for its response.
func (s *silence) await(now func() time.Time) {
	if s.waiting.Add(1) == 1 {
		s.since.Store(now().UnixNano())
	}
}

// done records that an exchange has received its response headers or has failed.
func (s *silence) done(now func() time.Time, answered bool) {
	if answered {
		s.heard.Store(now().UnixNano())
	}
	s.waiting.Add(-1)
}

// Silence returns how long requests have been waiting without any sign of life from the destination on any connection. It is 0 if
// no request is waiting.
func (p *Pool) Silence() time.Duration {
	if p.silence.waiting.Load() == 0 {
		return 0
	}
	from := max(p.silence.since.Load(), p.silence.heard.Load())
	return max(p.cfg.Now().Sub(time.Unix(0, from)), 0)
}

// Heard returns the time of the last sign of life, or the zero time if there has been none.
func (p *Pool) Heard() time.Time {
	if at := p.silence.heard.Load(); at != 0 {
		return time.Unix(0, at)
	}
	return time.Time{}
}

// Outage tells CutSilent which exchanges to abort.
type Outage struct {
	For   time.Duration // how long the destination has been silent; exchanges with a longer Request.Hold continue
	Begun bool          // responses that have begun are aborted too
	// Detour means that another route to the destination works. An exchange with Request.Safe is then aborted regardless of
	// Request.Hold, if the destination has sent nothing since the exchange began. An exchange that began earlier may be a long poll,
	// whose response would be lost.
	Detour bool

	Only Sockets // if not nil, exchanges on other connections continue
}

// Sockets is a set of connections.
type Sockets = map[transport.Socket]bool

// isAmong reports whether the connection is in a set, or the set is nil.
func (c *conn) isAmong(s Sockets) bool { return s == nil || s[transport.SocketOf(c.nc)] }

// Sockets returns the pool's connections, including the idle ones.
func (p *Pool) Sockets() (all []transport.Socket) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for c := range p.live {
		all = append(all, transport.SocketOf(c.nc))
	}
	return all
}

// CutSilent handles a destination that hangs with its connections still open. It closes idle connections, aborts dials, and aborts the
// exchanges that o selects. Those exchanges fail with ErrCut, or with a NotSentError if nothing was sent. The pool stays usable.
func (p *Pool) CutSilent(o Outage) {
	p.mu.Lock()
	idle := p.idle
	p.idle = nil
	p.stopSweepLocked()
	p.retireTrunk()
	p.dialQueue.refuse(context.Canceled)
	p.endDials()
	if !p.closed { // later dials need a context that is not canceled
		p.dials, p.endDials = context.WithCancel(context.Background())
	}
	busy := p.busyLocked()
	p.mu.Unlock()
	for _, c := range busy {
		if !c.isAmong(o.Only) {
			continue
		}

		overdue := time.Duration(c.hold.Load()) <= o.For
		detour := o.Detour && c.heardBefore.Load() == p.silence.heard.Load()
		if (overdue || detour) && c.endWait(cut) || overdue && o.Begun {
			c.abort()
		}
	}
	p.discard(idle)
}

// CutMovable aborts the exchanges with Request.Movable that have received no response bytes. They fail as with CutSilent.
func (p *Pool) CutMovable() {
	p.mu.Lock()
	busy := p.busyLocked()
	p.mu.Unlock()
	for _, c := range busy {
		if c.response.CompareAndSwap(awaitedMovable, cut) {
			c.abort()
		}
	}
}

// Busy reports whether any exchange is in progress.
func (p *Pool) Busy() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.silence.waiting.Load() > 0 || len(p.busyLocked()) > 0
}

// Slow counts the event streams, and the exchanges that a call at least a second ago has already found in progress. Exchanges do not
// record when they begin, because that would cost every request a reading of the clock.
func (p *Pool) Slow() (n int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := p.cfg.Now()
	for _, c := range p.busyLocked() {
		if exchange := c.exchange.Load(); c.seen != exchange {
			c.seen, c.seenAt = exchange, now
		}
		if now.Sub(c.seenAt) >= time.Second || c.stream.Load() {
			n++
		}
	}
	return n
}

// busyLocked returns the connections that have an exchange in progress.
func (p *Pool) busyLocked() (busy []*conn) {
	for c := range p.live {
		if c.busy.Load() {
			busy = append(busy, c)
		}
	}
	return busy
}

// setHold records Request.Hold and Request.Safe for the next exchange.
func (c *conn) setHold(hold time.Duration, safe bool) {
	heard := int64(-1)
	if safe {
		heard = c.pool.silence.heard.Load()
	}
	c.hold.Store(int64(hold))
	c.heardBefore.Store(heard)
}

// CheckSilent enables TCP keep-alive probes, once a second, on connections that have been waiting for a response since the previous
// call. This detects half-open connections, which a firewall or a lost packet can cause: after an acknowledged request, the sender
// would otherwise wait for the kernel's normal timeout. The peer responds to a probe with a reset (RFC 9293 3.10.7.1), and the
// exchange fails. The probes are not meant to detect a peer that is completely silent. Trunks are checked with their own pings.
func (p *Pool) CheckSilent() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.checkTrunks()
	for c := range p.live {
		if c.checked || !c.busy.Load() || c.answered() {
			continue
		}
		// The exchange may have only just begun, so remember it, and enable probes if the next call finds it still waiting.
		if n := c.exchange.Load(); c.waited != n {
			c.waited = n
			continue
		}
		c.checked = true
		checkOften(c.nc)
	}
}

// heardConn records every successful read as a sign of life, for Config.AnyByte.
type heardConn struct {
	net.Conn
	pool *Pool
}

// Read implements net.Conn.
func (h *heardConn) Read(b []byte) (int, error) {
	n, err := h.Conn.Read(b)
	if n > 0 {
		h.pool.silence.heard.Store(h.pool.cfg.Now().UnixNano())
	}
	return n, err
}

// NetConn returns the wrapped connection, like tls.Conn.NetConn.
func (h *heardConn) NetConn() net.Conn { return h.Conn }

// CloseWrite half-closes the wrapped connection if it supports that.
func (h *heardConn) CloseWrite() error {
	if c, ok := h.Conn.(interface{ CloseWrite() error }); ok {
		return c.CloseWrite()
	}
	return errors.ErrUnsupported
}

const (
	endGrace     = 10 * time.Second // how long an open-ended response may continue after Pool.End has first selected it
	downloadRate = 8 << 10          // bytes a second; an open-ended response with a higher average is a download
)

// End aborts the exchanges in progress for which pick returns true. They fail with ErrEnded, or their responses are truncated. pick
// receives the exchange's session and whether its response is a stream (see EventStream). It is called with a lock held.
//
// An open-ended response (see OpenEnded) also counts as a stream, but it may be about to finish. It is aborted only once endGrace
// has passed since it was first picked and it is slower than downloadRate, so call End repeatedly.
//
// End returns the session of each exchange that this call has aborted.
func (p *Pool) End(pick func(session uint64, stream bool) bool) (ended []uint64) {
	return p.EndAmong(nil, pick)
}

// EndAmong is like End, but spares the exchanges on other connections than those in only, unless that is nil.
func (p *Pool) EndAmong(only Sockets, pick func(session uint64, stream bool) bool) (ended []uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for c := range p.live {
		if !c.isAmong(only) {
			continue
		}

		s, stream := c.session.Load(), c.stream.Load()
		if (s != 0 || stream) && pick(s, stream) || c.downloadUntil.Load() != 0 && pick(s, true) && c.graceIsOver(p.cfg.Now()) {
			if !c.ended.Swap(true) {
				ended = append(ended, s)
			}
			c.abort()
		}
	}
	return ended
}

// abort closes the socket of a busy connection. It bypasses TLS, whose shutdown blocks for five seconds if the send buffer is full.
func (c *conn) abort() {
	if tc := tcpBelow(c.nc); tc != nil {
		_ = tc.Close()
	} else {
		_ = c.nc.Close()
	}
}

// graceIsOver starts the grace period of an open-ended response, and reports whether it has passed. The pool's lock is held.
func (c *conn) graceIsOver(now time.Time) bool {
	if c.endBy.IsZero() {
		c.endBy = now.Add(endGrace)
	}
	return !now.Before(c.endBy) && now.UnixNano() >= c.downloadUntil.Load()
}

// markOpenEnded notes that the response which begins now may never end.
func (c *conn) markOpenEnded() { c.downloadUntil.Store(c.pool.cfg.Now().UnixNano()) }

// received records n bytes of an open-ended response. The response then counts as a download for another n/downloadRate seconds.
func (c *conn) received(n int) {
	if c.downloadUntil.Load() != 0 {
		c.downloadUntil.Add(int64(n) * int64(time.Second/downloadRate))
	}
}

// unused clears the per-exchange state that Pool.End reads. The caller holds the pool's lock.
func (c *conn) unused() {
	c.session.Store(0)
	c.stream.Store(false)
	c.downloadUntil.Store(0)
	c.endBy = time.Time{}
}

// OpenEnded reports whether a response without a length may never end, like a log that is followed or a gRPC subscription.
// Downloads are assumed to end, and so are responses to methods other than GET, such as those of language models.
func OpenEnded(method, contentType []byte, hasDisposition bool) bool {
	return string(method) == http.MethodGet && !hasDisposition || bytes.HasPrefix(contentType, []byte("application/grpc"))
}

// EventStream reports whether a response is an endless stream that browsers reopen automatically: server-sent events, or a
// continuously replaced image. Only GET qualifies, because a stream in response to a POST, such as a language model's output, ends
// on its own.
func EventStream(method, contentType []byte) bool {
	if string(method) != http.MethodGet {
		return false
	}
	for i, c := range contentType {
		if c == ';' || c == ' ' {
			contentType = contentType[:i]
			break
		}
	}
	return bytes.EqualFold(contentType, []byte("text/event-stream")) || bytes.EqualFold(contentType, []byte("multipart/x-mixed-replace"))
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

// checkOften enables frequent keep-alive probes to detect a half-open connection. Many may go unanswered, because their purpose is
// not to detect a dead host.
func checkOften(nc net.Conn) {
	if tc := tcpBelow(nc); tc != nil {
		_ = tc.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: time.Second, Interval: time.Second, Count: 60})
	}
}
