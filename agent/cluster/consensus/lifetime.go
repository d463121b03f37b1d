package consensus

import (
	"context"
	"sync"
	"time"
)

// lifetime lets the parts start goroutines that Store.Close waits for. Closing has two stages: ctx ends while Raft still runs, so that
// calls can finish, and stop is closed once Raft has shut down.
type lifetime struct {
	ctx        context.Context // canceled when Close is called
	end        context.CancelFunc
	stop       chan struct{}
	loops      sync.WaitGroup // goroutines that may run until stop is closed
	background callCount      // short work, which gets a moment to finish before Raft shuts down
	closed     sync.Once
}

func (l *lifetime) begin() {
	l.ctx, l.end = context.WithCancel(context.Background())
	l.stop = make(chan struct{})
}

// spawn runs a short function in a goroutine that Close waits for, up to two election timeouts. It returns false if the store is
// closing.
func (l *lifetime) spawn(work func()) bool {
	if !l.background.beginCall() {
		return false
	}

	go func() {
		defer l.background.endCall()
		work()
	}()
	return true
}

// whileOpen returns a context that ends after d or when the store closes.
func (l *lifetime) whileOpen(d time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeout(l.ctx, d)
}

// callCount counts calls in progress.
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

func (c *callCount) count() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.n
}

// drain rejects new calls, and waits for those in progress. It returns false if some remain after the limit.
func (c *callCount) drain(limit time.Duration) bool {
	c.mu.Lock()
	c.closed = true
	c.mu.Unlock()

	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	return c.awaitIdle(ctx)
}

// awaitIdle waits until no call is in progress. It returns false if ctx ends first.
func (c *callCount) awaitIdle(ctx context.Context) bool {
	for c.count() > 0 {
		if !pause(ctx, time.Millisecond) {
			return false
		}
	}
	return true
}
