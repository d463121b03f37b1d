package agent

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/base/group"
	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/agent/cluster/member"
	"github.com/ushercluster/usher/agent/door"
	"github.com/ushercluster/usher/agent/library/home"
)

// Errors that Run may return.
var (
	// ErrRemoved means that this node was permanently removed from the cluster.
	ErrRemoved = member.ErrRemoved
	// ErrRolledBack means that this node's data directory was reset to an older copy.
	ErrRolledBack = member.ErrRolledBack
	// ErrForked means that the cluster lacks changes that this node knows to be committed.
	ErrForked = consensus.ErrForked
	// ErrClone means that another running agent has this node's identity.
	ErrClone = member.ErrClone
)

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

// newGroup returns a group that outlives ctx. The teardown stops it, before everything that was opened earlier.
func (a *Agent) newGroup(ctx context.Context, name string) *group.Group {
	g := group.New(context.WithoutCancel(ctx))
	a.teardown.push(name, g.Stop)
	return g
}

// fail stops the agent at once. Only the first error counts.
func (r *running) fail(err error) {
	select {
	case r.fatal <- err:
	default:
	}
}

// wait blocks until the agent must stop. cause is nil if ctx ended or exit was closed. broken is true if the replicated state or its disk can no
// longer be used.
func (a *Agent) wait(ctx context.Context, fatal <-chan error, exit <-chan struct{}, groups ...*group.Group) (cause error, broken bool) {
	failed := make(chan error, len(groups))
	for _, g := range groups {
		defer context.AfterFunc(g.Context(), func() { failed <- context.Cause(g.Context()) })()
	}

	for {
		v := a.node.View()
		if v.Removed(a.node.Self) {
			return ErrRemoved, false
		}
		if err := checkFeatureLevel(v); err != nil {
			return err, true
		}
		select {
		case <-ctx.Done():
			return nil, false
		case <-exit:
			return nil, false
		case err := <-fatal:
			return err, true
		case err := <-failed:
			return err, false
		case <-v.Newer():
		}
	}
}

// stop ends the node's part in the cluster, for the reason that wait has returned. The teardown then closes the components.
func (a *Agent) stop(ctx context.Context, r *running, work *group.Group, cause error, broken bool) {
	a.failed.Store(cause != nil)
	close(a.stopping)
	a.node.Log.Info().AnErr("cause", cause).Msg("agent stops")
	if errors.Is(cause, ErrRemoved) {
		r.door.SetRemoved()
	}

	if broken {
		a.guard.AnnounceFork(ctx, cause)
		a.stopImmediately(r.door, work)
		return
	}

	restarts := errors.Is(context.Cause(ctx), ErrRestart) || r.drain.restart.KeepsApps()
	a.stopGracefully(r, work, restarts)
}

// Time limits for a graceful shutdown.
const (
	stopTimeout    = 30 * time.Second // default limit for the door's shutdown
	leaveTimeout   = 2 * time.Second
	runStopTimeout = 8 * time.Second // for task runs to end; a program gets 5 s before it is killed
)

// ErrRestart is a cause with which to cancel the context of Run if the agent is about to start again. Apps with data then keep running.
var ErrRestart = errors.New("the agent restarts")

// stopGracefully lets requests and task runs finish, hands over the apps with data unless the agent restarts, transfers leadership and
// leaves gossip.
func (a *Agent) stopGracefully(r *running, work *group.Group, restarts bool) {
	log := a.node.Log
	limit := a.cfg.Stop.Timeout
	if limit <= 0 {
		limit = stopTimeout
	}
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	var apps sync.WaitGroup
	if !restarts { // The machine may be shutting down, and nothing would then publish what the apps save at their exit.
		apps.Go(func() { a.moveApps(r, max(limit, home.StopWithin)) })
	}
	if err := r.door.Shutdown(ctx); err != nil {
		log.Warn().Err(err).Msg("some requests were aborted")
	}
	apps.Wait()
	if r.store.Status().IsLeader {
		ctx, cancel := context.WithTimeout(context.Background(), leaveTimeout)
		if err := r.central.Move(ctx, ""); err != nil {
			log.Info().Err(err).Msg("the central role was not handed over")
		}
		cancel()
	}
	if err := work.Stop(); err != nil {
		log.Warn().Err(err).Msg("work ended with an error")
	}
	ctx, cancel = context.WithTimeout(context.Background(), leaveTimeout)
	defer cancel()
	if err := r.gossip.Leave(ctx); err != nil {
		log.Debug().Err(err).Msg("cannot notify the other nodes that this node is stopping")
	}
}

// moveApps stops the apps whose home is this node, and waits until their data is published or limit has passed.
func (a *Agent) moveApps(r *running, limit time.Duration) {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	a.movingApps.Store(true)
	context.AfterFunc(ctx, func() { a.movingApps.Store(false) }) // Leave may hang on a disk.
	if left := r.homes.Leave(ctx, func() bool { return r.store.Status().Quorum() }); len(left) > 0 {
		a.node.Log.Warn().Strs("apps", left).
			Msg("cannot hand over apps with data; if another node takes them over, it lacks what they have not published")
	}
}

// Saves reports whether a stopping agent is waiting for apps to save their data, or for direct runs to publish their changes. Both have
// their own time limits.
func (a *Agent) Saves() bool {
	r := a.running.Load()
	return a.movingApps.Load() || r != nil && r.scheduler.Flushes()
}

// stopImmediately stops a node that can no longer write, or must not. It closes the cluster port and the door first, so that other
// nodes notice immediately and users go elsewhere. Closing the rest may block for as long as the disk hangs.
func (a *Agent) stopImmediately(front *door.Door, work *group.Group) {
	if err := a.port.Close(); err != nil {
		a.node.Log.Warn().Err(err).Msg("the cluster port was not closed")
	}
	front.Close()
	if err := work.Stop(); err != nil {
		a.node.Log.Warn().Err(err).Msg("work ended with an error")
	}
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
