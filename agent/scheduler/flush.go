package scheduler

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
)

// Nothing takes back the changes of a direct run. If it ended with some of them unpublished, the next attempt would repeat that work on
// another node. So a cancellation or a stop ends its work at once, but its publication only later.

// flushLimit is how long that may take. A program has 5 seconds to exit, and a deletion is published after 10.
const flushLimit = 30 * time.Second

// Flushes reports whether a direct run that was canceled or stopped is publishing what it has done. That has its own time limit.
func (s *Scheduler) Flushes() bool { return s.flushing.Load() > 0 }

// flushContext returns the context in which the job publishes its files. It ends with the same cause as work, but flushTime later.
// The caller must call release.
func (j *job) flushContext(work context.Context) (_ context.Context, release func()) {
	if !j.Files.Direct {
		return work, func() {}
	}

	ctx, cancel := context.WithCancelCause(context.WithoutCancel(work))
	var timer sync.WaitGroup
	timer.Go(func() {
		select {
		case <-work.Done():
		case <-ctx.Done():
			return
		}

		j.flushing.Add(1)
		defer j.flushing.Add(-1)
		_ = cadence.Sleep(ctx, j.flushTime(context.Cause(work))) // An error means that the job has finished.
		cancel(context.Cause(work))
	})

	return ctx, func() {
		cancel(nil)
		timer.Wait()
	}
}

// flushTime returns how long a direct run may go on publishing after its work was ended for a cause.
func (j *job) flushTime(cause error) time.Duration {
	isOrdered := errors.Is(cause, errCanceled) || errors.Is(cause, errStopped)
	hasFailed := j.cfg.HasFailed != nil && j.cfg.HasFailed()
	if !isOrdered || hasFailed {
		return 0
	}

	// The lease is no longer renewed, and another node may begin the retry once it has ended.
	return min(flushLimit, time.Until(j.Lease.At()))
}
