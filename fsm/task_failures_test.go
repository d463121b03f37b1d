package fsm

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// importTask returns a task that may overlap itself, has one attempt, and can be triggered externally.
func importTask(name string) Task {
	task := hourlyTask()
	task.Name = name
	task.Attempts = 1
	task.Overlap = OverlapAllow
	task.Triggers = []Trigger{{Kind: TriggerExternal}}
	return task
}

// runs drives the runs of one task through a function that applies commands.
type runs struct {
	view  func() View
	apply func(Command) Result
	task  string
}

func newRuns(t *testing.T, level uint32) (runs, *history) {
	h := newHistory(t, level)
	second := node(2)
	second.FeatureLevel = FeatureLevel
	h.must(&AdmitNode{TokenID: "join", Node: second})
	h.must(&PutTask{Task: importTask("import")})

	apply := func(c Command) Result {
		h.now = h.now.Add(time.Second)
		return h.must(c)
	}
	return runs{view: func() View { return h.f.View() }, apply: apply, task: "import"}, h
}

// request creates a run. With a file, it is an external run with that value.
func (r runs) request(file string) OccurrenceID {
	request := &RequestRun{Task: r.task, External: file != ""}
	if file != "" {
		request.Values = []Pair{{"file", file}}
	}
	r.apply(request)
	return r.view().LastOccurrence(r.task).ID()
}

// start starts a run, and returns the function that ends it.
func (r runs) start(id OccurrenceID) func(succeeds bool) {
	node := r.view().Occurrence(id).Only.Node
	if node == "" {
		node = r.view().Nodes()[0].ID
	}

	fence := r.apply(&ClaimOccurrence{OccurrenceID: id, Attempt: 1, Node: node}).Revision
	r.apply(&StartOccurrence{id, fence, node})
	return func(succeeds bool) {
		r.apply(&FinishOccurrence{OccurrenceID: id, Fence: fence, Node: node, Succeeded: succeeds})
	}
}

func (r runs) fail(file string)    { r.start(r.request(file))(false) }
func (r runs) succeed(file string) { r.start(r.request(file))(true) }

func (r runs) cancel(reason string, ids ...OccurrenceID) {
	for _, id := range ids {
		r.apply(&CancelOccurrence{OccurrenceID: id, Reason: reason})
	}
}

// spread creates a run with a part on each of the two nodes.
func (r runs) spread() (first, second OccurrenceID) {
	first = r.request("")
	r.apply(&SpreadOccurrence{OccurrenceID: first, Places: []Place{{Node: nodeID(1)}, {Node: nodeID(2)}}})
	return first, r.view().LastOccurrence(r.task).ID()
}

// open describes the task's failures, as in "failed a.csv; cancelled on n2".
func (r runs) open() string {
	f := r.view().Failures(r.task)
	if !f.NeedAttention() {
		return ""
	}

	var all []string
	for _, one := range f.Open {
		text := string(one.State)
		for _, value := range one.Values {
			text += " " + value.Value
		}
		if len(one.Nodes) > 0 {
			text += " on " + strings.Join(one.Nodes, ",")
		}
		all = append(all, text)
	}
	return strings.Join(all, "; ")
}

// failures fails runs with and without values, makes up for one, and acknowledges the rest.
func (r *recorder) failures(suffix string) {
	name := "import" + suffix
	r.ok(&PutTask{Task: importTask(name)})

	run := runs{view: func() View { return r.f.View() }, apply: func(c Command) Result { return r.ok(c) }, task: name}
	run.fail("a.csv")
	run.fail("b.csv")
	run.succeed("a.csv")
	r.ok(&Acknowledge{Warning: taskFailedPrefix + name})
	run.cancel(ReasonSuperseded, run.request(""), run.request(""))
	run.fail("")
}

func TestFailureStaysUntilTheSameWorkSucceeds(t *testing.T) {
	one, two := node(1).Name, node(2).Name
	for name, c := range map[string]struct {
		do   func(r runs)
		want string
	}{
		"a later success":            {func(r runs) { r.fail(""); r.succeed("") }, ""},
		"a success of other values":  {func(r runs) { r.fail("a"); r.succeed("b") }, "failed a"},
		"a success of these values":  {func(r runs) { r.fail("a"); r.fail("b"); r.succeed("a") }, "failed b"},
		"a success without values":   {func(r runs) { r.fail("a"); r.fail(""); r.succeed("") }, "failed a"},
		"an import after a schedule": {func(r runs) { r.fail(""); r.succeed("a") }, "failed"},
		"the same failure twice":     {func(r runs) { r.fail("a"); r.fail("a") }, "failed a"},
		"a repetition by hand": {func(r runs) {
			r.fail("a")
			r.apply(&RequestRun{Task: r.task, Values: []Pair{{"file", "a"}}})
			r.start(r.view().LastOccurrence(r.task).ID())(true)
		}, ""},
		"a failed repetition by hand": {func(r runs) {
			r.fail("a")
			r.apply(&RequestRun{Task: r.task, Values: []Pair{{"file", "a"}}})
			r.start(r.view().LastOccurrence(r.task).ID())(false)
		}, "failed a"},
		"a failure that ends late": {func(r runs) {
			end := r.start(r.request(""))
			r.succeed("")
			end(false)
		}, "failed"},
		"a success that began before the failure": {func(r runs) {
			end := r.start(r.request(""))
			r.fail("")
			end(true)
		}, "failed"},
		"an acknowledgment": {func(r runs) {
			r.fail("a")
			r.fail("")
			r.apply(&Acknowledge{Warning: "task_failed/import"})
			r.fail("b")
		}, "failed; failed b"},
		"a removed task": {func(r runs) {
			r.fail("a")
			r.apply(&RemoveTask{Name: r.task})
			r.apply(&PutTask{Task: importTask(r.task)})
		}, ""},
		"one replaced run":  {func(r runs) { r.cancel(ReasonSuperseded, r.request("")) }, ""},
		"two replaced runs": {func(r runs) { r.cancel(ReasonSuperseded, r.request(""), r.request("")) }, "cancelled"},
		"a success between replaced runs": {func(r runs) {
			r.cancel(ReasonSuperseded, r.request(""))
			r.succeed("")
			r.cancel(ReasonSuperseded, r.request(""))
		}, ""},
		"runs that a person cancels": {func(r runs) { r.cancel("", r.request(""), r.request("")) }, ""},
		"a failed first part": {func(r runs) {
			first, second := r.spread()
			r.start(first)(false)
			r.start(second)(true)
		}, "failed on " + one},
		"two failed parts": {func(r runs) {
			first, second := r.spread()
			r.start(second)(false)
			r.start(first)(false)
		}, "failed on " + one + "," + two},
		"half a success": {func(r runs) {
			r.fail("")
			first, second := r.spread()
			r.start(first)(true)
			r.cancel("", second)
		}, "failed"},
		"the parts of one replaced run": {func(r runs) {
			first, second := r.spread()
			r.cancel(ReasonSuperseded, first, second)
		}, ""},
	} {
		r, h := newRuns(t, LevelFailures)
		task := importTask(r.task)
		task.Spread = SpreadAtOnce
		h.must(&PutTask{Task: task})

		c.do(r)
		if got := r.open(); got != c.want {
			t.Errorf("after %s, the failures are %q, want %q", name, got, c.want)
		}
		wantSameAfterRestore(t, h.f)
	}
}

func wantSameAfterRestore(t *testing.T, f *FSM) {
	t.Helper()
	s, err := f.Snapshot()
	testkit.OK(t, err)
	var b bytes.Buffer
	_, err = s.WriteTo(&b)
	testkit.OK(t, err)

	restored := New(Options{})
	testkit.OK(t, restored.Restore(&b))
	if got, want := restored.View().Hash(), f.View().Hash(); got != want {
		t.Errorf("the restored state has the hash %s, want %s", got, want)
	}
}

func TestFailuresBeyondTheLimitAreCountedUntilAcknowledged(t *testing.T) {
	r, h := newRuns(t, LevelFailures)
	h.must(&SetSetting{Key: "scheduler.history", Value: "10"})

	r.fail("")
	for i := range MaxFailures + 2 {
		r.fail(fmt.Sprint(i))
	}
	if f := r.view().Failures(r.task); len(f.Open) != MaxFailures || f.Omitted != 3 || f.Open[0].hasValues() {
		t.Fatalf("%d failures are omitted beside %q, want 3, and the one without values kept", f.Omitted, r.open())
	}

	r.succeed("")
	for i := range MaxFailures + 2 {
		r.succeed(fmt.Sprint(i))
	}
	if f := r.view().Failures(r.task); len(f.Open) > 0 || !f.NeedAttention() {
		t.Errorf("after the successes, the record is %+v, want only the omitted failures", f)
	}

	r.apply(&Acknowledge{Warning: "task_failed/import"})
	if f := r.view().Failures(r.task); f.NeedAttention() {
		t.Errorf("after the acknowledgment, the record is %+v, want no failure", f)
	}
}

func TestFailedLastRunContinuesAtTheNewLevel(t *testing.T) {
	r, h := newRuns(t, LevelFailures-1)
	r.fail("a")
	before := r.view().Failures(r.task).Open

	first := h.f.View().Node(nodeID(1))
	h.must(&ReportNode{ID: first.ID, Addr: first.Addr, Boot: first.Boot + 1, FeatureLevel: LevelFailures})
	h.must(&RaiseFeatureLevel{To: LevelFailures})
	r.succeed("b")

	isSame := func(a, b Failure) bool { return a.Due == b.Due && a.Ended == b.Ended }
	if after := r.view().Failures(r.task); len(before) != 1 || !slices.EqualFunc(after.Open, before, isSame) {
		t.Errorf("the failures are %+v at the new level, want %+v as before", after, before)
	}
}

func TestFailureCanBeAcknowledgedAfterTheClockIsSetBack(t *testing.T) {
	r, h := newRuns(t, LevelFailures)
	correct := h.now
	h.now = h.now.Add(24 * time.Hour)
	r.fail("")

	h.must(&SetClock{To: StampOf(correct)})
	h.now = correct
	r.apply(&Acknowledge{Warning: "task_failed/import"})

	if ended := r.view().Failures(r.task).Open[0].Ended; r.view().Acknowledged("task_failed/import", ended) == nil {
		t.Errorf("the failure of %s is not acknowledged, want it to be", ended.Time())
	}
}
