package agent

import (
	"context"
	"errors"
	"fmt"
	"sync"
)

// group owns a set of goroutines. The first one to fail cancels all the others, and stop waits for them all.
type group struct {
	ctx    context.Context
	cancel context.CancelCauseFunc
	wg     sync.WaitGroup
}

func newGroup(ctx context.Context) *group {
	g := &group{}
	g.ctx, g.cancel = context.WithCancelCause(ctx)
	return g
}

// Go runs f in a new goroutine. If f returns nil, the rest of the group keeps running.
func (g *group) Go(name string, f func(context.Context) error) {
	g.wg.Go(func() {
		if err := f(g.ctx); err != nil && !errors.Is(err, context.Canceled) {
			g.cancel(fmt.Errorf("%s: %w", name, err))
		}
	})
}

// stop cancels the group, waits for its goroutines and returns the first failure, if any.
func (g *group) stop() error {
	g.cancel(nil)
	g.wg.Wait()
	if err := context.Cause(g.ctx); err != nil && !errors.Is(err, context.Canceled) {
		return err
	}
	return nil
}

// teardown is a stack of named cleanup steps.
type teardown struct{ steps []step }

type step struct {
	name string
	f    func() error
}

func (s *teardown) push(name string, f func() error) { s.steps = append(s.steps, step{name, f}) }

// unwind runs the steps in reverse, all of them, even if some fail. cause is the error for which the agent
// stops; a step that returns it again is not reported.
func (s *teardown) unwind(cause error) error {
	var errs []error
	for i := len(s.steps) - 1; i >= 0; i-- {
		if err := s.steps[i].f(); err != nil && (cause == nil || !errors.Is(err, cause)) {
			errs = append(errs, fmt.Errorf("close %s: %w", s.steps[i].name, err))
		}
	}
	s.steps = nil
	return errors.Join(errs...)
}
