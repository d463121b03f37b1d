package door

import (
	"context"
	"sync"
)

// activeRequests counts the requests in progress, including tunnels, so that a shutdown can wait for them. The HTTP server does not
// wait for hijacked connections.
type activeRequests struct {
	mu    sync.Mutex
	n     int
	empty chan struct{} // closed when n drops to 0; nil if no caller is waiting
}

func (g *activeRequests) enter() {
	g.mu.Lock()
	g.n++
	g.mu.Unlock()
}

func (g *activeRequests) leave() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.n--; g.n == 0 && g.empty != nil {
		close(g.empty)
		g.empty = nil
	}
}

func (g *activeRequests) count() int {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.n
}

// wait blocks until no request is in progress or ctx is done.
func (g *activeRequests) wait(ctx context.Context) error {
	g.mu.Lock()
	if g.n == 0 {
		g.mu.Unlock()
		return nil
	}
	if g.empty == nil {
		g.empty = make(chan struct{})
	}
	empty := g.empty
	g.mu.Unlock()
	select {
	case <-empty:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
