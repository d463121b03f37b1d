package fsm

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

func task(name string, triggers ...string) Task {
	t := Task{Name: name, Document: name, Attempts: 1, Timeout: time.Minute, CatchUp: time.Hour}
	for _, text := range triggers {
		g, err := ParseTrigger(text)
		if err != nil {
			panic(err)
		}
		t.Triggers = append(t.Triggers, g)
	}
	return t
}

// put creates or updates a task.
func (r *replica) put(t Task) { r.t.Helper(); r.must(&PutTask{Task: t}) }

// work runs a task's pending occurrence one second after the last command, and finishes it with the given result.
func (r *replica) work(name string, succeeded bool) {
	r.t.Helper()
	r.now = r.now.Add(time.Second)
	for _, o := range r.f.View().Occurrences(name) {
		if o.State != OccurrencePending || o.Due > StampOf(r.now) {
			continue
		}
		place := o.Only
		if place.Node == "" {
			place = Place{nodeID(1), "builtin"}
		}
		fence := r.must(&ClaimOccurrence{OccurrenceID: o.ID(), Attempt: 1, Node: place.Node, Engine: place.Engine}).Revision
		r.must(&StartOccurrence{OccurrenceID: o.ID(), Fence: fence, Node: place.Node})
		r.must(&FinishOccurrence{OccurrenceID: o.ID(), Fence: fence, Node: place.Node, Succeeded: succeeded, Error: "e"})
		return
	}
	r.t.Fatalf("task %s has no pending run that is due, want one", name)
}

// records returns a short description of each of a task's occurrences.
func (r *replica) records(name string) []string {
	out := []string{}
	for _, o := range r.f.View().Occurrences(name) {
		line := string(o.State)
		if o.Cause != CauseTime {
			line += " " + string(o.Cause)
		}
		if o.State == OccurrenceSkipped {
			line += ": " + o.Error
		}
		out = append(out, line)
	}
	return out
}

func (r *replica) want(name string, want ...string) {
	r.t.Helper()
	if d := cmp.Diff(append([]string{}, want...), r.records(name)); d != "" {
		r.t.Errorf("runs of task %s (-want +got):\n%s", name, d)
	}
}

func TestAfterTriggerFiresOnlyOnTheMatchingUpstreamResult(t *testing.T) {
	r := newReplica(t).init()
	r.put(task("load", "external"))
	r.put(task("good", "after load"))
	r.put(task("bad", "after load failed", "after load any off"))
	r.put(task("any", "after load any"))
	r.put(task("late", "after load from 2200-01-01T00:00:00Z"))
	run := func(ok bool) {
		r.must(&RequestRun{Task: "load"})
		r.work("load", ok)
	}
	run(true)
	r.want("good", "pending after")
	r.want("bad")
	r.want("any", "pending after")
	r.want("late")
	load := r.f.View().Occurrences("load")[0]
	if o := r.f.View().Occurrences("good")[0]; o.By != load.ID().String() || !o.Manual {
		t.Errorf("dependent run = %+v, want it started by %s", o, load.ID())
	}
	run(false)
	r.want("good", "pending after")
	r.want("bad", "pending after")
	first := r.f.View().Occurrences("any")[0]
	r.want("any", "pending after", fmt.Sprintf("skipped after: the run that %s started has not begun", first.By))
	r.work("good", true)
	r.must(&PauseTask{Name: "good", Paused: true})
	run(true)
	r.want("good", "succeeded after", "skipped after: the task is paused")
	r.must(&PauseTask{Name: "good"})
	r.must(&SetSetting{Key: "scheduler.pause", Value: "month end"})
	run(true)
	r.want("good", "succeeded after", "skipped after: the task is paused", "skipped after: all tasks are paused: month end")
	checkSameState(t, r.f, restored(t, r.f))
}

func TestAllOfTriggerNeedsEverySuccessWithinItsWindow(t *testing.T) {
	r := newReplica(t).init()
	for _, name := range []string{"a", "b"} {
		r.put(task(name, "external"))
	}
	r.put(task("sum", "all-of a b within 10m"))
	run := func(name string, ok bool) {
		r.must(&RequestRun{Task: name})
		r.work(name, ok)
	}
	run("a", true)
	run("a", true)
	run("b", false)
	r.want("sum")
	r.now = r.now.Add(10 * time.Minute)
	run("b", true) // This does not start sum, because the success of task a is too long ago.
	r.want("sum")
	r.put(task("sum", "all-of a b within 10m", "after a failed")) // the trigger keeps its recorded successes
	run("a", true)
	r.want("sum", "pending all-of")
	r.work("sum", true)
	run("a", true) // This does not start sum again, because the success of task b has already been used.
	r.want("sum", "succeeded all-of")
	run("b", true)
	r.want("sum", "succeeded all-of", "pending all-of")
}

func TestContinuousTaskAlwaysHasOnePendingRun(t *testing.T) {
	r := newReplica(t).init()
	r.put(task("t", "continuous 10s"))
	next := func() time.Duration {
		t.Helper()
		open := openOf(r.f.View().txn, "t")
		if len(open) != 1 || open[0].Cause != CauseContinuous {
			t.Fatalf("the task has %d open runs (%v), want one continuous run", len(open), r.records("t"))
		}
		return open[0].Due.Time().Sub(r.now)
	}
	if d := next(); d != 10*time.Second {
		t.Errorf("the first run is due in %s, want 10s", d)
	}
	r.refused(CodeState, &ClaimOccurrence{OccurrenceID: openOf(r.f.View().txn, "t")[0].ID(), Attempt: 1, Node: nodeID(1)})
	r.now = r.now.Add(10 * time.Second)
	r.work("t", false)
	if d := next(); d != 10*time.Second {
		t.Errorf("after a run, the next is due in %s, want 10s", d)
	}
	r.put(task("t", "continuous 10s"))
	r.put(task("t", "continuous 1m"))
	if d := next(); d != time.Minute {
		t.Errorf("after a change, the next run is due in %s, want 1m", d)
	}
	r.want("t", "failed continuous", "skipped continuous: the task was changed", "pending continuous")
	r.put(task("t", "continuous 1m off"))
	r.want("t", "failed continuous", "skipped continuous: the task was changed", "skipped continuous: the task was changed")
	r.put(task("t", "continuous 1m"))
	r.must(&RemoveTask{Name: "t"})
	if open := r.f.View().OpenOccurrences(); len(open) != 0 {
		t.Errorf("a removed task has the open run %+v, want none", open[0])
	}
}

func TestTaskDependenciesRejectCyclesAndMissingTasks(t *testing.T) {
	r := newReplica(t).init()
	r.put(task("a", "every 1h"))
	r.put(task("b", "after a"))
	r.put(task("c", "all-of a b within 1h"))
	for _, bad := range []Task{
		task("a", "after a"), task("a", "after c"), task("a", "every 1h", "after c off"),
		task("b", "after c any"), task("d", "after nobody"),
		task("d"), task("d", "continuous 1s", "continuous 2s"),
	} {
		r.refused(CodeInvalid, &PutTask{Task: bad})
	}
	res := r.do(&PutTask{Task: task("a", "after c")})
	want := "the tasks would start each other for ever: a -> c -> a"
	if res.Message != want && res.Message != "the tasks would start each other for ever: a -> b -> c -> a" {
		t.Errorf("PutTask with a cycle is rejected with %q, want %q", res.Message, want)
	}
	r.refused(CodeState, &RemoveTask{Name: "a"})
	r.must(&RemoveTask{Name: "c"})
	r.must(&RemoveTask{Name: "b"})
	r.must(&RemoveTask{Name: "a"})
}

func TestExternalRunNeedsAnEnabledTriggerAndValidValues(t *testing.T) {
	r := newReplica(t).init()
	r.put(task("t", "external"))
	r.put(task("u", "every 1h", "external off"))
	values := []Pair{{"region", "north"}}
	r.must(&RequestRun{Task: "t", External: true, Values: values})
	if o := r.f.View().Occurrences("t")[0]; o.Cause != CauseExternal || o.By != "token:admin" || !cmp.Equal(o.Values, values) {
		t.Errorf("external run = %+v, want its cause, caller and values", o)
	}
	r.refused(CodeState, &RequestRun{Task: "u", External: true})
	r.must(&RequestRun{Task: "u"})
	for _, bad := range [][]Pair{
		{{"", ""}}, {{"a", "\x00"}}, {{"a", "\xff"}}, {{"A", ""}}, {{"a", ""}, {"a", ""}}, {{"a", strings.Repeat("a", maxValueBytes)}},
	} {
		r.refused(CodeInvalid, &RequestRun{Task: "t", Values: bad})
	}
	r.must(&PauseTask{Name: "t", Paused: true})
	r.refused(CodeState, &RequestRun{Task: "t", External: true})
	r.must(&RequestRun{Task: "t"})
}

func TestRequestedRunRecordsItsCommandsRevision(t *testing.T) {
	r := newReplica(t).init()
	r.put(task("t", "external"))
	rev := r.must(&RequestRun{Task: "t"}).Revision
	for _, f := range []*FSM{r.f, restored(t, r.f)} {
		if o := f.View().Occurrences("t")[0]; o.Asked != rev {
			t.Errorf("requested run = %+v, want Asked to be revision %d", o, rev)
		}
	}
}

// TestSpreadTaskRunsOnceOnEachNodeOrEngine checks that a spread task has one occurrence per place, and that dependent tasks wait for all
// of them.
func TestSpreadTaskRunsOnceOnEachNodeOrEngine(t *testing.T) {
	for _, spread := range []Spread{SpreadInTurn, SpreadAtOnce} {
		r := newReplica(t).init()
		r.must(&AdmitNode{TokenID: "join", Node: node(2)})
		all := task("all", "external")
		all.Spread = spread
		r.put(all)
		r.put(task("next", "after all"))
		r.put(task("sorry", "after all failed"))
		r.must(&RequestRun{Task: "all"})
		id := r.f.View().Occurrences("all")[0].ID()
		places := []Place{{nodeID(1), "builtin"}, {nodeID(2), "builtin"}}
		r.refused(CodeInvalid, &SpreadOccurrence{OccurrenceID: id})
		r.refused(CodeInvalid, &SpreadOccurrence{OccurrenceID: id, Places: []Place{places[0], places[0]}})
		r.must(&SpreadOccurrence{OccurrenceID: id, Places: places})
		r.refused(CodeConflict, &SpreadOccurrence{OccurrenceID: id, Places: places})
		parts := r.f.View().Occurrences("all")
		if len(parts) != 2 || parts[0].ID() != id || parts[1].Of != id.Due || parts[1].Only != places[1] {
			t.Fatalf("the spread run has the parts %+v, want one for each of the two places", parts)
		}
		r.refused(CodeState, &ClaimOccurrence{OccurrenceID: id, Attempt: 1, Node: nodeID(2), Engine: "builtin"})
		r.now = r.now.Add(time.Second)
		claim := func(i int) *ClaimOccurrence {
			return &ClaimOccurrence{OccurrenceID: parts[i].ID(), Attempt: 1, Node: places[i].Node, Engine: "builtin"}
		}
		one := r.must(claim(0)).Revision
		if spread == SpreadInTurn {
			r.refused(CodeState, claim(1))
		} else {
			two := r.must(claim(1)).Revision
			r.must(&StartOccurrence{OccurrenceID: parts[1].ID(), Fence: two, Node: nodeID(2)})
			r.must(&FinishOccurrence{OccurrenceID: parts[1].ID(), Fence: two, Node: nodeID(2), Error: "e"})
		}
		r.must(&StartOccurrence{OccurrenceID: id, Fence: one, Node: nodeID(1)})
		r.must(&FinishOccurrence{OccurrenceID: id, Fence: one, Node: nodeID(1), Succeeded: true})
		if spread == SpreadInTurn {
			r.want("next")
			r.work("all", true)
			r.want("next", "pending after")
		} else {
			r.want("next")
			r.want("sorry", "pending after")
		}
	}
}

func TestHistoryLimitEvictsOldestRunsOfAllTasks(t *testing.T) {
	r := newReplica(t).init()
	r.must(&SetSetting{Key: "scheduler.history_total", Value: "5"})
	for i := range 4 {
		r.put(task(fmt.Sprint("t", i), "external"))
	}
	for i := range 12 {
		name := fmt.Sprint("t", i%4)
		r.must(&RequestRun{Task: name})
		r.work(name, true)
	}
	r.want("t0", "succeeded")
	r.want("t3", "succeeded", "succeeded")
	r.must(&SetSetting{Key: "scheduler.history_age", Value: "2s"})
	r.must(&RequestRun{Task: "t1"})
	r.work("t1", true)
	r.want("t0")
	r.want("t1", "succeeded")
	if r.f.ended != 3 || restored(t, r.f).ended != 3 {
		t.Errorf("%d ended runs are counted, and %d after a restore; want 3", r.f.ended, restored(t, r.f).ended)
	}
}

func TestTaskSecretCannotBeRemovedWhileInUse(t *testing.T) {
	r := newReplica(t).init()
	r.refused(CodeConflict, &SealTaskSecret{Name: "hook", KeyID: 99, Sealed: []byte("x")})
	r.must(&SealTaskSecret{Name: "hook", KeyID: 1, Sealed: []byte("x")})
	call := task("call", "every 1h")
	call.Document, call.Action = "", ActionHTTP
	call.Call = Call{Method: "POST", URL: "https://example.com/", Header: []Pair{{"Authorization", "Bearer ${secret:hook}"}}}
	r.put(call)
	r.refused(CodeState, &ForgetTaskSecret{Name: "hook"})
	r.must(&RemoveTask{Name: "call"})
	r.must(&ForgetTaskSecret{Name: "hook"})
	r.refused(CodeNotFound, &ForgetTaskSecret{Name: "hook"})
}

// spreadOver spreads a run of a task over two places and returns its occurrences.
func (r *replica) spreadOver(name string) []*Occurrence {
	r.t.Helper()
	r.must(&RequestRun{Task: name})
	id := r.f.View().OpenOf(name)[0].ID()
	r.must(&SpreadOccurrence{OccurrenceID: id, Places: []Place{{nodeID(1), "builtin"}, {nodeID(2), "builtin"}}})
	return r.f.View().OpenOf(name)
}

func TestOnlyStartedRunsTriggerDependentTasks(t *testing.T) {
	r := newReplica(t).init()
	r.must(&AdmitNode{TokenID: "join", Node: node(2)})
	all := task("all", "external")
	all.Spread, all.Attempts = SpreadAtOnce, 2
	r.put(all)
	r.put(task("next", "after all any"))
	for _, o := range r.spreadOver("all") {
		r.must(&SkipOccurrence{OccurrenceID: o.ID(), State: OccurrenceMissed})
	}
	r.want("next")
	parts := r.spreadOver("all")
	r.must(&CancelOccurrence{OccurrenceID: parts[0].ID()})
	fence := r.must(&ClaimOccurrence{OccurrenceID: parts[1].ID(), Attempt: 1, Node: nodeID(2), Engine: "builtin"}).Revision
	r.must(&StartOccurrence{OccurrenceID: parts[1].ID(), Fence: fence, Node: nodeID(2)})
	r.must(&FinishOccurrence{OccurrenceID: parts[1].ID(), Fence: fence, Node: nodeID(2), Error: "e"})
	r.want("next")
	r.must(&SkipOccurrence{OccurrenceID: parts[1].ID(), State: OccurrenceMissed, Reason: "no node for another attempt"})
	r.want("next", "pending after")
}

func TestSpreadRunIsNotEvictedBeforeItEnds(t *testing.T) {
	for _, bound := range []SetSetting{
		{Key: "scheduler.history", Value: "1"}, {Key: "scheduler.history_total", Value: "1"}, {Key: "scheduler.history_age", Value: "1ms"},
	} {
		r := newReplica(t).init()
		r.must(&AdmitNode{TokenID: "join", Node: node(2)})
		all := task("all", "external")
		all.Spread = SpreadInTurn
		r.put(all)
		r.put(task("next", "after all"))
		r.put(task("sorry", "after all failed"))
		r.must(&bound)
		r.spreadOver("all")
		r.work("all", false)
		r.work("all", true)
		if next, sorry := r.records("next"), r.records("sorry"); len(next) != 0 || len(sorry) != 1 {
			t.Errorf("with %s, a failed part started %v after success and %v after failure, want only the latter", bound.Key, next, sorry)
		}
	}
}

func TestTaskIsNotTriggeredBeforeItsStartTime(t *testing.T) {
	r := newReplica(t).init()
	r.put(task("load", "external"))
	later := task("later", "after load", "external")
	later.Start = StampOf(r.now.Add(time.Hour))
	r.put(later)
	for range 2 {
		r.must(&RequestRun{Task: "load"})
		r.work("load", true)
		if r.now.Before(later.Start.Time()) {
			r.want("later")
			r.refused(CodeState, &RequestRun{Task: "later", External: true})
		}
		r.now = r.now.Add(time.Hour)
	}
	r.want("later", "pending after")
}

func TestTaskSpreadInTurnRunsSequentiallyEvenIfOverlapIsAllowed(t *testing.T) {
	r := newReplica(t).init()
	r.must(&AdmitNode{TokenID: "join", Node: node(2)})
	all := task("all", "external")
	all.Spread, all.Overlap = SpreadInTurn, OverlapAllow
	r.put(all)
	parts := r.spreadOver("all")
	r.must(&ClaimOccurrence{OccurrenceID: parts[0].ID(), Attempt: 1, Node: nodeID(1), Engine: "builtin"})
	r.refused(CodeState, &ClaimOccurrence{OccurrenceID: parts[1].ID(), Attempt: 1, Node: nodeID(2), Engine: "builtin"})
}
