package consensus

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// callCount counts what was asked of Raft and is not answered yet. Raft's futures cannot
// be given up, so each is waited for by a goroutine of its own, and whoever asked may
// leave before. The goroutine ends with the future: when the entry is applied, when
// leadership is lost, or when Raft shuts down.
type callCount struct {
	mu     sync.Mutex
	n      int
	closed bool
}

// beginCall counts one more call, unless the store closes.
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

// abandonedError means that the caller left while Raft was still at work.
type abandonedError struct{ err error }

func (e *abandonedError) Error() string { return "not waited for: " + e.err.Error() }
func (e *abandonedError) Unwrap() error { return e.err }

// await asks Raft and waits for the answer, or until ctx ends: a *abandonedError then.
// It counts as one call until the future ends. The caller has called beginCall.
func (s *Store) await(ctx context.Context, ask func() raft.Future) error {
	answer := make(chan error, 1)
	go func() {
		defer s.raftCalls.endCall()
		s.trans.repeats.beginEntry()
		defer s.trans.repeats.endEntry()
		answer <- ask().Error()
	}()
	select {
	case err := <-answer:
		return err
	case <-ctx.Done():
		return &abandonedError{ctx.Err()}
	}
}

// drainCalls lets no more calls begin, and waits for those that are under way while
// Raft can still answer them: a leader without a majority gives up, and answers,
// within an election timeout.
func (s *Store) drainCalls(c *callCount) {
	c.close()
	ctx, cancel := context.WithTimeout(context.Background(), 2*s.cfg.Election)
	defer cancel()
	for c.count() > 0 {
		if !pause(ctx, time.Millisecond) {
			s.log.Debug().Msg("closing with calls under way")
			return
		}
	}
}

// spawn runs a short piece of work that Close waits for; false when the store closes.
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

// broadcast wakes everybody who waits for a change. Listen first, then check, then wait.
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

// waitFor waits until changed is closed, or d is over, or ctx ends. It reports whether
// ctx still lives.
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

// pause waits, or less if ctx ends. It reports whether ctx still lives.
func pause(ctx context.Context, d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return true
	case <-ctx.Done():
		return false
	}
}

// whileOpen is a context that ends with the store, or after d.
func (s *Store) whileOpen(d time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeout(s.life, d)
}
