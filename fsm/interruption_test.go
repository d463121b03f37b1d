package fsm

import (
	"testing"
	"time"
)

func programTask(name, tag string, writes ...string) *PutWritingTask {
	t := hourlyTask()
	t.Name, t.Tag, t.Action, t.Program, t.Document, t.Attempts = name, tag, ActionExec, "p", "", 1
	return &PutWritingTask{Task: t, Writes: writes}
}

// interruptions loses one run of a direct program, ends another with unpublished changes, and abandons their work.
func (r *recorder) interruptions(name string, raised bool) {
	name = "interrupted-" + name
	n, other := r.f.View().Nodes()[0].ID, r.f.View().Nodes()[1].ID
	library := r.ok(&PutLibrary{Name: name, Mode: ModeFolder, Copies: 1, Least: 1}).Revision
	r.ok(&ReportCarrier{Node: n, Library: library, Disk: []byte(name[len(name)-16:]), Folder: "/" + name}, programTask(name, "", WritesDirect))

	start := func() (OccurrenceID, uint64) {
		r.ok(&RequestRun{Task: name})
		id := r.f.View().OpenOf(name)[0].ID()
		fence := r.ok(&ClaimOccurrence{OccurrenceID: id, Attempt: 1, Node: n}).Revision
		r.ok(&StartOccurrence{id, fence, n})
		return id, fence
	}
	id, fence := start()
	r.now = r.now.Add(LeaseLost + LeaseGrace)
	r.ok(&LoseOccurrence{OccurrenceID: id, Fence: fence})
	id, fence = start()
	r.ok(&FinishOccurrence{OccurrenceID: id, Fence: fence, Node: n, Unpublished: true})
	if got := len(r.f.View().Interruptions()) > 0; got != raised {
		r.t.Errorf("%s: there are interruptions: %t, want %t", name, got, raised)
	}
	if !raised {
		return
	}

	r.no(&RequestRunAt{Task: name, Only: Place{Node: other}}, &AbandonWork{ID: "unknown"})
	r.ok(&PutOneWriterLibrary{Library: PutLibrary{Name: name, Mode: ModeFolder, Copies: 1, Least: 1}, Patterns: []string{"*"}})
	home := HomeRequest{Node: n, Library: library, Document: "app"}
	r.no(&MarkHome{home, true})
	home.Fence = r.ok(&ClaimHome{home}).Revision
	r.ok(&MarkHome{home, true})
	r.no(&LoseHomes{Node: n, Library: library})

	seen := r.ok(&AbandonWork{ID: n}).Revision
	r.no(&PublishFound{Node: n, Library: library})
	r.ok(&EndInterruptions{Node: n, Library: library, Seen: seen})
	r.no(&EndInterruptions{Node: other, Library: library, Seen: seen})
}

// start begins a run on the only node.
func (h *history) start(request Command, task string) (OccurrenceID, uint64) {
	h.must(request)
	id := h.f.View().OpenOf(task)[0].ID()
	fence := h.must(&ClaimOccurrence{OccurrenceID: id, Attempt: 1, Node: nodeID(1)}).Revision
	h.must(&StartOccurrence{id, fence, nodeID(1)})
	return id, fence
}

func (h *history) lose(id OccurrenceID, fence uint64) {
	h.now = h.now.Add(LeaseLost + LeaseGrace + time.Second)
	h.must(&LoseOccurrence{OccurrenceID: id, Fence: fence})
}

func TestInterruptionHoldsUpOnlyItsGroup(t *testing.T) {
	tasks := []*PutWritingTask{
		programTask("d", "", WritesDirect), programTask("w", "", "l/out"), programTask("u", ""), programTask("t", "heavy", WritesDirect),
		programTask("n", "", WritesNothing), programTask("p", "", "plain/out"), programTask("b", "", "l/out", "plain/out"),
		{Task: hourlyTask(), Writes: []string{WritesDirect}},
	}
	for lost, want := range map[string]string{"d": "dw", "w": "dw", "u": "u", "t": "t", "n": "", "p": "", "b": "", hourlyTask().Name: ""} {
		h := newHistory(t, LevelInterruptions)
		h.must(&PutLibrary{Name: "plain", Mode: ModePublish, Copies: 1, Least: 1})
		for _, task := range tasks {
			h.must(task)
		}

		id, fence := h.start(&RequestRun{Task: lost}, lost)
		h.must(&CancelOccurrence{OccurrenceID: id}) // The history then hides the loss.
		h.lose(id, fence)

		v, got := h.f.View(), ""
		for _, task := range tasks {
			if v.HasGroup(&task.Task) && v.AwaitedBy(&task.Task, v.Interruptions()) != nil {
				got += task.Task.Name
			}
		}
		if got != want {
			t.Errorf("after the loss of %s, the tasks %q wait, want %q", lost, got, want)
		}
	}
}

func TestInterruptionEndsOnlyOnceItsNodeHasDealtWithEachLibrary(t *testing.T) {
	h := newHistory(t, LevelInterruptions)
	n, first := nodeID(1), h.library().ID()
	second := h.must(&PutLibrary{Name: "m", Mode: ModeFolder, Copies: 1, Least: 1}).Revision
	h.must(&ReportCarrier{Node: n, Library: second, Disk: diskID('2'), Folder: "/m"})
	h.must(programTask("a", "", WritesDirect))
	h.must(programTask("b", "", WritesDirect))
	want := func(when string, waits, inFirst, inSecond bool) {
		t.Helper()
		v := h.f.View()
		got := [3]bool{v.AwaitedBy(v.Task("a"), v.Interruptions()) != nil, v.IsReleased(n, first), v.IsReleased(n, second)}
		if want := [3]bool{waits, inFirst, inSecond}; got != want {
			t.Errorf("%s: the group waits, and the node must discard in each library: %v, want %v", when, got, want)
		}
	}

	h.lose(h.start(&RequestRunAt{Task: "a", Only: Place{Node: n}}, "a"))
	want("after a pinned run", false, false, false)

	late, fence := h.start(&RequestRun{Task: "b"}, "b")
	h.lose(h.start(&RequestRun{Task: "a"}, "a"))
	before := h.f.View().Revision()
	want("after a loss", true, false, false)

	h.must(&AbandonWork{ID: n})
	h.lose(late, fence)
	h.must(&EndInterruptions{Node: n, Library: first, Seen: before})
	want("after the order, a later loss, and a report from before both", false, true, true)

	seen := h.f.View().Revision()
	h.must(&EndInterruptions{Node: n, Library: first, Seen: seen})
	want("after one library", false, false, true)
	h.must(&EndInterruptions{Node: n, Library: second, Seen: seen})
	if left := h.f.View().Interruptions(); len(left) > 0 {
		t.Errorf("after both libraries, %+v is left, want nothing", left[0])
	}
}

func TestInterruptionEndsWithItsLastLibrary(t *testing.T) {
	h := newHistory(t, LevelInterruptions)
	second := h.must(&PutLibrary{Name: "m", Mode: ModeFolder, Copies: 1, Least: 1}).Revision
	h.must(&ReportCarrier{Node: nodeID(1), Library: second, Disk: diskID('2'), Folder: "/m"})
	h.must(programTask("a", "", WritesDirect))
	h.lose(h.start(&RequestRun{Task: "a"}, "a"))

	for i, name := range []string{"m", h.library().Name} {
		h.must(&RemoveLibrary{Name: name})
		if got := len(h.f.View().Interruptions()); got != 1-i {
			t.Errorf("after the removal of library %s, there are %d interruptions, want %d", name, got, 1-i)
		}
	}
}
