package clustertest

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
)

// The central node's clock is 20 s off, which is too little for it to give up its role. Tasks run by the cluster's time, which is
// the median of the clocks.
func TestTasksRunByClusterTimeNotLeaderClock(t *testing.T) {
	t.Parallel()
	for _, off := range []time.Duration{20 * time.Second, -20 * time.Second} {
		t.Run(off.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				clocks := map[*Node]*offsetClock{}
				c := New(t, 3, func(n *Node) {
					clocks[n] = &offsetClock{}
					clocks[n].use(n)
				})
				central := c.WaitCentral()
				clocks[central].advance(off)
				const every = 30 * time.Second
				spec := api.TaskSpec{
					Document: "sales", Every: api.Duration(every), Attempts: 1, Timeout: api.Duration(time.Minute),
					CatchUp: api.Duration(time.Minute),
				}
				_, err := central.API().PutTask(t.Context(), "t", spec)
				testkit.OK(t, err)
				turns := testtier.Size(2, 5)
				time.Sleep(time.Duration(turns)*every + every/2)
				all := central.Agent.View().Occurrences("t")
				if len(all) != turns || c.Central() != central {
					t.Errorf("%d occurrences in %d intervals, want one in each and the same central node", len(all), turns)
				}
				for _, o := range all {
					if late := o.Claimed.Time().Sub(o.Due.Time()); late > time.Second || o.State != fsm.OccurrenceSucceeded {
						t.Errorf("the occurrence due %s is %s and was claimed %s late, want a success within 1s",
							o.Due.Time(), o.State, late)
					}
				}
			})
		})
	}
}

// wrongClock is a machine's clock that can jump and freeze.
type wrongClock struct {
	ahead atomic.Int64
	still atomic.Int64 // the frozen time in Unix nanoseconds; 0 if the clock is running
}

func (w *wrongClock) now() time.Time {
	if at := w.still.Load(); at != 0 {
		return time.Unix(0, at)
	}
	return time.Now().Add(time.Duration(w.ahead.Load()))
}

func (w *wrongClock) set(ahead time.Duration) { w.ahead.Store(int64(ahead)) }

// TestWrongClocksOnlyDelayTasks makes the clocks of one to three nodes jump and freeze while a 30-second task runs every minute. That
// may only cause delays: after a few minutes the schedule and the cluster's time are correct, and no run was lost or duplicated. Clock a is
// the central node's.
func TestWrongClocksOnlyDelayTasks(t *testing.T) {
	testtier.Slow(t, "it simulates hours of cluster time")
	t.Parallel()
	type all []*wrongClock
	for _, tt := range []struct {
		name   string
		nodes  []int
		happen func(c *Cluster, clocks all)
		right  time.Duration // how far all clocks are ahead afterwards, because the machines were suspended
	}{
		{"two hours ahead for one write", []int{1, 2}, func(c *Cluster, clocks all) {
			clocks[0].set(2 * time.Hour)
			set(c.T, c.Node(1), "session.scope", "document")
			clocks[0].set(0)
		}, 0},
		{"two hours ahead for three minutes", []int{1, 2, 3}, func(c *Cluster, clocks all) {
			clocks[0].set(2 * time.Hour)
			time.Sleep(3 * time.Minute)
			clocks[0].set(0)
		}, 0},
		{"two hours back for three minutes", []int{1}, func(c *Cluster, clocks all) {
			clocks[0].set(-2 * time.Hour)
			time.Sleep(3 * time.Minute)
			clocks[0].set(0)
		}, 0},
		{"a minute ahead while a run goes on", []int{1, 2}, func(c *Cluster, clocks all) {
			clocks[0].set(time.Minute)
			set(c.T, c.Node(1), "session.scope", "document") // any change of the state wakes the scheduler
			time.Sleep(10 * time.Second)
			clocks[0].set(0)
		}, 0},
		{"stands still for three minutes", []int{1, 3}, func(c *Cluster, clocks all) {
			clocks[0].still.Store(time.Now().UnixNano())
			time.Sleep(3 * time.Minute)
			clocks[0].still.Store(0)
		}, 0},
		{"both are wrong", []int{2}, func(c *Cluster, clocks all) {
			clocks[0].set(time.Hour)
			clocks[1].set(-time.Hour)
			time.Sleep(3 * time.Minute)
			clocks[0].set(0)
			clocks[1].set(0)
		}, 0},
		{"the central role moves to a wrong clock and back", []int{2}, func(c *Cluster, clocks all) {
			clocks[1].set(2 * time.Hour)
			old := c.WaitCentral()
			for _, to := range []*Node{c.Node(2), old} {
				_, _ = old.API().MoveCentral(c.T.Context(), to.Name) // The new central node may give the role back at once.
				time.Sleep(2 * time.Minute)
			}
			clocks[1].set(0)
		}, 0},
		{"suspended for eight hours", []int{1, 2}, func(c *Cluster, clocks all) {
			for _, w := range clocks {
				w.set(8 * time.Hour)
			}
		}, 8 * time.Hour},
		{"a start with a wrong clock", []int{1}, func(c *Cluster, clocks all) {
			time.Sleep(30 * time.Second) // let the task's 30-second run finish before the node stops
			c.Node(1).Stop()
			clocks[0].set(2 * time.Hour)
			c.Node(1).Start()
			c.Node(1).WaitReady()
			time.Sleep(5 * time.Second)
			clocks[0].set(0)
		}, 0},
	} {
		for _, n := range tt.nodes {
			t.Run(fmt.Sprintf("%s, %d nodes", tt.name, n), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					var clocks all
					c := New(t, n, func(m *Node) {
						w := &wrongClock{}
						clocks = append(clocks, w)
						m.Now, m.Delay = w.now, func(string) time.Duration { return 30 * time.Second }
					})
					if c.WaitCentral() != c.Node(1) {
						t.Fatal("another node is central, want n1")
					}
					spec := api.TaskSpec{
						Document: "sales", Every: api.Duration(time.Minute), Attempts: 3, Timeout: api.Duration(time.Minute),
						CatchUp: api.Duration(time.Minute),
					}
					_, err := c.Node(1).API().PutTask(t.Context(), "t", spec)
					testkit.OK(t, err)
					// The fault begins halfway through a run, between two renewals of the run's lease.
					time.Sleep(2*time.Minute + 15*time.Second)
					tt.happen(c, clocks)
					time.Sleep(3 * time.Minute)
					before := countSucceededRuns(c)
					time.Sleep(5 * time.Minute)
					after := countSucceededRuns(c)
					if got := after - before; got < 4 || got > 6 {
						t.Errorf("%d runs in five minutes after the clocks were corrected, want 4 to 6", got)
					}
					for _, o := range c.WaitCentral().Agent.View().Occurrences("t") {
						if o.Attempt > 1 || o.State == fsm.OccurrenceLost {
							t.Errorf("the occurrence due %s is %s after %d attempts (%s), want one attempt that is not lost",
								o.Due.Time(), o.State, o.Attempt, o.Error)
						}
					}
					if off := c.WaitCentral().Agent.View().At().Sub(time.Now().Add(tt.right)); off.Abs() > time.Minute {
						t.Errorf("the cluster's time is %v ahead, want at most a minute", off)
					}
					task, err := c.WaitCentral().API().Task(t.Context(), "t")
					if err != nil || len(task.Next) == 0 || task.Next[0].Sub(time.Now().Add(tt.right)) > time.Minute {
						t.Errorf("the task is next due at %v (%v), want within a minute", task.Next, err)
					}
					c.WaitSame()
				})
			})
		}
	}
}

func TestStatusNamesOnlyTheWrongClock(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var clocks []*wrongClock
		c := New(t, 2, func(n *Node) {
			w := &wrongClock{}
			clocks = append(clocks, w)
			n.Now = w.now
		})
		c.WaitSame()
		clocks[1].set(2 * time.Hour)
		time.Sleep(3 * time.Second)
		for _, n := range c.Up() {
			st, err := n.API().Status(t.Context(), api.Stale())
			const want = "the clock of n2 is 2h0m0s ahead of the cluster's time"
			all := strings.Join(st.Warnings, "\n")
			if err != nil || strings.Count(all, "the clock of") != 1 || !strings.Contains(all, want) {
				t.Errorf("the status of %s: %v, warnings %q; want only %q", n.Name, err, st.Warnings, want)
			}
		}
		clocks[1].set(0)
		time.Sleep(3 * time.Second)
		st, err := c.Node(1).API().Status(t.Context(), api.Stale())
		if err != nil || strings.Contains(strings.Join(st.Warnings, ""), "clock") {
			t.Errorf("the status after the clock was corrected: %v, warnings %q; want none about clocks", err, st.Warnings)
		}
	})
}

// countSucceededRuns counts the runs of the task that succeeded.
func countSucceededRuns(c *Cluster) (n int) {
	for _, o := range c.WaitCentral().Agent.View().Occurrences("t") {
		if o.State == fsm.OccurrenceSucceeded {
			n++
		}
	}
	return n
}
