package admin

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestSecondDrainOrPauseKeepsTheReason(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		c, ctx := r.local(n1), t.Context()
		r.tr.failedRun(t, "load")
		for _, step := range [][2]string{{"new disk", "new disk"}, {"", "new disk"}, {"new fan", "new fan"}} {
			give, want := step[0], step[1]
			if n, err := c.Drain(ctx, string(n1), api.StateChange{Reason: give}); err != nil || n.StateReason != want {
				t.Errorf("node, after %q: %q, %v", give, n.StateReason, err)
			}
			if e, err := c.DrainEngine(ctx, peer.MakeEngineID(n1, "builtin"), api.StateChange{Reason: give}); err != nil || e.StateReason != want {
				t.Errorf("engine, after %q: %q, %v", give, e.StateReason, err)
			}
			if k, err := c.PauseTask(ctx, "load", give); err != nil || k.Reason != want {
				t.Errorf("task, after %q: %q, %v", give, k.Reason, err)
			}
		}
		if n, err := c.Activate(ctx, string(n1), api.StateChange{}); err != nil || n.StateReason != "" {
			t.Errorf("activated: %q, %v", n.StateReason, err)
		}
	})
}

// claimed requests a run of a new task and assigns it to n1.
func (s *sharedState) claimed(t *testing.T, task string) (fsm.OccurrenceID, uint64) {
	t.Helper()
	s.must(t, &fsm.PutTask{Task: fsm.Task{Name: task, Document: "d", Every: time.Hour, Attempts: 1, Timeout: time.Minute, CatchUp: time.Minute}})
	s.must(t, &fsm.RequestRun{Task: task})
	id := s.fsm.View().LastOccurrence(task).ID()
	return id, s.must(t, &fsm.ClaimOccurrence{OccurrenceID: id, Attempt: 1, Node: n1, Engine: "builtin"}).Revision
}

func TestRunsOutsideTheScopeHaveNoNames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		tags := []string{"fin"}
		r.tr.must(t, &fsm.UpdateNode{ID: n1, Tags: &tags})
		r.tr.claimed(t, "salaries")
		n, err := r.client(n2, r.token(fsm.RoleOperator, nil, tags)).Node(t.Context(), string(n1))
		if err != nil || !slices.Equal(n.Runs, []string{api.HiddenRun}) {
			t.Errorf("runs %q, %v", n.Runs, err)
		}
	})
}

func TestWarningPointsToTheOutput(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		id, fence := r.tr.claimed(t, "load")
		r.tr.must(t, &fsm.StartOccurrence{OccurrenceID: id, Fence: fence, Node: n1})
		r.tr.must(t, &fsm.FinishOccurrence{OccurrenceID: id, Fence: fence, Node: n1, Error: "exit status 1", Output: "login refused"})
		for _, want := range []string{"usher task output load", "usher task output '" + id.String() + "'"} {
			all, err := r.local(n1).Warnings(t.Context())
			if err != nil || !slices.ContainsFunc(all.Items, func(w api.Warning) bool { return w.Next == want }) {
				t.Errorf("want %q in %+v, %v", want, all.Items, err)
			}
			r.tr.must(t, &fsm.RequestRun{Task: "load"}) // the name alone now means another run
		}
	})
}

func TestLimitedTokenKeepsATriggerOutsideItsScope(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		r.tr.failedRun(t, "load")
		spec := api.TaskSpec{Document: "sales", Triggers: []string{"after load"}}
		if _, err := r.local(n1).PutTask(t.Context(), "own", spec); err != nil {
			t.Fatal(err)
		}
		c := r.client(n2, r.token(fsm.RoleScheduler, []string{"sales"}, nil))
		for _, tt := range []struct {
			task, trigger string
			ok            bool
		}{{"own", "after load", true}, {"own", "after load failed", false}, {"new", "after load", false}} {
			spec.Attempts, spec.Triggers = 5, []string{tt.trigger}
			if _, err := c.PutTask(t.Context(), tt.task, spec); (err == nil) != tt.ok {
				t.Errorf("task %s, %s: %v", tt.task, tt.trigger, err)
			}
		}
	})
}
