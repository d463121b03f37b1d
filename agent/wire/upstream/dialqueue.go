package upstream

import (
	"context"
	"fmt"
	"slices"
)

// dialQueue bounds how many connections are being opened. When many users come at once, as after
// the loss of a node, each would otherwise open one, and a thousand handshakes take longer than the
// requests that they are for: a connection opened for one request is soon free for the next.
type dialQueue struct {
	dialing int
	waiting []*waiter // first come, first served
}

// waiter waits for a connection, for leave to open one, or for an error.
type waiter struct {
	c    *conn
	err  error
	done chan struct{} // closed when one of the three is there: none set is leave
}

// acquireDial waits until a connection has come free, which it returns, or until the caller may
// open one. Then it returns nil without an error, and the caller has to call releaseDial after
// dialling.
func (p *Pool) acquireDial(ctx context.Context) (*conn, error) {
	p.mu.Lock()
	if p.cfg.MaxDials <= 0 || p.dialQueue.dialing < p.cfg.MaxDials {
		p.dialQueue.dialing++
		p.mu.Unlock()
		return nil, nil //nolint:nilnil // see above
	}
	w := &waiter{done: make(chan struct{})}
	p.dialQueue.waiting = append(p.dialQueue.waiting, w)
	p.mu.Unlock()
	bounded, cancel := context.WithTimeout(ctx, p.cfg.DialTimeout)
	defer cancel()
	select {
	case <-w.done:
		return w.c, w.err
	case <-bounded.Done():
	}
	p.abandonWait(w)
	if ctx.Err() == nil {
		return nil, fmt.Errorf("%w: %w", &TimeoutError{Phase: PhaseDial}, bounded.Err())
	}
	return nil, context.Cause(ctx)
}

// abandonWait is for a caller that waits no longer. What it was given meanwhile goes to others.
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
		p.releaseDial()
	}
}

// releaseDial lets the next one open a connection.
func (p *Pool) releaseDial() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.dialQueue.dialing--
	if w := p.dialQueue.next(); w != nil {
		p.dialQueue.dialing++
		close(w.done)
	}
}

// next is the one that has waited longest; nil when nobody waits. The pool's lock is held.
func (t *dialQueue) next() *waiter {
	if len(t.waiting) == 0 {
		return nil
	}
	w := t.waiting[0]
	t.waiting = slices.Delete(t.waiting, 0, 1)
	return w
}

// give hands a connection that has just come free to one who waits. The pool's lock is
// held.
func (t *dialQueue) give(c *conn) bool {
	w := t.next()
	if w == nil {
		return false
	}
	c.dropReader()
	c.reused = true
	w.c = c
	close(w.done)
	return true
}

// refuse fails all who wait. The pool's lock is held.
func (t *dialQueue) refuse(err error) {
	for w := t.next(); w != nil; w = t.next() {
		w.err = err
		close(w.done)
	}
}
