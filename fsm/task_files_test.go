package fsm

import (
	"slices"
	"time"
)

// writingTasks exercises tasks that write files, and runs that publish them.
func (r *recorder) writingTasks() {
	task := Task{Name: "sales", Document: "sales.qvw", Every: time.Hour, Attempts: 2, Timeout: time.Minute, CatchUp: time.Minute}
	writes := func(files ...string) *PutWritingTask { return &PutWritingTask{Task: task, Writes: files} }
	everywhere := writes("documents/a")
	everywhere.Task.Spread = SpreadAtOnce
	r.no(
		writes("documents"), writes("documents/"), writes("/a"), writes("Documents/a"), writes("documents//a"), writes("documents/a\n"), writes("documents/\xff"), writes("none/a"),
		writes(slices.Repeat([]string{"documents/a"}, maxWrites+1)...), everywhere, &PutWritingTask{Task: Task{Name: "x"}, Writes: []string{"documents/a"}},
	)
	r.ok(writes("documents/sales*", "documents/qvd/*"), &PutTask{Task: with(task, func(t *Task) {
		t.Name, t.Every, t.Triggers = "report", 0, []Trigger{{Kind: TriggerAfter, Tasks: []string{"sales"}}}
	})})

	publish, l := r.startedRun("sales"), r.f.View().Library("documents").ID()
	good := r.publication(50, put("sales.qvw", 5), put("qvd/eu.qvd", 6)).Publication
	files := func(change func(*PublishRun)) *PublishRun {
		out := publish
		out.Rows, out.Took, out.Output, out.Files = 7, time.Second, "read", []RunFiles{{Library: l, Publication: good}}
		change(&out)
		return &out
	}
	r.no(
		files(func(c *PublishRun) { c.Fence++ }), files(func(c *PublishRun) { c.Node = nodeID(2) }), files(func(c *PublishRun) { c.Task = "none" }),
		files(func(c *PublishRun) { c.Files = nil }), files(func(c *PublishRun) { c.Files[0].Library = 1 }), files(func(c *PublishRun) { c.Files = append(c.Files, c.Files[0]) }),
		files(func(c *PublishRun) { c.Files[0].Disks = nil }), files(func(c *PublishRun) { c.Files[0].Publication.Files++ }),
		files(func(c *PublishRun) { c.Files = make([]RunFiles, maxRunLibraries+1) }),
	)
	r.ok(files(func(*PublishRun) {}))
	r.no(files(func(*PublishRun) {})) // the run has ended

	// A run cannot publish after it has ended, or after its task has become a spread task.
	late := r.startedRun("sales")
	late.Files = []RunFiles{{Library: l, Publication: r.publication(51, put("sales.qvw", 8)).Publication}}
	r.ok(&PutTask{Task: with(task, func(t *Task) { t.Spread = SpreadInTurn })})
	r.no(&late)
	r.ok(&PutTask{Task: task}, &FinishOccurrence{OccurrenceID: late.OccurrenceID, Fence: late.Fence, Node: late.Node, Error: "e", Permanent: true})
	r.no(&late)
	r.ok(&RemoveTask{Name: "report"}, &RemoveTask{Name: "sales"})
}

// startedRun starts a run of a task on node 1, and returns a partly filled command that ends it.
func (r *recorder) startedRun(task string) PublishRun {
	r.ok(&RequestRun{Task: task})
	open := r.f.View().OpenOf(task)
	id := open[len(open)-1].ID()
	claim := r.ok(&ClaimOccurrence{OccurrenceID: id, Attempt: 1, Node: nodeID(1), Engine: "builtin"})
	r.ok(&StartOccurrence{OccurrenceID: id, Fence: claim.Revision, Node: nodeID(1)})
	return PublishRun{OccurrenceID: id, Fence: claim.Revision, Node: nodeID(1)}
}
