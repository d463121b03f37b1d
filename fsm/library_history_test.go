package fsm

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

// libraryHistory deletes a file in the library whole, and lets it expire if the cluster is at level 12.
func (r *recorder) libraryHistory(raised bool) {
	l := r.f.View().Library("whole")
	n, name := r.f.View().Carriers(l.ID())[0].Node, fmt.Sprint("history-", raised)
	spec := PutLibrary{Name: "whole", Mode: ModeFolder, Copies: 1, Least: 1}
	r.ok(&spec)
	for i, change := range []FileChange{put(name, 1), put(name, 2), {Path: name, Deleted: true}} {
		p := Publication{ID: PublicationID{112, byte(i)}, Files: 1, Disks: r.disks(l.ID())}
		r.ok(&StageFiles{Node: n, Publication: p.ID, Library: l.ID(), Changes: []FileChange{change}}, &PublishFound{n, l.ID(), p})
	}
	if !raised {
		return
	}
	expire := &ExpireFiles{Library: "whole", Paths: []string{name, "shop/state", "none"}}
	r.no(expire, &ExpireFiles{Library: "none"}, &PutExpiringLibrary{Library: spec, KeepDeleted: -1})
	r.ok(&PutExpiringLibrary{Library: spec, KeepDeleted: time.Second}, expire)
}

// history is a replica with the writable library l, of which its node has the only replica.
type history struct {
	*replica
	serial byte
	writes []string // what the tasks of run declare
}

func newHistory(t *testing.T, level uint32) *history {
	h := &history{replica: newReplica(t)}
	n := node(1)
	n.FeatureLevel = level
	h.must(&InitCluster{UUID: "u", Name: "c", Node: n, JoinToken: JoinToken{ID: "join", Uses: 1, Hash: make([]byte, 32), Expires: StampOf(h.now.Add(time.Hour))}})
	h.must(&PutLibrary{Name: "l", Mode: ModeFolder, Copies: 1, Least: 1})
	h.must(&ReportCarrier{Node: nodeID(1), Library: h.library().ID(), Disk: diskID('1'), Folder: "/f"})
	return h
}

func (h *history) library() *Library { return h.f.View().Library("l") }

func (h *history) file(path string) *File { return h.f.View().File(h.library().ID(), path) }

// save publishes a version of the given size a second later. Size 0 deletes the file.
func (h *history) save(path string, size int64) {
	change, l := put(path, size), h.library().ID()
	if h.serial, h.now = h.serial+1, h.now.Add(time.Second); size == 0 {
		change = FileChange{Path: path, Deleted: true}
	}
	p := Publication{ID: PublicationID{1, h.serial}, Files: 1, Disks: []uint64{h.f.View().Carriers(l)[0].Number}}
	h.must(&StageFiles{Node: nodeID(1), Publication: p.ID, Library: l, Changes: []FileChange{change}})
	h.must(&PublishFound{nodeID(1), l, p})
}

// run makes one attempt of a new task, during which work is called.
func (h *history) run(succeeds bool, work func()) {
	h.serial++
	name := fmt.Sprint("t", h.serial)
	task := Task{
		Name: name, Document: "d", Every: time.Hour, Start: StampOf(h.now), Attempts: 1, Timeout: time.Hour, CatchUp: time.Hour,
		Overlap: OverlapSkip, Missed: MissedSkip,
	}
	if h.writes == nil {
		h.must(&PutTask{Task: task})
	} else {
		h.must(&PutWritingTask{Task: task, Writes: h.writes})
	}
	h.must(&RequestRun{Task: name})
	id := OccurrenceID{Task: name, Due: h.f.View().OpenOf(name)[0].Due}
	fence := h.must(&ClaimOccurrence{OccurrenceID: id, Attempt: 1, Node: nodeID(1), Engine: "builtin"}).Revision
	h.must(&StartOccurrence{OccurrenceID: id, Fence: fence, Node: nodeID(1)})
	work()
	finish := &FinishOccurrence{OccurrenceID: id, Fence: fence, Node: nodeID(1), Succeeded: succeeds}
	if !succeeds {
		finish.Error = "failed"
	}
	h.must(finish)
}

func TestFailedRunsDoNotPushTheLastGoodVersionOutOfTheHistory(t *testing.T) {
	h := newHistory(t, levelHistory)
	fail := func() {
		for range 5 {
			h.run(false, func() { h.save("a", 1); h.save("a", 2) })
		}
	}
	want := func(when string, size int64) {
		t.Helper()
		if all := h.file("a").Versions(); len(all) != 4 || !slices.ContainsFunc(all, func(v Version) bool { return v.Size == size }) {
			t.Errorf("%s, the history is %+v; want four versions, one of size %d", when, all, size)
		}
	}
	h.save("a", 100)
	fail()
	want("after a save and failed runs", 100)
	h.run(true, func() { h.save("a", 200) })
	fail()
	want("after a successful run and failed ones", 200)
	h.run(true, fail)
	fail()
	want("after failed runs during another task's successful one", 200)
}

func TestFailedRunsVersionOfADeclaredFileInAWritableLibraryIsProvisionalFromLevel16(t *testing.T) {
	for level, want := range map[uint32]bool{LevelInterruptions - 1: false, LevelInterruptions: true} {
		h := newHistory(t, level)
		h.writes = []string{"l/a"}
		h.run(false, func() { h.save("a", 1) })
		if got := h.file("a").Versions()[0].Provisional; got != want {
			t.Errorf("at level %d, the version is provisional: %t, want %t", level, got, want)
		}
	}
}

func TestVersionAtIsRightOrUnknown(t *testing.T) {
	for _, level := range []uint32{levelHistory - 1, levelHistory} {
		h, rng := newHistory(t, level), rand.New(rand.NewPCG(1, uint64(level)))
		start := StampOf(h.now)
		var saved []Stamp
		for size := range int64(60) {
			h.now = h.now.Add(time.Duration(rng.IntN(12)) * time.Hour)
			h.save("a", size+1)
			saved = append(saved, StampOf(h.now))
			f := h.file("a")
			for i, at := range saved {
				kept := slices.ContainsFunc(f.Versions(), func(v Version) bool { return v.At == at })
				if is, known := f.VersionAt(at); known != kept && (known || level == levelHistory) || known && is.Size != int64(i+1) {
					t.Fatalf("at level %d, VersionAt(save %d of %d) = size %d, %t; want %d, %t", level, i+1, size+1, is.Size, known, i+1, kept)
				}
			}
			if is, known := f.VersionAt(start); !is.Deleted || !known && level == levelHistory {
				t.Fatalf("at level %d, VersionAt(before the first save) = %+v, %t; want a known deletion", level, is, known)
			}
		}
	}
}

func TestDeletedFilesExpireOnlyInNewLibrariesOrOnRequest(t *testing.T) {
	for _, level := range []uint32{levelHistory - 1, levelHistory} {
		h := newHistory(t, level)
		h.save("kept", 1)
		h.save("kept", 2)
		h.save("gone", 1)
		h.save("gone", 0)
		deleted := StampOf(h.now)
		if h.now = h.now.Add(DefaultKeepDeleted); h.f.View().ExpiredFiles(StampOf(h.now)) != nil {
			t.Errorf("at level %d, a file has expired too early", level)
		}
		if h.now = h.now.Add(time.Second); level < levelHistory {
			h.must(&ReportNode{ID: nodeID(1), Addr: node(1).Addr, FeatureLevel: levelHistory})
			h.must(&RaiseFeatureLevel{To: levelHistory})
			h.must(&PutLibrary{Name: "l", Mode: ModeFolder, Copies: 1, Least: 1})
			if c := h.f.View().ExpiredFiles(StampOf(h.now)); c != nil {
				t.Errorf("after an upgrade, %v have expired, want none", c.Paths)
			}
			h.must(&PutExpiringLibrary{Library: PutLibrary{Name: "l", Copies: 1, Least: 1}, KeepDeleted: DefaultKeepDeleted})
		}
		h.must(h.f.View().ExpiredFiles(StampOf(h.now)))
		if purged := h.f.View().Retention(h.library()).Purged; h.file("gone") != nil || len(h.file("kept").Versions()) != 2 || purged != deleted {
			t.Errorf("the rows are %v and %v, purged up to %v; want only kept, with both versions, and %v", h.file("gone"), h.file("kept"), purged, deleted)
		}
	}
}
