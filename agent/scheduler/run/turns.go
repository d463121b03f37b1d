package run

import (
	"context"
	"sync"
)

// turns serializes the reloads of each document on each engine. It keeps nothing for a document that is not being reloaded. The zero
// value is ready to use and safe for concurrent use.
type turns struct {
	mu     sync.Mutex
	queues map[[2]string]*queue
}

type queue struct {
	turn  chan struct{} // a one-slot semaphore
	users int           // the holder and those who wait; guarded by turns.mu
}

// take waits for the caller's turn, and returns the function that ends it.
func (t *turns) take(ctx context.Context, engine, document string) (end func(), err error) {
	key := [2]string{engine, document}
	t.mu.Lock()
	if t.queues == nil {
		t.queues = map[[2]string]*queue{}
	}
	q := t.queues[key]
	if q == nil {
		q = &queue{turn: make(chan struct{}, 1)}
		t.queues[key] = q
	}
	q.users++
	t.mu.Unlock()
	leave := func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		if q.users--; q.users == 0 {
			delete(t.queues, key)
		}
	}
	select {
	case q.turn <- struct{}{}:
		return func() { <-q.turn; leave() }, nil
	case <-ctx.Done():
		leave()
		return nil, context.Cause(ctx)
	}
}
