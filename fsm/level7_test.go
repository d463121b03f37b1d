package fsm

import (
	"bytes"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// TestLevel7CommandsGiveTheirRecordedResults compares the results with testdata/level-7/log.golden. It starts from the final
// snapshot of level 6.
func TestLevel7CommandsGiveTheirRecordedResults(t *testing.T) {
	r := newRecorder(t, filepath.Join("testdata", "level-7"))
	r.next = 1 << 33 // Start above the command IDs that level 6 has used.
	r.restore("../level-6/end.snapshot.gz")
	r.now = r.f.View().At()
	r.try(&IssueToken{ID: "tauthor", Name: "deploy", Hash: make([]byte, 32), Role: RoleAuthor})
	r.toLevel(7)
	r.ok(&IssueToken{ID: "tauthor", Name: "deploy", Hash: make([]byte, 32), Role: RoleAuthor, Documents: []string{"documents/*"}})
	r.libraries()
	r.publications()
	r.writingTasks()
	r.cleaning()
	r.restored()
	r.snapshot("end.snapshot.gz")
	r.compare()
}

func diskID(b byte) []byte { return []byte(strings.Repeat(string(rune(b)), 16)) }

func (r *recorder) libraries() {
	r.ok(
		&PutLibrary{Name: "documents", Copies: 2, Least: 1, Quota: 1 << 20, Ignore: []string{"*.pgo"}},
		&PutLibrary{Name: "static", Copies: 1, Least: 1, Nodes: []string{"fast"}},
		&PutLibrary{Name: "static", Copies: 2, Least: 2},
	)
	r.no(
		&PutLibrary{Name: "documents", Copies: 1, Least: 1, If: Absent}, &PutLibrary{Name: "Documents", Copies: 1, Least: 1},
		&PutLibrary{Name: "a", Copies: 0, Least: 1}, &PutLibrary{Name: "a", Copies: 17, Least: 1},
		&PutLibrary{Name: "a", Copies: 1, Least: 2},
		&PutLibrary{Name: "a", Copies: 1, Least: 1, Quota: -1}, &PutLibrary{Name: "a", Copies: 1, Least: 1, Nodes: []string{"Not a tag"}},
		&PutLibrary{Name: "a", Copies: 1, Least: 1, Ignore: []string{""}},
		&RemoveLibrary{Name: "none"}, &RemoveLibrary{Name: "static", If: 1},
	)
	l := r.f.View().Library("documents").ID()
	r.ok(
		&ReportCarrier{Node: nodeID(1), Library: l, Disk: diskID('1'), Folder: "/srv/usher/documents"},
		&ReportCarrier{Node: nodeID(2), Library: l, Disk: diskID('2'), Folder: "/srv/usher/documents"},
		&ReportCarrier{
			Node: nodeID(2), Library: l, Disk: diskID('2'), Folder: "/srv/usher/documents", Complete: 7, Missing: 1, Problem: "full",
		},
	)
	r.no(
		&ReportCarrier{Node: nodeID(1), Library: l, Disk: diskID('2'), Folder: "/a"},
		&ReportCarrier{Node: nodeID(99), Library: l, Disk: diskID('3'), Folder: "/a"},
		&ReportCarrier{Node: nodeID(1), Library: 1, Disk: diskID('3'), Folder: "/a"},
		&ReportCarrier{Node: nodeID(1), Library: l, Disk: []byte("3"), Folder: "/a"},
	)
}

func put(path string, size int64) FileChange {
	return FileChange{Path: path, Content: Content{byte(size), 1}, Size: size, Changed: 1}
}

// publication stages changes on node 1 and returns the command that publishes them.
func (r *recorder) publication(id byte, changes ...FileChange) *PublishFiles {
	l := r.f.View().Library("documents").ID()
	r.ok(&StageFiles{Node: nodeID(1), Publication: PublicationID{id}, Library: l, Changes: changes})
	return &PublishFiles{Library: "documents", Publication: Publication{ID: PublicationID{id}, Files: len(changes), Disks: r.disks(l)}}
}

func (r *recorder) disks(library uint64) (out []uint64) {
	for _, c := range r.f.View().Carriers(library) {
		out = append(out, c.Number)
	}
	return out
}

func (r *recorder) publications() {
	l := r.f.View().Library("documents").ID()
	deleted := func(path string) FileChange { return FileChange{Path: path, Deleted: true} }
	r.ok(r.publication(1, put("a/b.csv", 10), put("c.csv", 11)))
	r.ok(r.publication(2, put("a/b.csv", 12), deleted("c.csv"), put("C.csv", 13)))
	for _, bad := range [][]FileChange{
		{put("A/x.csv", 1)}, {put("a", 1)}, {put("a/b.csv/c", 1)}, {put("c.csv", 1)}, {deleted("none")}, {put("x", 1), put("X", 1)},
		{put("big", 2<<20)}, {with(put("a/b.csv", 1), func(c *FileChange) { c.If = 1 })}, {with(put("a/b.csv", 1), func(c *FileChange) { c.If = Absent })},
		{put("new/x", 1), put("NEW/y", 1)},
	} {
		r.no(r.publication(3, bad...))
		r.ok(&UnstageFiles{Node: nodeID(1), Publication: PublicationID{3}})
	}
	for _, path := range []string{
		"", "/a", "a/", "a//b", "../a", ".usher/x", ".USHER/x", "a:b", "nul", "a/COM1.txt", "a.", "a ",
		"a\x01", "\xff", strings.Repeat("a/", 65) + "a", strings.Repeat("a", 256), strings.Repeat("a/", 600),
	} {
		r.no(&StageFiles{Node: nodeID(1), Publication: PublicationID{4}, Library: l, Changes: []FileChange{put(path, 1)}})
	}
	good := r.publication(5, put("d.csv", 5))
	r.no(
		&StageFiles{Node: nodeID(2), Publication: PublicationID{5}, Library: l, Changes: []FileChange{put("e", 1)}},
		&StageFiles{Node: nodeID(1), Publication: PublicationID{5}, Library: l, Part: 2, Changes: []FileChange{put("e", 1)}},
		&StageFiles{Node: nodeID(3), Publication: PublicationID{6}, Library: l, Changes: []FileChange{put("e", 1)}},
		&StageFiles{Node: nodeID(1), Publication: PublicationID{6}, Library: l},
		&UnstageFiles{Node: nodeID(2), Publication: PublicationID{5}},
		&StageFiles{Node: nodeID(1), Publication: PublicationID{6}, Library: l, Changes: []FileChange{{Path: "e"}}},
		with2(good, func(c *PublishFiles) { c.Disks = nil }),
		with2(good, func(c *PublishFiles) { c.Disks = []uint64{c.Disks[0], c.Disks[0]} }),
		with2(good, func(c *PublishFiles) { c.Disks = []uint64{1} }), with2(good, func(c *PublishFiles) { c.Files = 2 }),
		with2(good, func(c *PublishFiles) { c.Library = "static" }), with2(good, func(c *PublishFiles) { c.Library = "none" }),
		&PublishFound{Node: nodeID(1), Library: l, Publication: good.Publication},
	)
	r.ok(good)
	r.no(good)
	for i := range 9 { // more versions than are retained
		r.now = r.now.Add(9 * time.Hour)
		r.ok(r.publication(byte(10+i), put("d.csv", int64(20+i))))
	}
}

func with2(c *PublishFiles, change func(*PublishFiles)) *PublishFiles {
	out := *c
	change(&out)
	return &out
}

func (r *recorder) cleaning() {
	r.no(&CleanFiles{Library: "none"})
	r.ok(r.publication(30, FileChange{Path: "C.csv", Deleted: true}))
	r.now = r.now.Add(time.Hour)
	r.ok(&CleanFiles{Library: "documents", Paths: []string{"C.csv", "d.csv", "none"}, Before: StampOf(r.now.Add(-time.Minute))})
	r.publication(31, put("forgotten", 1))
	r.now = r.now.Add(2 * time.Hour)
	r.ok(&SweepFiles{}, &RemoveLibrary{Name: "documents"}, &SweepFiles{})
	r.ok(&PutLibrary{Name: "documents", Copies: 1, Least: 1})
	l := r.f.View().Library("documents").ID()
	r.ok(&ReportCarrier{Node: nodeID(1), Library: l, Disk: diskID('4'), Folder: "/srv/usher/documents"})
	r.ok(r.publication(32, put("a", 1)))
	r.ok(&ReportCarrier{Node: nodeID(1), Library: l})
	r.no(&SweepFiles{})
}

// restored republishes versions that a node has but a recovered state lacks.
func (r *recorder) restored() {
	r.ok(&ReportCarrier{Node: nodeID(1), Library: r.f.View().Library("documents").ID(), Disk: diskID('5'), Folder: "/srv/usher/documents"})
	last := r.f.View().Revision()
	_, err := r.f.RecoverAlone(nodeID(1), StampOf(r.now), Actor{})
	testkit.OK(r.t, err)
	s, err := r.f.Snapshot()
	var b bytes.Buffer
	if err == nil {
		_, err = s.WriteTo(&b)
	}
	testkit.OK(r.t, err)
	r.files["recovered.snapshot.gz"] = b.Bytes()
	r.restore("recovered.snapshot.gz")
	l := r.f.View().Library("documents")
	r.ok(&ReportCarrier{Node: nodeID(1), Library: l.ID(), Disk: diskID('5'), Folder: "/srv/usher/documents"})
	found := func(id byte, was uint64) *PublishFound {
		c := r.publication(id, with(put("a", 2), func(c *FileChange) { c.Was = was }))
		return &PublishFound{Node: nodeID(1), Library: l.ID(), Publication: c.Publication}
	}
	r.no(found(40, last), found(41, 0), found(42, r.f.View().Revision()+1))
	r.ok(found(43, last+3))
}

// writingTasks exercises tasks that write files, and runs that publish them.
func (r *recorder) writingTasks() {
	task := Task{Name: "sales", Document: "sales.qvw", Every: time.Hour, Attempts: 2, Timeout: time.Minute, CatchUp: time.Minute}
	writes := func(files ...string) *PutWritingTask { return &PutWritingTask{Task: task, Writes: files} }
	everywhere := writes("documents/a")
	everywhere.Task.Spread = SpreadAtOnce
	r.no(
		writes("documents"), writes("documents/"), writes("/a"), writes("Documents/a"),
		writes("documents//a"), writes("documents/a\n"), writes("documents/\xff"), writes("none/a"),
		writes(slices.Repeat([]string{"documents/a"}, maxWrites+1)...), everywhere,
		&PutWritingTask{Task: Task{Name: "x"}, Writes: []string{"documents/a"}},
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
		files(func(c *PublishRun) { c.Fence++ }), files(func(c *PublishRun) { c.Node = nodeID(2) }),
		files(func(c *PublishRun) { c.Task = "none" }),
		files(func(c *PublishRun) { c.Files = nil }), files(func(c *PublishRun) { c.Files[0].Library = 1 }),
		files(func(c *PublishRun) { c.Files = append(c.Files, c.Files[0]) }),
		files(func(c *PublishRun) { c.Files[0].Disks = nil }), files(func(c *PublishRun) { c.Files[0].Publication.Files++ }),
		files(func(c *PublishRun) { c.Files = make([]RunFiles, maxRunLibraries+1) }),
	)
	r.ok(files(func(*PublishRun) {}))
	r.no(files(func(*PublishRun) {})) // Publishing again is rejected, because the run has ended.

	// A run cannot publish after it has ended, or after its task has become a spread task.
	late := r.startedRun("sales")
	late.Files = []RunFiles{{Library: l, Publication: r.publication(51, put("sales.qvw", 8)).Publication}}
	r.ok(&PutTask{Task: with(task, func(t *Task) { t.Spread = SpreadInTurn })})
	r.no(&late)
	r.ok(&PutTask{Task: task},
		&FinishOccurrence{OccurrenceID: late.OccurrenceID, Fence: late.Fence, Node: late.Node, Error: "e", Permanent: true})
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
