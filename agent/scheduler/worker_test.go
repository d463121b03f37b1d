package scheduler

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// one returns a task that is due only once during a test.
func one(name string) fsm.Task {
	t := every(name, 24*time.Hour)
	t.Start = fsm.StampOf(time.Now().Add(time.Second))
	t.Timeout = time.Hour
	return t
}

// only returns the task's single occurrence.
func (c *cluster) only(task string) *fsm.Occurrence {
	c.t.Helper()
	rows := c.occurrences(task)
	if len(rows) != 1 {
		c.t.Fatalf("%d occurrences of %s, want one", len(rows), task)
	}
	return rows[0]
}

// A node is cut off during a run, and the run ends before the node is connected again. The partition is shorter than the run's
// lease, so the node must still record the success, and there must be no second attempt.
func TestRunResultIsRecordedAfterPartitionHeals(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 2)
		for _, m := range c.nodes {
			m.work = busyFor(5 * time.Second)
		}
		c.put(one("sales"))
		c.lead(c.nodes[1])
		time.Sleep(3 * time.Second)
		c.nodes[0].reach(false)
		time.Sleep(15 * time.Second)
		c.nodes[0].reach(true)
		time.Sleep(30 * time.Second)
		c.check()
		if o := c.only("sales"); o.State != fsm.OccurrenceSucceeded || o.Attempt != 1 {
			t.Errorf("occurrence = %+v, want succeeded at attempt 1", o)
		}
	})
}

func TestRestartedNodeFailsItsInterruptedRun(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 2)
		for _, m := range c.nodes {
			m.work = busyFor(20 * time.Second)
		}
		task := one("sales")
		task.Attempts = 1
		c.put(task)
		c.lead(c.nodes[1])
		time.Sleep(5 * time.Second)
		m := c.nodes[0]
		m.crash()
		m.reach(true)
		m.start()
		time.Sleep(time.Second)
		c.check()
		if o := c.only("sales"); o.State != fsm.OccurrenceFailed || o.Error != restarted {
			t.Errorf("the run is %s (%s), want failed: %s", o.State, o.Error, restarted)
		}
		if n := len(c.launches("sales")); n != 1 {
			t.Errorf("%d launches, want 1", n)
		}
	})
}

// A node crashes during a run. It restarts with an outdated state, in which the run is assigned to it but has not started.
// The cluster must reject the node's second start of the run, nothing may be launched, and the interrupted attempt must be ended.
func TestRestartedNodeDoesNotRelaunchOldClaim(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 2)
		for _, m := range c.nodes {
			m.work = busyFor(20 * time.Second)
		}
		c.put(one("sales"))
		m := c.nodes[0]
		c.lead(c.nodes[1])
		time.Sleep(5 * time.Second)
		m.crash()
		// Rebuild the node's state only up to the claim, as during a replay of the log.
		m.f, m.applied = fsm.New(fsm.Options{}), 0
		for o := m.f.View().OpenOccurrences(); len(o) == 0; o = m.f.View().OpenOccurrences() {
			_, err := m.f.Apply(c.log[m.applied])
			testkit.OK(t, err)
			m.applied++
		}
		if o := m.f.View().OpenOccurrences()[0]; o.State != fsm.OccurrenceClaimed {
			t.Fatalf("the lagging node sees the run as %s, want claimed", o.State)
		}
		lagging := &slowStore{member: m}
		s, err := New(Config{Self: m.id, Store: lagging, Run: m.run, Peers: c.peers})
		testkit.OK(t, err)
		ctx, stop := context.WithCancel(t.Context())
		gone := make(chan error)
		go func() { gone <- s.Run(ctx) }()
		time.Sleep(2 * time.Second)
		if n := lagging.refused.Load(); n != 1 {
			t.Errorf("%d refused starts, want one", n)
		}
		m.reach(true)
		time.Sleep(time.Second)
		stop()
		if err := <-gone; err != nil {
			t.Error(err)
		}
		first := append(c.only("sales").History, fsm.Attempt{})[0]
		if first.State != fsm.OccurrenceFailed || first.Error != restarted {
			t.Errorf("first attempt %+v, want failed: %s", first, restarted)
		}
		c.check()
	})
}

// slowStore applies commands, but its view is not updated until its member is reconnected.
type slowStore struct {
	*member
	refused atomic.Int64
}

func (l *slowStore) Apply(ctx context.Context, p fsm.Proposal) (fsm.Result, error) {
	if _, start := p.Command.(*fsm.StartOccurrence); start {
		res, err := l.c.commit(p)
		if err == nil && res.Code != "" {
			l.refused.Add(1)
		}
		return res, err
	}
	return l.member.Apply(ctx, p)
}

func TestRunOfStoppedNodeIsRetriedElsewhere(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 2)
		for _, m := range c.nodes {
			m.work = busyFor(time.Minute)
		}
		c.put(one("sales"))
		c.lead(c.nodes[1])
		time.Sleep(5 * time.Second)
		c.nodes[0].gossip(peer.StatusLeft)
		before := time.Now()
		c.nodes[0].stop()
		if d := time.Since(before); d > time.Second || c.nodes[0].err != nil {
			t.Errorf("stopping took %s, error %v, want at most 1s and no error", d, c.nodes[0].err)
		}
		o := c.only("sales")
		if o.State != fsm.OccurrencePending || o.Error != errStopped.Error() {
			t.Errorf("the run is %s (%s), want pending: %s", o.State, o.Error, errStopped)
		}
		time.Sleep(2 * time.Minute)
		c.check()
		if o := c.only("sales"); o.State != fsm.OccurrenceSucceeded || o.Node != c.nodes[1].id {
			t.Errorf("occurrence = %+v, want succeeded on the other node", o)
		}
	})
}

func TestWorkerStopsInTimeWithoutQuorum(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.nodes[0].work = busyFor(time.Minute)
		c.put(one("sales"))
		c.lead(c.nodes[0])
		time.Sleep(5 * time.Second)
		c.rest()
		before := time.Now()
		c.nodes[0].crash()
		if d := time.Since(before); d > DefaultStopTimeout+time.Second || c.nodes[0].err != nil {
			t.Errorf("stopping took %s, error %v, want about DefaultStopTimeout and no error", d, c.nodes[0].err)
		}
	})
}

func TestStoppingWorkerReturnsErrStuckIfJobHangs(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 1)
		free := make(chan struct{})
		c.nodes[0].work = func(context.Context, Job) Outcome { <-free; return Outcome{} }
		c.put(one("sales"))
		c.lead(c.nodes[0])
		time.Sleep(5 * time.Second)
		before := time.Now()
		c.nodes[0].stop()
		if d := time.Since(before); d > DefaultStopTimeout+2*time.Second || !errors.Is(c.nodes[0].err, ErrStuck) {
			t.Errorf("stopping took %s, error %v, want about DefaultStopTimeout and ErrStuck", d, c.nodes[0].err)
		}
		if o := c.only("sales"); o.State != fsm.OccurrenceStarted {
			t.Errorf("the run is %s while its work continues, want started", o.State)
		}
		close(free)
		synctest.Wait()
	})
}

// A job that takes too long ends by its timeout, and its lease is renewed until then.
func TestRunFailsAfterItsTimeout(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.nodes[0].work = busyFor(time.Hour)
		task := one("sales")
		task.Attempts, task.Timeout = 1, 2*time.Minute
		c.put(task)
		c.lead(c.nodes[0])
		time.Sleep(5 * time.Minute)
		c.check()
		l := c.launches("sales")[0]
		if d := l.end.Sub(l.begin); d != task.Timeout+timeoutGrace {
			t.Errorf("the work ended after %s, want %s", d, task.Timeout+timeoutGrace)
		}
		if o := c.only("sales"); o.State != fsm.OccurrenceFailed || o.Error != errTimeout.Error() {
			t.Errorf("the run is %s (%s), want failed: %s", o.State, o.Error, errTimeout)
		}
	})
}

func TestFailedRunIsRetriedElsewhereUnlessPermanent(t *testing.T) {
	for _, tc := range []struct {
		name      string
		permanent bool
		launches  int
	}{{"temporary", false, 3}, {"permanent", true, 1}} {
		t.Run(tc.name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				c := newCluster(t, 2)
				for _, m := range c.nodes {
					m.work = func(context.Context, Job) Outcome {
						return Outcome{Err: errors.New("line 3: a quote is open"), Permanent: tc.permanent, Output: strings.Repeat("ä", 90_000)}
					}
				}
				c.put(one("sales"))
				c.lead(c.nodes[0])
				time.Sleep(time.Minute)
				c.check()
				o := c.only("sales")
				if o.State != fsm.OccurrenceFailed || len(c.launches("sales")) != tc.launches || len(o.Output) > fsm.MaxOutputBytes {
					t.Errorf("the run is %s after %d launches with %d bytes of output, want failed after %d with at most %d",
						o.State, len(c.launches("sales")), len(o.Output), tc.launches, fsm.MaxOutputBytes)
				}
				runs := c.launches("sales")
				if len(runs) > 1 && runs[0].node == runs[1].node {
					t.Errorf("the second attempt ran on the same node, want another")
				}
			})
		})
	}
}

func TestUnsentPostIsTriedThreeTimesWithOneAttempt(t *testing.T) {
	for _, tc := range []struct {
		method   string
		unsent   bool
		launches int
	}{
		{"POST", true, 3},
		{"POST", false, 1},
		{"GET", true, 1},
	} {
		bubble(t, func(t *testing.T) {
			c := newCluster(t, 1)
			c.nodes[0].work = func(context.Context, Job) Outcome { return Outcome{Err: errors.New("no response"), Unsent: tc.unsent} }
			task := one("hook")
			task.Document, task.Action, task.Call, task.Attempts = "", fsm.ActionHTTP, fsm.Call{Method: tc.method, URL: "http://site/"}, 1
			c.put(task)

			c.lead(c.nodes[0])
			time.Sleep(time.Minute)
			if state, launches := c.only("hook").State, len(c.launches("hook")); state != fsm.OccurrenceFailed || launches != tc.launches {
				t.Errorf("%+v: the run is %s after %d launches", tc, state, launches)
			}
		})
	}
}

func TestProgramIsTriedAgainOnlyIfThatCannotRepeatItsWork(t *testing.T) {
	for name, tc := range map[string]struct {
		attempts, launches int
		unsent             bool
	}{
		"it has not started":         {1, 3, true},
		"it has started":             {1, 1, false},
		"its task asks for attempts": {3, 3, false},
	} {
		bubble(t, func(t *testing.T) {
			c := newCluster(t, 1)
			m := c.nodes[0]
			m.stop()
			m.programs = []string{"p"}
			m.start()
			m.work = func(context.Context, Job) Outcome {
				return Outcome{Err: errors.New("exit status 1"), Unsent: tc.unsent}
			}
			library := c.must(&fsm.PutLibrary{Name: "out", Copies: 1, Least: 1}).Revision
			c.must(&fsm.ReportCarrier{Node: m.id, Library: library, Disk: make([]byte, 16), Folder: "/out"})
			c.must(&fsm.OfferWork{ID: m.id, Slots: 1, Programs: []string{"p"}})

			task := one("import")
			task.Document, task.Action, task.Program, task.Attempts = "", fsm.ActionExec, "p", tc.attempts
			c.must(&fsm.PutWritingTask{Task: task, Writes: []string{"out/a"}})
			c.lead(m)
			time.Sleep(time.Minute)
			if state, launches := c.only("import").State, len(c.launches("import")); state != fsm.OccurrenceFailed || launches != tc.launches {
				t.Errorf("%s: the run is %s after %d launches, want a failure after %d", name, state, launches, tc.launches)
			}
		})
	}
}

func TestParallelSettingLimitsConcurrentRuns(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 1)
		running, most := 0, 0
		c.nodes[0].work = func(ctx context.Context, _ Job) Outcome {
			c.mu.Lock()
			running++
			most = max(most, running)
			c.mu.Unlock()
			_ = cadence.Sleep(ctx, 3*time.Second)
			c.mu.Lock()
			running--
			c.mu.Unlock()
			return Outcome{}
		}
		c.must(&fsm.SetSetting{Key: "scheduler.parallel", Value: "2"})
		for _, name := range []string{"a", "b", "c", "d", "e"} {
			c.put(one(name))
		}
		c.lead(c.nodes[0])
		time.Sleep(time.Minute)
		c.check()
		if most != 2 {
			t.Errorf("at most %d ran at a time, want 2", most)
		}
		for _, name := range []string{"a", "b", "c", "d", "e"} {
			if d := cmp.Diff([]fsm.OccurrenceState{fsm.OccurrenceSucceeded}, c.states(name)); d != "" {
				t.Errorf("%s (-want +got):\n%s", name, d)
			}
		}
	})
}

// A node respects its concurrency limit even if successive leaders have assigned it more runs.
func TestWorkerLimitsConcurrentRunsEvenIfAssignedMore(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.nodes[0].work = busyFor(4 * time.Second)
		c.must(&fsm.SetSetting{Key: "scheduler.parallel", Value: "1"})
		names := []string{"a", "b", "c"}
		for _, name := range names {
			c.put(every(name, time.Second))
		}
		time.Sleep(time.Second)
		for _, name := range names {
			c.must(&fsm.ClaimOccurrence{
				OccurrenceID: fsm.OccurrenceID{Task: name, Due: fsm.StampOf(time.Now())}, Attempt: 1, Node: c.nodes[0].id, Engine: "builtin",
			})
		}
		time.Sleep(20 * time.Second)
		c.check()
		for i, l := range c.runs {
			if i > 0 && l.begin.Before(c.runs[i-1].end) {
				t.Errorf("%s began while %s ran, want one at a time", l.Task, c.runs[i-1].Task)
			}
		}
		if len(c.runs) != 3 {
			t.Errorf("%d launches, want 3", len(c.runs))
		}
	})
}

// If the assigned node does not start a run, the claim is lost after 15 s, or immediately if gossip reports the node as down.
func TestUnstartedClaimIsLostAndReassigned(t *testing.T) {
	for _, tc := range []struct {
		name   string
		status peer.Status
		within time.Duration
	}{{"silent", peer.StatusAlive, claimTimeout + time.Second}, {"failed", peer.StatusFailed, time.Second}} {
		t.Run(tc.name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				c := newCluster(t, 2)
				c.nodes[0].reach(false)
				c.put(one("sales"))
				c.lead(c.nodes[1])
				time.Sleep(1100 * time.Millisecond)
				claimed := c.only("sales")
				if claimed.State != fsm.OccurrenceClaimed || claimed.Node != c.nodes[0].id {
					t.Fatalf("occurrence = %+v, want claimed for the unreachable node", claimed)
				}
				c.nodes[0].gossip(tc.status)
				time.Sleep(tc.within)
				o := c.only("sales")
				if len(o.History) != 1 || o.History[0].State != fsm.OccurrenceLost {
					t.Errorf("occurrence %+v, want the claim lost", o)
				}
				time.Sleep(time.Minute)
				c.check()
				if o := c.only("sales"); o.State != fsm.OccurrenceSucceeded || o.Node != c.nodes[1].id {
					t.Errorf("occurrence = %+v, want succeeded on the other node", o)
				}
			})
		})
	}
}

// A canceled run stops on its node within a second and is not retried. With OverlapCancel, the next due time cancels it
// automatically.
func TestCanceledRunStopsAndIsNotRetried(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 3)
		for _, m := range c.nodes {
			m.work = busyFor(time.Hour)
		}
		begin := time.Now()
		task := every("sales", 10*time.Minute)
		task.Timeout, task.Overlap = 2*time.Hour, fsm.OverlapCancel
		c.put(task)
		c.lead(c.nodes[0])
		time.Sleep(15 * time.Minute)
		first := fsm.OccurrenceID{Task: "sales", Due: fsm.StampOf(begin.Add(10 * time.Minute))}
		c.must(&fsm.CancelOccurrence{OccurrenceID: first, Reason: "enough"})
		time.Sleep(time.Second)
		if o := c.truth.View().Occurrence(first); o.State != fsm.OccurrenceCancelled || o.Attempt != 1 || o.Error != "enough" {
			t.Errorf("occurrence = %+v, want canceled at attempt 1 with the given reason", o)
		}
		time.Sleep(15*time.Minute + time.Second)
		want := []fsm.OccurrenceState{fsm.OccurrenceCancelled, fsm.OccurrenceCancelled, fsm.OccurrenceStarted}
		if got := c.states("sales"); !slices.Equal(got, want) {
			t.Errorf("states = %v, want %v", got, want)
		}
		for _, l := range c.launches("sales") {
			if l.end.IsZero() && l.Due.Before(begin.Add(30*time.Minute)) {
				t.Errorf("the work due %s is still running, want it canceled", l.Due)
			}
		}
	})
}

func TestLeaseIsRenewedDuringLongRun(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 2)
		for _, m := range c.nodes {
			m.work = busyFor(5*time.Minute + time.Second) // The run must not end at the instant of its last renewal.
		}
		c.put(one("sales"))
		c.lead(c.nodes[0])
		time.Sleep(6 * time.Minute)
		c.check()
		o := c.only("sales")
		if o.State != fsm.OccurrenceSucceeded || o.Attempt != 1 || o.Rows != 7 || o.Output != "done" {
			t.Errorf("occurrence = %+v, want succeeded at attempt 1 with 7 rows and the output done", o)
		}
		m := c.nodes[0]
		got := []float64{
			m.metric("usher_scheduler_lease_renewals_total", "ok"), m.metric("usher_scheduler_running"),
			m.metric("usher_scheduler_occurrences_total", "succeeded"),
			m.metric("usher_scheduler_lateness_seconds", "claim"), m.metric("usher_scheduler_lateness_seconds", "start"),
		}
		if d := cmp.Diff([]float64{30, 0, 1, 1, 1}, got); d != "" {
			t.Errorf("metrics (-want +got):\n%s", d)
		}
	})
}

// The node that runs an attempt crashes: the attempt is lost 105 s after its last renewal, and the
// next one runs elsewhere.
func TestCrashedWorkersRunMovesAfterLeaseExpires(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 3)
		for _, m := range c.nodes {
			m.work = busyFor(time.Minute)
		}
		c.put(one("sales"))
		c.lead(c.nodes[2])
		time.Sleep(5 * time.Second)
		dead := c.nodes[0]
		if n := c.launches("sales"); len(n) != 1 || n[0].node != dead.id {
			t.Fatalf("launches %+v, want one on %s", n, dead.id)
		}
		renewed := c.only("sales").Renewed.Time()
		dead.crash()
		dead.gossip(peer.StatusFailed)
		time.Sleep(3 * time.Minute)
		c.check()
		o := c.only("sales")
		if o.State != fsm.OccurrenceSucceeded || o.Attempt != 2 || o.Node == dead.id || len(o.History) != 1 {
			t.Fatalf("occurrence %+v, want the second attempt to succeed elsewhere", o)
		}
		lost := o.History[0]
		after, lease := lost.Ended.Time().Sub(renewed), fsm.LeaseLost+fsm.LeaseGrace
		if lost.State != fsm.OccurrenceLost || after < lease || after > lease+100*time.Millisecond {
			t.Errorf("first attempt %s after %s, want lost after %s", lost.State, after, lease)
		}
	})
}

const renewalLasts = fsm.LeaseAbort + fsm.LeaseGrace

// A node is cut off while it runs something: it aborts 80 s after it sent the last
// renewal that was acknowledged, long before the attempt is given to another.
func TestPartitionedWorkerAbortsBeforeRunIsReassigned(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 3)
		for _, m := range c.nodes {
			m.work = busyFor(10 * time.Minute)
		}
		c.put(one("sales"))
		c.lead(c.nodes[2])
		time.Sleep(26 * time.Second) // long enough for two lease renewals
		lone := c.nodes[0]
		renewed := c.only("sales").Renewed.Time()
		lone.reach(false)
		time.Sleep(2 * time.Minute)
		runs := c.launches("sales")
		if len(runs) != 2 || runs[0].node != lone.id || runs[1].node == lone.id {
			t.Fatalf("launches = %+v, want one on the partitioned node and then one elsewhere", runs)
		}
		if d := runs[0].end.Sub(renewed); d > renewalLasts || d < renewalLasts-time.Second {
			t.Errorf("aborted %s after the last renewal, want %s", d, renewalLasts)
		}
		if d := runs[1].begin.Sub(renewed); d < fsm.LeaseLost+fsm.LeaseGrace {
			t.Errorf("the next attempt began %s after the last renewal of this one, want it after the lease", d)
		}
		lone.reach(true)
		time.Sleep(15 * time.Minute)
		c.check()
		if o := c.only("sales"); o.State != fsm.OccurrenceSucceeded || o.Attempt != 2 {
			t.Errorf("occurrence = %+v, want succeeded at attempt 2", o)
		}
	})
}

func TestRunSurvivesSlowRenewals(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 2)
		for _, m := range c.nodes {
			m.work = busyFor(90 * time.Second)
		}
		var renewals atomic.Int64
		c.fault = func(_ peer.ID, cmd fsm.Command) fault {
			if _, renew := cmd.(*fsm.ExtendLease); renew {
				return fault{delay: []time.Duration{12 * time.Second, 4 * time.Second}[renewals.Add(1)%2]}
			}
			return fault{}
		}
		c.put(one("sales"))
		c.lead(c.nodes[0])
		time.Sleep(3 * time.Minute)
		if o := c.only("sales"); o.State != fsm.OccurrenceSucceeded || o.Attempt != 1 {
			t.Errorf("occurrence = %+v, want succeeded at attempt 1", o)
		}
	})
}

// Renewals are delayed before they are timestamped. The worker measures the lease from when it sent them, so a partitioned node
// aborts correspondingly earlier.
func TestLeaseIsMeasuredFromSendingOfRenewal(t *testing.T) {
	bubble(t, func(t *testing.T) {
		const delay = 5 * time.Second
		c := newCluster(t, 2)
		for _, m := range c.nodes {
			m.work = busyFor(10 * time.Minute)
		}
		c.fault = func(_ peer.ID, cmd fsm.Command) fault {
			if _, renew := cmd.(*fsm.ExtendLease); renew {
				return fault{delay: delay}
			}
			return fault{}
		}
		c.put(one("sales"))
		c.lead(c.nodes[1])
		time.Sleep(time.Minute)
		renewed := c.only("sales").Renewed.Time()
		c.nodes[0].reach(false)
		time.Sleep(90 * time.Second)
		l := c.launches("sales")[0]
		if d := l.end.Sub(renewed.Add(-delay)); l.end.IsZero() || d > renewalLasts {
			t.Errorf("aborted %s after the last renewal was sent, want %s", d, renewalLasts)
		}
	})
}

// The lease is lost although it was renewed, because the state's clock was moved:
// the next renewal is refused, and the work is aborted at once.
func TestRunIsAbortedIfLeaseRenewalIsRefused(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.nodes[0].work = busyFor(10 * time.Minute)
		task := one("sales")
		task.Attempts = 1
		c.put(task)
		c.lead(c.nodes[0])
		time.Sleep(12 * time.Second)
		c.mu.Lock()
		c.skew = 2 * time.Minute
		c.mu.Unlock()
		o := c.only("sales")
		c.must(&fsm.LoseOccurrence{OccurrenceID: o.ID(), Fence: o.Fence, Reason: "the clock was moved"})
		time.Sleep(fsm.LeaseRenew)
		if l := c.launches("sales")[0]; l.end.IsZero() {
			t.Errorf("the work is still running without a lease, want it aborted")
		}
		c.check()
		if o := c.only("sales"); o.State != fsm.OccurrenceLost {
			t.Errorf("occurrence = %+v, want lost", o)
		}
		if n := c.nodes[0].metric("usher_scheduler_lease_renewals_total", "refused"); n != 1 {
			t.Errorf("%v renewals refused, want 1", n)
		}
	})
}

// Renewals are applied, but their responses are lost. The node must still abort, because it cannot know that they succeeded.
func TestRunIsAbortedIfLeaseRenewalsAreNotAcknowledged(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.nodes[0].work = busyFor(10 * time.Minute)
		task := one("sales")
		task.Attempts = 1
		c.put(task)
		c.fault = func(_ peer.ID, cmd fsm.Command) fault {
			_, renew := cmd.(*fsm.ExtendLease)
			return fault{lostAck: renew}
		}
		c.lead(c.nodes[0])
		time.Sleep(5 * time.Minute)
		c.check()
		o := c.only("sales")
		if o.State != fsm.OccurrenceFailed || o.Error != errLeaseExpired.Error() {
			t.Errorf("the run is %s (%s), want failed: %s", o.State, o.Error, errLeaseExpired)
		}
		l := c.launches("sales")[0]
		if d := l.end.Sub(l.begin); d > fsm.LeaseAbort+fsm.LeaseGrace {
			t.Errorf("aborted after %s, want at most %s", d, fsm.LeaseAbort+fsm.LeaseGrace)
		}
	})
}

// A start is committed, but its response is lost. The retry discovers the commit, and the job is launched once.
func TestLostResponseToStartLaunchesJobOnce(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 1)
		n := 0
		c.fault = func(_ peer.ID, cmd fsm.Command) fault {
			if _, start := cmd.(*fsm.StartOccurrence); start {
				n++
				return fault{lostAck: n == 1}
			}
			return fault{}
		}
		c.put(one("sales"))
		c.lead(c.nodes[0])
		time.Sleep(time.Minute)
		c.check()
		if o := c.only("sales"); o.State != fsm.OccurrenceSucceeded || o.Attempt != 1 || len(c.launches("sales")) != 1 {
			t.Errorf("occurrence = %+v after %d launches, want succeeded at attempt 1 after one", o, len(c.launches("sales")))
		}
	})
}

// The response to a start arrives when the lease has almost expired. Nothing is launched, and the attempt fails with that reason.
func TestStartConfirmedTooLateLaunchesNothing(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 1)
		n := 0
		c.fault = func(_ peer.ID, cmd fsm.Command) fault {
			if _, start := cmd.(*fsm.StartOccurrence); start {
				n++
				return fault{lostAck: n <= 7}
			}
			return fault{}
		}
		task := one("sales")
		task.Attempts = 1
		c.put(task)
		c.lead(c.nodes[0])
		time.Sleep(2 * time.Minute)
		c.check()
		if o := c.only("sales"); o.State != fsm.OccurrenceFailed || o.Error != tooLate || len(c.launches("sales")) != 0 {
			t.Errorf("occurrence = %+v after %d launches, want failed as too late, without a launch", o, len(c.launches("sales")))
		}
	})
}
