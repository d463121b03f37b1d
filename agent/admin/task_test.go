package admin

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// chainOfTasks creates tasks from definitions of the form "NAME: TRIGGER; TRIGGER". A task without triggers gets a schedule.
func (s *sharedState) chainOfTasks(t *testing.T, all ...string) {
	t.Helper()
	for _, text := range all {
		name, triggers, _ := strings.Cut(text, ": ")
		task := fsm.Task{Name: name, Document: "d", Attempts: 1, Timeout: time.Minute, CatchUp: time.Minute}
		if triggers == "" {
			task.Every = time.Hour
		}
		for text := range strings.SplitSeq(triggers, "; ") {
			if g, err := fsm.ParseTrigger(text); err == nil {
				task.Triggers = append(task.Triggers, g)
			} else if triggers != "" {
				t.Fatal(err)
			}
		}
		s.Must(t, &fsm.PutTask{Task: task})
	}
}

// A failed task blocks the tasks that depend on its success, until it is retried or they have run independently.
func TestFailedTaskBlocksItsDependents(t *testing.T) {
	synctest.Test(t, testFailedTaskBlocksItsDependents)
}

func testFailedTaskBlocksItsDependents(t *testing.T) {
	r := newTestCluster(t)
	r.tr.chainOfTasks(t, "load", "orders: after load", "report: after orders",
		"both: all-of load sales within 2h", "tell: after load failed", "clean: after load any",
		"daily: after load; every 1h", "off: after load off; external", "paused: after load")
	r.tr.Must(t, &fsm.PauseTask{Name: "paused", Paused: true})
	c := r.client(n1, r.tok.Viewer)
	held := func() string {
		t.Helper()
		l, err := c.Tasks(t.Context())
		testkit.OK(t, err)
		var out []string
		for _, k := range l.Items {
			if len(k.HeldBy) > 0 {
				out = append(out, k.Name+" by "+strings.Join(k.HeldBy, "+"))
			}
		}
		waiting, err := c.Tasks(t.Context(), api.InState("waiting"))
		if open := len(r.tr.FSM.View().OpenOccurrences()); err != nil || len(waiting.Items) != len(out)+open {
			t.Errorf("Tasks lists %d as waiting with %d blocked and %d open runs, %v; want the sum",
				len(waiting.Items), len(out), open, err)
		}
		return strings.Join(out, ", ")
	}
	expect := func(when, want string) {
		t.Helper()
		if got := held(); got != want {
			t.Errorf("%s: the blocked tasks are %q, want %q", when, got, want)
		}
	}
	expect("before anything has run", "")
	r.tr.Advance(time.Minute)
	r.tr.run(t, "load", "disk full\nand more")
	// Cancel the runs of the tasks "tell" and "clean", which the failure has triggered.
	for _, o := range r.tr.FSM.View().OpenOccurrences() {
		r.tr.Must(t, &fsm.CancelOccurrence{OccurrenceID: o.ID()})
	}
	expect("after the failure", "both by load, orders by load, report by load")

	task, err := c.Task(t.Context(), "orders")
	testkit.OK(t, err)
	var chain []string
	for _, l := range task.Chain {
		chain = append(chain, strings.Join([]string{l.Task, l.State, l.Error, strings.Join(l.HeldBy, "+")}, " "))
	}
	if got := strings.Join(chain, ", "); got != "load failed disk full , report   load" || strings.Join(task.Starts, " ") != "report" {
		t.Errorf("orders has the chain %q and starts %v, want load failed, and report blocked and started", got, task.Starts)
	}

	r.tr.Advance(time.Minute)
	r.tr.run(t, "orders", "no memory") // Run the blocked task manually, and let it fail too.
	expect("after a dependent has failed too", "both by load, report by orders")
	r.tr.Must(t, &fsm.RequestRun{Task: "load"})
	expect("while it is tried again", "report by orders")
	r.tr.Advance(time.Minute)
	r.tr.run(t, "report", "")
	expect("after the last one has run by hand", "")
}

func TestLongTaskChainIsTruncated(t *testing.T) { synctest.Test(t, testLongTaskChainIsTruncated) }

func testLongTaskChainIsTruncated(t *testing.T) {
	r := newTestCluster(t)
	all := []string{"t-00"}
	for i := range 2*api.MaxLinks + 9 {
		all = append(all, "t-"+twoDigits(i+1)+": after t-"+twoDigits(i))
	}
	r.tr.chainOfTasks(t, all...)
	got, err := r.client(n1, r.tok.Viewer).Task(t.Context(), "t-30")
	if err != nil || len(got.Chain) != 2*api.MaxLinks || got.Chain[0].Task != "t-05" ||
		got.Chain[0].Step != -25 || got.Chain[49].Task != "t-55" {
		t.Errorf("Task has a chain of %d tasks, %v; want the 50 from t-05 to t-55", len(got.Chain), err)
	}
}

func twoDigits(n int) string { return string([]byte{'0' + byte(n/10), '0' + byte(n%10)}) }

func TestRepeatingADrainOrPauseWithoutAReasonKeepsTheEarlierReason(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		c, ctx := r.local(n1), t.Context()
		r.tr.failedRun(t, "load")
		for _, step := range [][2]string{{"new disk", "new disk"}, {"", "new disk"}, {"new fan", "new fan"}} {
			give, want := step[0], step[1]
			if n, err := c.Drain(ctx, string(n1), api.StateChange{Reason: give}); err != nil || n.StateReason != want {
				t.Errorf("Drain with the reason %q leaves %q, %v; want %q", give, n.StateReason, err, want)
			}
			if e, err := c.DrainEngine(ctx, peer.MakeEngineID(n1, "builtin"), api.StateChange{Reason: give}); err != nil ||
				e.StateReason != want {
				t.Errorf("DrainEngine with the reason %q leaves %q, %v; want %q", give, e.StateReason, err, want)
			}
			if k, err := c.PauseTask(ctx, "load", give); err != nil || k.Reason != want {
				t.Errorf("PauseTask with the reason %q leaves %q, %v; want %q", give, k.Reason, err, want)
			}
		}
		if n, err := c.Activate(ctx, string(n1), api.StateChange{}); err != nil || n.StateReason != "" {
			t.Errorf("Activate leaves the reason %q, %v; want none", n.StateReason, err)
		}
	})
}

// claimed creates a task, requests a run and assigns the run to n1. It returns the run's ID and the revision of the assignment.
func (s *sharedState) claimed(t *testing.T, task string) (fsm.OccurrenceID, uint64) {
	t.Helper()
	s.Must(t, &fsm.PutTask{Task: fsm.Task{
		Name: task, Document: "d", Every: time.Hour, Attempts: 1, Timeout: time.Minute, CatchUp: time.Minute,
	}})
	s.Must(t, &fsm.RequestRun{Task: task})
	id := s.FSM.View().LastOccurrence(task).ID()
	return id, s.Must(t, &fsm.ClaimOccurrence{OccurrenceID: id, Attempt: 1, Node: n1, Engine: "builtin"}).Revision
}

func TestNodeHidesTheIDsOfRunsOutsideTheTokensScope(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		tags := []string{"fin"}
		r.tr.Must(t, &fsm.UpdateNode{ID: n1, Tags: &tags})
		r.tr.claimed(t, "salaries")
		n, err := r.client(n2, r.token(fsm.RoleOperator, nil, tags)).Node(t.Context(), string(n1))
		if err != nil || !slices.Equal(n.Runs, []string{api.HiddenRun}) {
			t.Errorf("Node has the runs %q, %v; want one hidden run", n.Runs, err)
		}
	})
}

func TestFailedRunWarningSuggestsShowingTheOutput(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		id, fence := r.tr.claimed(t, "load")
		r.tr.Must(t, &fsm.StartOccurrence{OccurrenceID: id, Fence: fence, Node: n1})
		r.tr.Must(t, &fsm.FinishOccurrence{OccurrenceID: id, Fence: fence, Node: n1, Error: "exit status 1", Output: "login refused"})
		for _, want := range []string{"usher task output load", "usher task output " + id.String()} {
			all, err := r.local(n1).Warnings(t.Context())
			if err != nil || !slices.ContainsFunc(all.Items, func(w api.Warning) bool { return w.Next == want }) {
				t.Errorf("Warnings = %+v, %v; want the next step %q", all.Items, err, want)
			}
			// After this request, the task's name alone refers to a newer run, so the advice must give the failed run's ID.
			r.tr.Must(t, &fsm.RequestRun{Task: "load"})
		}
	})
}

func TestScopedTokenMayKeepButNotAddTriggersOnTasksOutsideItsScope(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		r.tr.failedRun(t, "load")
		spec := api.TaskSpec{Document: "sales", Triggers: []string{"after load"}}
		_, err := r.local(n1).PutTask(t.Context(), "own", spec)
		testkit.OK(t, err)
		c := r.client(n2, r.token(fsm.RoleScheduler, []string{"sales"}, nil))
		for _, tt := range []struct {
			task, trigger string
			ok            bool
		}{{"own", "after load", true}, {"own", "after load failed", false}, {"new", "after load", false}} {
			spec.Attempts, spec.Triggers = 5, []string{tt.trigger}
			if _, err := c.PutTask(t.Context(), tt.task, spec); (err == nil) != tt.ok {
				t.Errorf("PutTask(%s) with the trigger %q = %v, want success: %t", tt.task, tt.trigger, err, tt.ok)
			}
		}
	})
}

func TestDayRunsListsRunsOfTheLast24Hours(t *testing.T) {
	synctest.Test(t, testDayRunsListsRunsOfTheLast24Hours)
}

func testDayRunsListsRunsOfTheLast24Hours(t *testing.T) {
	r := newTestCluster(t)
	r.tr.failedRun(t, "old")
	r.tr.Advance(25 * time.Hour)
	c := r.client(n1, r.tok.Viewer)
	expect := func(want string) {
		t.Helper()
		got, err := c.DayRuns(t.Context(), "")
		testkit.OK(t, err)
		text := fmt.Sprintf("%d, %d failed:", got.Ended, got.Failed)
		for _, run := range got.Runs {
			text += " " + run.Task + " " + run.State
		}
		if text != want {
			t.Errorf("DayRuns = %q, want %q", text, want)
		}
	}
	expect("0, 0 failed:")
	r.tr.failedRun(t, "load")
	expect("1, 1 failed: load failed")
	r.tr.run(t, "sales", "") // This run ends at the same time as the previous one.
	expect("2, 1 failed: load failed sales succeeded")
	r.tr.Advance(time.Minute)
	r.tr.Must(t, &fsm.RequestRun{Task: "sales"})
	expect("2, 1 failed: load failed sales succeeded") // A pending run is not listed.
	id := r.tr.FSM.View().LastOccurrence("sales").ID()
	claim := r.tr.Must(t, &fsm.ClaimOccurrence{OccurrenceID: id, Attempt: 1, Node: n2, Engine: "builtin"})
	r.tr.Must(t, &fsm.StartOccurrence{OccurrenceID: id, Fence: claim.Revision, Node: n2})
	expect("2, 1 failed: load failed sales succeeded sales started")
	for node, want := range map[string]int{"alpha": 2, "beta": 1} {
		if got, err := c.DayRuns(t.Context(), node); err != nil || len(got.Runs) != want {
			t.Errorf("DayRuns(%s) = %+v, %v; want %d runs", node, got, err, want)
		}
	}
	part := r.client(n1, r.token(fsm.RoleViewer, []string{"sales"}, nil))
	if got, err := part.DayRuns(t.Context(), ""); err != nil || len(got.Runs) != 2 || got.Ended != 1 || got.Failed != 0 {
		t.Errorf("DayRuns with a token for sales = %+v, %v; want two runs, one ended and none failed", got, err)
	}
	r.tr.Advance(24 * time.Hour)
	expect("0, 0 failed: sales started")
}

// TestRunOutputIsFetchedFromItsNode reads a run's output from another node: one that answers, one that does
// not, and one that was removed.
func TestRunOutputIsFetchedFromItsNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var fence uint64 // set before the first request
		r := newTestCluster(t, func(id peer.ID, c *Config) {
			c.Output = func(of uint64, from int64) (api.OutputPage, error) {
				if id != n2 || of != fence {
					return api.OutputPage{}, fs.ErrNotExist
				}
				return api.OutputPage{Text: []byte("ready\n"[from:]), From: from, Next: 6, Done: true}, nil
			}
		})
		r.tr.Must(t, &fsm.RequestRun{Task: "sales"})
		run := r.tr.FSM.View().Occurrences("sales")[0].ID()
		fence = r.tr.Must(t, &fsm.ClaimOccurrence{OccurrenceID: run, Attempt: 1, Node: n2, Engine: "main"}).Revision
		r.tr.Must(t, &fsm.StartOccurrence{OccurrenceID: run, Fence: fence, Node: n2})
		r.tr.Must(t, &fsm.FinishOccurrence{OccurrenceID: run, Fence: fence, Node: n2, Succeeded: true})
		defer r.close()
		c := r.client(n1, r.tok.Admin)
		defer c.Close()
		ask := func(from int64) (api.Output, error) { return c.Output(context.Background(), run.String(), 0, from) }
		if out, err := ask(2); err != nil || out.Text != "ady\n" || out.Next != 6 || !out.Done || out.Node.Name != "beta" {
			t.Errorf("Output from byte 2 = %+v, %v; want the rest of beta's output", out, err)
		}
		refused := func(code api.Code) {
			t.Helper()
			began := time.Now()
			_, err := ask(0)
			var p *api.Problem
			if !errors.As(err, &p) || p.Code != code || !strings.Contains(p.Detail, "node beta") ||
				time.Since(began) > rest.PeerTimeout+100*time.Millisecond {
				t.Errorf("Output = %v after %s, want %s for node beta within PeerTimeout", err, time.Since(began), code)
			}
		}
		r.net.Cut(r.node[n1].host, r.node[n2].host)
		refused(api.CodeUnreachable)
		r.net.HealAll()
		r.tr.Must(t, &fsm.RemoveNode{ID: n2})
		refused(api.CodeRemoved)
	})
}

func TestTaskAndRunSayWhyTheyWait(t *testing.T) { synctest.Test(t, testTaskAndRunSayWhyTheyWait) }

func testTaskAndRunSayWhyTheyWait(t *testing.T) {
	r := newTestCluster(t, func(_ peer.ID, c *Config) {
		c.WaitReason = func(_ fsm.View, t *fsm.Task, o *fsm.Occurrence) string {
			if o == nil {
				return "due, and no node can run " + t.Name
			}
			return "no node can run " + o.ID().String()
		}
	})
	r.tr.Must(t, &fsm.RequestRun{Task: "sales"})
	id := r.tr.FSM.View().LastOccurrence("sales").ID()
	c := r.client(n1, r.tok.Operator)
	defer c.Close()
	if task, err := c.Task(context.Background(), "sales"); err != nil || task.Waits != "due, and no node can run sales" {
		t.Errorf("Task waits for %q, %v; want the task's reason", task.Waits, err)
	}
	if o, err := c.Occurrence(context.Background(), id.String()); err != nil || o.Waits != "no node can run "+id.String() {
		t.Errorf("Occurrence waits for %q, %v; want the run's reason", o.Waits, err)
	}
	r.tr.Must(t, &fsm.CancelOccurrence{OccurrenceID: id})
	if o, err := c.Occurrence(context.Background(), id.String()); err != nil || o.Waits != "" {
		t.Errorf("a canceled run waits for %q, %v; want no reason", o.Waits, err)
	}
}
