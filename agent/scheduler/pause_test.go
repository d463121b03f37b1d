package scheduler

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// triggered is a task that only its triggers start.
func triggered(name string, texts ...string) fsm.Task {
	k := every(name, 0)
	k.Triggers = triggers(texts...)
	return k
}

// pauses are the ways to pause and to resume a task.
var pauses = map[string]func(task string, paused bool) fsm.Command{
	"one": func(task string, paused bool) fsm.Command { return &fsm.PauseTask{Name: task, Paused: paused} },
	"all": func(_ string, paused bool) fsm.Command {
		if paused {
			return &fsm.SetSetting{Key: "scheduler.pause", Value: "maintenance"}
		}
		return &fsm.UnsetSetting{Key: "scheduler.pause"}
	},
}

// oneSlot is a cluster that runs one task at a time, each for 10 s.
func oneSlot(t *testing.T) *cluster {
	c := newCluster(t, 1)
	c.nodes[0].work = busyFor(10 * time.Second)
	c.must(&fsm.SetSetting{Key: "scheduler.parallel", Value: "1"})
	c.lead(c.nodes[0])
	return c
}

func (c *cluster) expect(task string, want ...fsm.OccurrenceState) {
	c.t.Helper()
	if got := c.states(task); !slices.Equal(got, want) {
		c.t.Errorf("task %s: states = %v, want %v", task, got, want)
	}
}

// Runs that are waiting for a node do not start during a pause, and the pause does not count as waiting time.
func TestWaitingRunsDoNotBeginInAPause(t *testing.T) {
	for name, pause := range pauses {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				c := oneSlot(t)
				c.put(triggered("a", "external"))
				held := []string{"chained", "external", "manual"}
				for _, name := range append(held, "b") {
					k := triggered(name, "external")
					if k.CatchUp = time.Minute; name == "b" || name == "chained" {
						k.Triggers = triggers("after a")
					}
					c.put(k)
				}
				c.must(&fsm.RequestRun{Task: "a"})
				time.Sleep(12 * time.Second) // by now task b is running
				c.must(&fsm.RequestRun{Task: "external", External: true})
				c.must(&fsm.RequestRun{Task: "manual"})
				for _, name := range held {
					c.must(pause(name, true))
				}
				time.Sleep(5 * time.Minute)
				c.expect("b", fsm.OccurrenceSucceeded)
				for _, name := range held {
					c.expect(name, fsm.OccurrencePending)
					v := c.truth.View()
					if why := WaitReason(v, c.peers(), nil, time.Now(), v.Task(name), v.LastOccurrence(name)); why != "the task is paused" {
						t.Errorf("task %s: WaitReason = %q, want that the task is paused", name, why)
					}
				}
				for _, name := range held {
					c.must(pause(name, false))
				}
				time.Sleep(time.Minute)
				for _, name := range held {
					c.expect(name, fsm.OccurrenceSucceeded)
				}
			})
		})
	}
}

// A retry waits for the end of the pause. A run that is requested manually during the pause does not wait, nor do its retries.
func TestRetriesDoNotBeginInAPause(t *testing.T) {
	for name, pause := range pauses {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				c := oneSlot(t)
				c.nodes[0].work = func(_ context.Context, j Job) Outcome {
					if j.Attempt == 1 {
						return Outcome{Err: errors.New("the database is down")}
					}
					return Outcome{}
				}
				c.put(every("t", time.Hour))
				c.must(&fsm.RequestRun{Task: "t"})
				time.Sleep(time.Second)
				c.must(pause("t", true))
				c.must(&fsm.RequestRun{Task: "t"})
				time.Sleep(time.Minute)
				c.expect("t", fsm.OccurrencePending, fsm.OccurrenceSucceeded)
				c.must(pause("t", false))
				time.Sleep(time.Second)
				c.expect("t", fsm.OccurrenceSucceeded, fsm.OccurrenceSucceeded)
			})
		})
	}
}

// The central node may have decided just before a pause or a drain. The worker does not act on such a claim.
func TestClaimRacingWithPauseOrDrainIsNotStarted(t *testing.T) {
	for name, cmd := range map[string]fsm.Command{
		"pause":     pauses["one"]("t", true),
		"pause all": pauses["all"]("t", true),
		"drain":     &fsm.SetNodeState{ID: nodeName(0), State: peer.StateDraining},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				c := newCluster(t, 1)
				c.put(triggered("t", "external"))
				c.must(&fsm.RequestRun{Task: "t"})
				c.must(cmd)
				c.must(&fsm.ClaimOccurrence{OccurrenceID: c.occurrences("t")[0].ID(), Attempt: 1, Node: nodeName(0), Engine: "builtin"})
				c.lead(c.nodes[0])
				time.Sleep(time.Minute)
				c.expect("t", fsm.OccurrencePending)
			})
		})
	}
}

// These tests repeat situations that users of other schedulers have reported.

// Kubernetes CronJob: an edit to a time that has just passed starts the job at once.
func TestReschedulingTaskToAPastTimeStartsNoRun(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := oneSlot(t)
		k := every("t", 0)
		k.Cron = "30 0 * * *"
		c.put(k)
		time.Sleep(10 * time.Minute)
		k.Cron = "5 0 * * *"
		c.put(k)
		time.Sleep(30 * time.Minute)
		c.expect("t")
	})
}

// Airflow: running a paused job by hand, and resuming it, also runs the time that passed during the pause.
func TestResumingAfterManualRunDoesNotRunTimesMissedInPause(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := oneSlot(t)
		c.put(every("t", 10*time.Minute))
		c.must(&fsm.PauseTask{Name: "t", Paused: true})
		time.Sleep(11 * time.Minute)
		c.must(&fsm.RequestRun{Task: "t"})
		c.must(&fsm.PauseTask{Name: "t"})
		time.Sleep(5 * time.Minute)
		c.expect("t", fsm.OccurrenceSucceeded)
	})
}

// Dkron: a job that must not overlap runs twice if it is started by hand, or after the scheduler has moved.
func TestManualRunDoesNotOverlapActiveRunAfterLeaderChange(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 2)
		for _, m := range c.nodes {
			m.work = busyFor(40 * time.Second)
		}
		c.put(every("t", 5*time.Minute))
		c.lead(c.nodes[0])
		time.Sleep(5*time.Minute + time.Second)
		c.must(&fsm.RequestRun{Task: "t"})
		c.lead(c.nodes[1])
		time.Sleep(30 * time.Second)
		c.expect("t", fsm.OccurrenceStarted, fsm.OccurrencePending)
		time.Sleep(time.Minute)
		c.expect("t", fsm.OccurrenceSucceeded, fsm.OccurrenceSucceeded)
	})
}
