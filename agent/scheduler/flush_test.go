package scheduler

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/supervise"
	"github.com/ushercluster/usher/fsm"
)

// slowFlush is a FileChanges whose Flush takes some time.
type slowFlush struct {
	changes
	takes   time.Duration
	flushed bool
}

func (s *slowFlush) Flush(ctx context.Context, _, _ bool) (string, error) {
	err := cadence.Sleep(ctx, s.takes)
	s.flushed = err == nil
	return "", err
}

func TestOnlyADirectRunPublishesAfterItIsEnded(t *testing.T) {
	const flush = 20 * time.Second
	for name, test := range map[string]struct {
		writes        string
		cancels       bool
		works, takes  time.Duration
		flushed       bool
		state         fsm.OccurrenceState
		stopsAtLatest time.Duration
	}{
		"stopped":                 {fsm.WritesDirect, false, time.Hour, flush, true, fsm.OccurrencePending, flush},
		"stopped after its work":  {fsm.WritesDirect, false, 0, flush, true, fsm.OccurrenceSucceeded, flush},
		"stopped, and it hangs":   {fsm.WritesDirect, false, time.Hour, time.Hour, false, fsm.OccurrencePending, flushLimit},
		"canceled":                {fsm.WritesDirect, true, time.Hour, flush, true, fsm.OccurrenceCancelled, 0},
		"canceled after its work": {fsm.WritesDirect, true, 0, flush, true, fsm.OccurrenceCancelled, 0},
		"it is not direct":        {fsm.WritesNothing, false, time.Hour, flush, false, fsm.OccurrencePending, 0},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				c := newCluster(t, 1)
				m := c.nodes[0]
				files := &slowFlush{takes: test.takes}
				m.files = func(Job) FileChanges { return files }
				began := make(chan struct{})
				m.work = func(ctx context.Context, j Job) Outcome {
					close(began)
					return busyFor(test.works)(ctx, j)
				}

				task := one("import")
				task.Timeout = 2 * time.Hour
				c.must(&fsm.PutWritingTask{Task: task, Writes: []string{test.writes}})
				c.lead(m)
				<-began
				time.Sleep(time.Second)

				if test.cancels {
					c.must(&fsm.CancelOccurrence{OccurrenceID: c.only("import").ID()})
					time.Sleep(time.Minute)
				}
				asked := time.Now()
				m.stop()
				if took := time.Since(asked); took > test.stopsAtLatest+time.Second || m.err != nil {
					t.Errorf("the worker stops after %s with %v, want at most %s and no error", took, m.err, test.stopsAtLatest)
				}
				if o := c.only("import"); files.flushed != test.flushed || o.State != test.state {
					t.Errorf("the run is %s, and has published: %t; want %s and %t", o.State, files.flushed, test.state, test.flushed)
				}
			})
		})
	}
}

// unsafeRetry is the FileChanges of a program whose end leaves files with which a retry could get wrong results.
type unsafeRetry struct {
	slowFlush
}

func (*unsafeRetry) ForbidsRetry() bool { return true }

func TestFailedProgramIsNotRetriedIfItMayHaveConsumedItsInput(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 1)
		m := c.nodes[0]
		m.files = func(Job) FileChanges { return &unsafeRetry{} }
		m.work = func(context.Context, Job) Outcome { return Outcome{Err: errors.New("the source is down")} }

		task := one("import")
		task.Attempts = 3
		c.must(&fsm.PutTask{Task: task})
		c.lead(m)
		time.Sleep(10 * time.Minute)
		if o := c.only("import"); o.State != fsm.OccurrenceFailed || o.Attempt != 1 {
			t.Errorf("the run is %s in attempt %d, want a failure in the first", o.State, o.Attempt)
		}
	})
}

func TestNoRunPublishesWithoutItsLeaseOrOnAFailedAgent(t *testing.T) {
	for name, test := range map[string]struct {
		cause       error
		hasFailed   bool
		lease, want time.Duration
	}{
		"the lease is lost":    {errLeaseLost, false, time.Hour, 0},
		"it has expired":       {errLeaseExpired, false, time.Hour, 0},
		"it is about to end":   {errStopped, false, 3 * time.Second, 3 * time.Second},
		"the agent has failed": {errStopped, true, time.Hour, 0},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				j := &job{Scheduler: &Scheduler{cfg: Config{HasFailed: func() bool { return test.hasFailed }}}}
				j.Lease = new(supervise.Deadline)
				j.Lease.Set(time.Now().Add(test.lease))
				if got := j.flushTime(test.cause); got != test.want {
					t.Errorf("the run may publish for %s, want %s", got, test.want)
				}
			})
		})
	}
}
