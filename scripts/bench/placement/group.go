//go:build linux

package placement

import (
	"context"
	"fmt"
	"sync"
)

// group runs functions at the same time, and cancels them all when one fails.
type group struct {
	ctx  context.Context
	fail context.CancelCauseFunc
	wg   sync.WaitGroup
}

// newGroup returns a group whose wait the caller must call.
func newGroup(ctx context.Context) *group {
	g := &group{}
	g.ctx, g.fail = context.WithCancelCause(ctx)
	return g
}

// start runs f in a goroutine. The name precedes its error.
func (g *group) start(name string, f func(context.Context) error) {
	g.wg.Go(func() {
		if err := f(g.ctx); err != nil {
			g.fail(fmt.Errorf("%s: %w", name, err))
		}
	})
}

// wait waits for all functions, and returns the first error.
func (g *group) wait() error {
	defer g.fail(nil)
	g.wg.Wait()
	return context.Cause(g.ctx)
}
