package upstream

import (
	"context"
	"fmt"
	"slices"
	"time"
)

// dialQueue limits concurrent dials. In a burst of requests, such as after the loss of a node, each request would otherwise open
// its own connection. A thousand handshakes take longer than the requests themselves, and a connection opened for one request is
// soon free for the next.
type dialQueue struct {
	dialing  int
	waiting  []*waiter // in order of arrival
	advanced time.Time // when a connection was last opened or handed to a waiter
}

// trunkRetry is how often a queued small request tries the trunk, which may have been opening, full or busy when it arrived.
const trunkRetry = 20 * time.Millisecond

// waiter waits for a free connection, permission to dial, or an error.
type waiter struct {
	c    *conn
	err  error
	done chan struct{} // closed when the wait is over; if c and err are nil, the waiter may dial
}

// acquireDial waits for a free connection or stream and returns it, or returns nil, nil once the caller may dial. In that case the
// caller must call releaseDial after dialing.
func (p *Pool) acquireDial(ctx context.Context, r *Request) (*conn, error) {
	p.mu.Lock()
	if p.cfg.MaxDials == nil || p.dialQueue.dialing < p.cfg.MaxDials() {
		p.dialQueue.dialing++
		p.mu.Unlock()
		return nil, nil //nolint:nilnil // see above
	}
	w := &waiter{done: make(chan struct{})}
	p.dialQueue.waiting = append(p.dialQueue.waiting, w)
	p.mu.Unlock()
	var retry <-chan time.Time
	if p.mayShare(r) {
		retry = time.Tick(trunkRetry)
	}
	for stalled := time.After(p.cfg.DialTimeout); ; {
		select {
		case <-w.done:
			return w.c, w.err
		case <-retry:
			if c := p.takeStream(); c != nil {
				p.abandonWait(w)
				p.cfg.Metrics.countReused()
				return c, nil
			}
		case <-ctx.Done():
			p.abandonWait(w)
			return nil, context.Cause(ctx)
		case <-stalled:
			// A long wait alone does not show that the destination is down. Time out only if the queue has not advanced for
			// DialTimeout.
			p.mu.Lock()
			left := p.cfg.DialTimeout - time.Since(p.dialQueue.advanced)
			p.mu.Unlock()
			if left <= 0 {
				p.abandonWait(w)
				return nil, fmt.Errorf("%w: %w", &TimeoutError{Phase: PhaseDial}, context.DeadlineExceeded)
			}
			stalled = time.After(left)
		}
	}
}

// abandonWait removes w from the queue. If w has just received a connection or permission to dial, that is passed on.
func (p *Pool) abandonWait(w *waiter) {
	p.mu.Lock()
	i := slices.Index(p.dialQueue.waiting, w)
	if i >= 0 {
		p.dialQueue.waiting = slices.Delete(p.dialQueue.waiting, i, i+1)
	}
	p.mu.Unlock()
	switch {
	case i >= 0 || w.err != nil:
	case w.c != nil:
		p.release(w.c)
	default:
		p.releaseDial(nil)
	}
}

// releaseDial ends a dial with the result err and lets the next waiter start one. If the connection was refused, all waiters fail
// instead, because their own dials would be refused too.
func (p *Pool) releaseDial(err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.dialQueue.dialing--
	if Refused(err) {
		p.dialQueue.refuse(err)
	}
	if w := p.dialQueue.next(); w != nil {
		p.dialQueue.dialing++
		close(w.done)
	}
}

// next removes and returns the first waiter, or nil. The caller holds the pool's lock.
func (t *dialQueue) next() *waiter {
	if len(t.waiting) == 0 {
		return nil
	}
	w := t.waiting[0]
	t.waiting = slices.Delete(t.waiting, 0, 1)
	return w
}

// give hands a free connection to the first waiter and reports whether there was one. The caller holds the pool's lock.
func (t *dialQueue) give(c *conn) bool {
	w := t.next()
	if w == nil {
		return false
	}
	c.dropReader()
	c.reused = true
	w.c, t.advanced = c, time.Now()
	close(w.done)
	return true
}

// refuse fails all waiters with err. The caller holds the pool's lock.
func (t *dialQueue) refuse(err error) {
	for w := t.next(); w != nil; w = t.next() {
		w.err = err
		close(w.done)
	}
}
