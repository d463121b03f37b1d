package consensus

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// callCount counts calls in progress. Raft's futures cannot be canceled, so each is awaited by its own goroutine, which lets the
// caller return early. That goroutine ends when the entry is applied, leadership is lost or Raft shuts down.
type callCount struct {
	mu     sync.Mutex
	n      int
	closed bool
}

// beginCall registers a call. It returns false if the store is closing.
func (c *callCount) beginCall() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return false
	}
	c.n++
	return true
}

func (c *callCount) endCall() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.n--
}

func (c *callCount) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
}

func (c *callCount) count() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.n
}

// abandonedError means that the caller stopped waiting while Raft was still processing the call.
type abandonedError struct{ err error }

func (e *abandonedError) Error() string { return "stopped waiting: " + e.err.Error() }
func (e *abandonedError) Unwrap() error { return e.err }

// await makes a call to Raft and waits for its future. If ctx ends first, it returns an *abandonedError. The caller must have
// called beginCall; await ends that call when the future resolves.
func (s *Store) await(ctx context.Context, call func() raft.Future) error {
	answer := make(chan error, 1)
	go func() {
		defer s.raftCalls.endCall()
		s.trans.repeats.beginEntry()
		defer s.trans.repeats.endEntry()
		answer <- call().Error()
	}()
	select {
	case err := <-answer:
		return err
	case <-ctx.Done():
		return &abandonedError{ctx.Err()}
	}
}

// drainCalls rejects new calls and waits, for a limited time, for those in progress. Raft's Shutdown fails those that remain
// because there is no quorum.
func (s *Store) drainCalls(c *callCount) {
	c.close()
	ctx, cancel := context.WithTimeout(context.Background(), 2*s.cfg.Election)
	defer cancel()
	for c.count() > 0 {
		if !pause(ctx, time.Millisecond) {
			s.log.Debug().Msg("closing with calls in progress")
			return
		}
	}
}

// spawn runs a short function in a goroutine that Close waits for. It returns false if the store is closing.
func (s *Store) spawn(work func()) bool {
	if !s.background.beginCall() {
		return false
	}
	go func() {
		defer s.background.endCall()
		work()
	}()
	return true
}

// broadcast wakes all goroutines that wait for a change. To avoid missing one, call listen, then check the condition, then wait.
type broadcast struct {
	mu sync.Mutex
	ch chan struct{}
}

func (b *broadcast) listen() <-chan struct{} {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.ch == nil {
		b.ch = make(chan struct{})
	}
	return b.ch
}

func (b *broadcast) wake() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.ch != nil {
		close(b.ch)
		b.ch = nil
	}
}

// signal sends to a channel of capacity 1, unless a signal is pending.
func signal(ch chan<- struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}

// waitFor blocks until changed is closed, d has elapsed or ctx ends. It returns false if ctx has ended.
func waitFor(ctx context.Context, changed <-chan struct{}, d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-changed:
		return ctx.Err() == nil
	case <-t.C:
		return true
	case <-ctx.Done():
		return false
	}
}

// pause sleeps for d. It returns false if ctx ends first.
func pause(ctx context.Context, d time.Duration) bool { return waitFor(ctx, nil, d) }

// whileOpen returns a context that ends after d or when the store closes.
func (s *Store) whileOpen(d time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeout(s.life, d)
}
