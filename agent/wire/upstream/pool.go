package upstream

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/transport/rawio"
)

// Config says how a Pool reaches its destination. Only Dial is needed.
type Config struct {
	// Dial opens a connection to the one destination. It may be called concurrently.
	Dial        func(ctx context.Context) (net.Conn, error)
	DialTimeout time.Duration // 0 means 5 s
	MaxDials    func() int    // the current limit on concurrent dials, beyond which requests queue; nil for no limit
	MaxIdle     int           // limit on idle connections; 0 means 4,096
	IdleTimeout time.Duration // how long an idle connection is kept; 0 means 60 s
	HeadTimeout time.Duration // from the last request byte accepted to the response headers; 0 means 300 s
	BodyIdle    time.Duration // how long the source of a request body may stall; 0 means 30 s
	Buffers     *Buffers      // may be shared between pools; optional
	Metrics     *Metrics      // may be shared between pools; optional
	Now         func() time.Time
	// KeepsIdle declares that the destination keeps idle connections open for longer than IdleTimeout. Otherwise the pool learns
	// the destination's idle timeout by observation.
	KeepsIdle bool
	// AnyByte makes every byte received on any connection, including tunnels, count as a sign of life. Otherwise only response
	// headers count. It suits a destination that does many independent jobs, one of which may be slow while the others are not.
	AnyByte bool
	// DialTrunk, if set, opens a connection for package trunk, which small requests share. It requires AnyByte and periodic calls of
	// CheckSilent.
	DialTrunk func(ctx context.Context) (net.Conn, error)
	// Crowd is the number of waiting or dialing requests, including the new one, at which the trunk is used. 0 means 5. With
	// fewer, a trunk would add two goroutine handoffs and save nothing.
	Crowd int
}

func (c Config) withDefaults() Config {
	orDuration := func(d *time.Duration, def time.Duration) {
		if *d == 0 {
			*d = def
		}
	}
	orDuration(&c.DialTimeout, 5*time.Second)
	orDuration(&c.IdleTimeout, time.Minute)
	orDuration(&c.HeadTimeout, fsm.DoorHeadTimeout.Default())
	orDuration(&c.BodyIdle, fsm.DoorBodyIdleTimeout.Default())
	if c.MaxIdle == 0 {
		c.MaxIdle = 4096
	}
	if c.Crowd == 0 {
		c.Crowd = 5
	}
	if c.Buffers == nil {
		c.Buffers = new(Buffers)
	}
	if c.Now == nil {
		c.Now = time.Now
	}
	return c
}

// Pool holds the connections to one destination. It reuses the most recent idle connection first, so that surplus ones expire. A
// connection that becomes a tunnel leaves the pool. It is safe for concurrent use.
type Pool struct {
	cfg Config

	silence      silence
	survivedIdle atomic.Int64 // longest idle time that a connection has survived: see learnIdleTimeout

	mu        sync.Mutex
	idle      []*conn // oldest first
	live      map[*conn]struct{}
	sweep     *time.Timer // closes expired idle connections; nil if there are no idle ones
	closed    bool
	dialQueue dialQueue
	shared    shared
	// Calling endDials cancels dials, which aborts all dials in progress.
	dials    context.Context
	endDials context.CancelFunc

	watchers, trunks sync.WaitGroup
}

// NewPool returns a pool without connections.
func NewPool(cfg Config) *Pool {
	p := &Pool{cfg: cfg.withDefaults(), live: make(map[*conn]struct{})}
	p.dials, p.endDials = context.WithCancel(context.Background())
	return p
}

// Idle returns the number of idle connections, excluding pinned ones.
func (p *Pool) Idle() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.idle)
}

// UsedWithin reports whether the pool has an idle connection that was used less than d ago.
func (p *Pool) UsedWithin(d time.Duration) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	n := len(p.idle)
	return n > 0 && p.cfg.Now().Sub(p.idle[n-1].idleSince) < d
}

// CloseIdle closes the idle connections, except pinned ones.
func (p *Pool) CloseIdle() {
	p.mu.Lock()
	idle := p.idle
	p.idle = nil
	p.stopSweepLocked()
	p.mu.Unlock()
	p.discard(idle)
}

// Close closes the idle connections. Exchanges in progress continue, and their connections are closed afterwards. New requests fail
// with ErrPoolClosed.
func (p *Pool) Close() error {
	p.mu.Lock()
	p.closed = true
	p.dialQueue.refuse(ErrPoolClosed)
	idle := p.idle
	p.idle = nil
	p.stopSweepLocked()
	p.retireTrunk()
	p.mu.Unlock()
	p.discard(idle)
	p.watchers.Wait()
	return nil
}

// CloseAll is like Close, but also aborts dials and closes busy and pinned connections. The affected exchanges fail, and their
// callers must still finish them.
func (p *Pool) CloseAll() error {
	p.mu.Lock()
	p.closed = true
	p.endDials()
	p.dialQueue.refuse(ErrPoolClosed)
	live := make([]*conn, 0, len(p.live))
	for c := range p.live {
		live = append(live, c)
	}
	for _, t := range p.shared.running {
		t.Close()
	}
	p.mu.Unlock()
	for _, c := range live {
		c.nc.Close()
	}
	defer p.trunks.Wait()
	return p.Close()
}

// acquire returns a connection for one exchange: the pinned one, the most recent healthy idle one, a trunk stream, a new one, or
// one that becomes free while waiting to dial. If fresh is set, it skips idle connections and the trunk.
func (p *Pool) acquire(ctx context.Context, r *Request, pin *Pin, fresh bool) (*conn, error) {
	if pin != nil {
		if c, err := pin.take(); c != nil || err != nil {
			return c, err
		}
		r.beforeDial()
		c, err := p.dial(ctx)
		pin.settle(c, err)
		return c, err
	}
	if !fresh {
		if c := p.reuse(r); c != nil {
			return c, nil
		}
	}
	r.beforeDial()
	if r.Probe {
		return p.dial(ctx)
	}
	c, err := p.acquireDial(ctx, r)
	if c != nil || err != nil {
		return c, err
	}
	c, err = p.dial(ctx)
	p.releaseDial(err)
	return c, err
}

// reuse returns an idle connection or a trunk stream, or nil if r needs a new connection.
func (p *Pool) reuse(r *Request) *conn {
	c := p.takeIdle(r.idempotent() && !r.hasBody(), false)
	if c == nil && p.overflows(r) {
		c = p.takeStream()
	}
	if c != nil {
		p.cfg.Metrics.countReused()
	}
	return c
}

// takeIdle returns the most recent healthy idle connection. It returns nil if there is none or it has been idle too long for this
// request. Even a connection that has only just become idle is checked, because that is when stray bytes after a response arrive,
// and they would be sent to the next user. If borrow is set, that check may be left to BorrowedConn.Send.
func (p *Pool) takeIdle(repeatable, borrow bool) *conn {
	for {
		p.mu.Lock()
		n := len(p.idle)
		if n == 0 || p.closed {
			p.mu.Unlock()
			return nil
		}
		c := p.idle[n-1]
		idle := p.cfg.Now().Sub(c.idleSince)
		// The engine may be about to close this connection, so leave it in the pool for a request that can be retried.
		if !repeatable && idle >= p.maxIdleTime(c, false) {
			p.mu.Unlock()
			return nil
		}
		p.idle[n-1] = nil
		p.idle = p.idle[:n-1]
		p.mu.Unlock()
		p.cfg.Metrics.addIdle(-1)
		// An older connection is checked here in any case, because the result tells how long the engine keeps idle connections.
		alive := borrow && c.borrowed.asks && idle < safeIdleTime || c.leaveIdle()
		p.learnIdleTimeout(idle, alive)
		if alive && idle < p.maxIdleTime(c, repeatable) {
			c.reused = true
			return c
		}
		p.cfg.Metrics.countStale()
		c.close()
	}
}

func (p *Pool) dial(ctx context.Context) (*conn, error) {
	if p.isClosed() {
		return nil, ErrPoolClosed
	}
	dialCtx, cancel := context.WithTimeout(ctx, p.cfg.DialTimeout)
	defer cancel()
	p.mu.Lock()
	wanted := p.dials
	p.mu.Unlock()
	defer context.AfterFunc(wanted, cancel)()
	nc, err := p.cfg.Dial(dialCtx)
	p.cfg.Metrics.countDial(err)
	if err != nil {
		var ne net.Error
		if ctx.Err() == nil && (errors.As(err, &ne) && ne.Timeout() || dialCtx.Err() != nil) { // a cancellation by the caller is no timeout
			err = fmt.Errorf("%w: %w", &TimeoutError{Phase: PhaseDial}, err)
		}
		return nil, fmt.Errorf("dial: %w", err)
	}
	c := &conn{nc: nc, pool: p, peek: newPeeker(nc)}
	if own, ok := nc.(Quiet); ok {
		c.peek = own
	}
	if p.cfg.AnyByte {
		c.nc = &heardConn{nc, p}
		if tc := tcpBelow(nc); tc != nil {
			// Polling the socket below TLS is safe here: after a response, another agent sends nothing until it closes the
			// connection.
			c.peek = newPeeker(tc)
		}
	}
	c.raw = rawio.NewConn(c.nc)

	p.mu.Lock()
	closed := p.closed // The pool may have been closed during the dial.
	if !closed {
		p.live[c], p.dialQueue.advanced = struct{}{}, time.Now()
	}
	p.mu.Unlock()
	if closed {
		nc.Close()
		return nil, ErrPoolClosed
	}
	return c, nil
}

// release takes a connection back after a complete exchange.
func (p *Pool) release(c *conn) {
	if c.pin != nil {
		c.pin.give(c)
		return
	}
	p.mu.Lock()
	c.unused()
	if c.shared != nil {
		p.releaseStream(c)
		p.mu.Unlock()
		return
	}
	if p.closed || len(p.idle) >= p.cfg.MaxIdle || c.ended.Load() {
		p.mu.Unlock()
		c.close()
		return
	}
	if p.dialQueue.give(c) { // a request is waiting to dial, and can use this connection instead
		p.mu.Unlock()
		return
	}
	c.busy.Store(false)
	c.idleSince = p.cfg.Now()
	c.dropReader()
	if c.peek == nil {
		c.becomeIdle(p.watchers.Go, p.dropIdle)
	}
	p.idle = append(p.idle, c)
	if p.sweep == nil {
		p.sweep = time.AfterFunc(p.cfg.IdleTimeout, p.sweepIdle)
	}
	p.mu.Unlock()
	p.cfg.Metrics.addIdle(1)
}

// dropIdle closes an idle connection whose watch has found it dead. If a request has just taken the connection, leaveIdle detects
// the problem instead.
func (p *Pool) dropIdle(c *conn) {
	p.mu.Lock()
	for i, other := range p.idle {
		// If the pool is closed, the connection was closed on this side, which says nothing about the destination's idle timeout.
		if other == c && !p.closed {
			p.idle = append(p.idle[:i], p.idle[i+1:]...)
			p.mu.Unlock()
			p.learnIdleTimeout(p.cfg.Now().Sub(c.idleSince), false)
			p.cfg.Metrics.countStale()
			p.discard([]*conn{c})
			return
		}
	}
	p.mu.Unlock()
}

// sweepIdle closes the idle connections that have expired, and schedules itself for the next one.
func (p *Pool) sweepIdle() {
	p.mu.Lock()
	now := p.cfg.Now()
	n := 0
	for n < len(p.idle) && now.Sub(p.idle[n].idleSince) >= p.cfg.IdleTimeout {
		n++
	}
	old := append([]*conn(nil), p.idle[:n]...)
	p.idle = append(p.idle[:0], p.idle[n:]...)
	if len(p.idle) == 0 || p.closed {
		p.stopSweepLocked()
	} else {
		p.sweep.Reset(max(p.cfg.IdleTimeout-now.Sub(p.idle[0].idleSince), time.Millisecond))
	}
	p.mu.Unlock()
	p.discard(old)
}

func (p *Pool) stopSweepLocked() {
	if p.sweep != nil {
		p.sweep.Stop()
		p.sweep = nil
	}
}

func (p *Pool) discard(idle []*conn) {
	for _, c := range idle {
		p.cfg.Metrics.addIdle(-1)
		c.close()
	}
}

func (p *Pool) isClosed() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.closed
}

func (p *Pool) forget(c *conn) {
	p.mu.Lock()
	delete(p.live, c)
	p.mu.Unlock()
}

// Pools holds one Pool per destination, created on first use. It is safe for concurrent use.
type Pools[K comparable] struct {
	config func(K) Config

	mu     sync.Mutex
	pools  map[K]*Pool
	closed bool
}

// NewPools returns an empty set of pools. config supplies the Config for each new one.
func NewPools[K comparable](config func(K) Config) *Pools[K] {
	return &Pools[K]{config: config, pools: map[K]*Pool{}}
}

// To returns the pool for a destination. After CloseAll, the returned pool is closed.
func (p *Pools[K]) To(key K) *Pool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if pool, ok := p.pools[key]; ok {
		return pool
	}
	pool := NewPool(p.config(key))
	p.pools[key] = pool
	if p.closed {
		_ = pool.CloseAll() // It never fails.
	}
	return pool
}

// All returns a snapshot of the existing pools.
func (p *Pools[K]) All() map[K]*Pool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return maps.Clone(p.pools)
}

// Drop removes the pools for which gone returns true, and closes all of their connections.
func (p *Pools[K]) Drop(gone func(K) bool) {
	p.mu.Lock()
	var cut []*Pool
	for key, pool := range p.pools {
		if gone(key) {
			cut = append(cut, pool)
			delete(p.pools, key)
		}
	}
	p.mu.Unlock()
	for _, pool := range cut {
		_ = pool.CloseAll() // It never fails.
	}
}

// CloseAll permanently closes all pools and their connections.
func (p *Pools[K]) CloseAll() {
	p.mu.Lock()
	p.closed = true
	p.mu.Unlock()
	p.Drop(func(K) bool { return true })
}
