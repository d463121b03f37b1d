package fsm

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

// touches touches a file in the library whole, and then replaces it on the condition of its first version.
func (r *recorder) touches(raised bool) {
	l := r.f.View().Library("whole")
	n, name := r.f.View().Carriers(l.ID())[0].Node, fmt.Sprint("touched-", raised)
	stage := func(i int, change FileChange) Command {
		p := Publication{ID: PublicationID{113, byte(i), byte(len(name))}, Files: 1, Disks: r.disks(l.ID())}
		r.ok(&StageFiles{Node: n, Publication: p.ID, Library: l.ID(), Changes: []FileChange{change}})
		return &PublishFound{n, l.ID(), p}
	}
	for i := range 5 {
		r.ok(stage(i, touched(name, 1, i+1, 0)))
	}
	expect := r.no
	if raised {
		expect = func(all ...Command) { r.ok(all...) }
	}
	expect(stage(5, touched(name, 2, 1, r.f.View().File(l.ID(), name).Created)))
	expect(&PutWritingTask{Writes: []string{WritesNothing}, Task: Task{
		Name: name, Document: "d", Every: time.Hour, Start: 1, Attempts: 1, Timeout: time.Hour, CatchUp: time.Hour,
		Overlap: OverlapSkip, Missed: MissedSkip,
	}})
}

func touched(path string, size int64, at int, revision uint64) FileChange {
	c := put(path, size)
	c.Changed, c.If = Stamp(at), Match(revision)
	return c
}

// publish publishes changes a second later.
func (h *history) publish(changes ...FileChange) error {
	l := h.library().ID()
	h.serial++
	h.now = h.now.Add(time.Second)
	p := Publication{ID: PublicationID{2, h.serial}, Files: len(changes), Disks: []uint64{h.f.View().Carriers(l)[0].Number}}
	for i, part := range slices.Collect(slices.Chunk(changes, 400)) {
		if err := h.do(&StageFiles{Node: nodeID(1), Publication: p.ID, Library: l, Part: i, Changes: part}).Err(); err != nil {
			return err
		}
	}
	return h.do(&PublishFound{nodeID(1), l, p}).Err()
}

func (h *history) sizes(path string) []int64 {
	all := map[int64]bool{}
	for _, v := range h.file(path).Versions() {
		all[v.Size] = true
	}
	delete(all, 0)
	return slices.Sorted(maps.Keys(all))
}

// The files a and b get the same contents at the same times, but only a is touched.
func TestOnlyNewContentDisplacesContent(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	h, rng := newHistory(t, LevelTrees), rand.New(rand.NewPCG(1, 2))
	size, truth := int64(1), map[Stamp]FileChange{}
	h.publish(put("a", size), put("b", size))
	for i := 2; i < 250; i++ {
		h.now = h.now.Add(time.Duration(rng.IntN(12)) * time.Hour)
		before, was := h.sizes("a"), size
		switch rng.IntN(8) {
		case 0:
			size = int64(i)
		case 1:
			size = before[rng.IntN(len(before))]
		}
		changes := []FileChange{touched("a", size, i, 0)}
		if size != was {
			changes = append(changes, put("b", size))
		}
		testkit.OK(t, h.publish(changes...))
		truth[StampOf(h.now)] = changes[0]
		after := h.sizes("a")
		if !slices.Equal(after, h.sizes("b")) || slices.Contains(before, size) && !slices.Equal(after, before) {
			t.Fatalf("step %d: publishing %d has turned the contents %v into %v; without touches, they are %v", i, size, before, after, h.sizes("b"))
		}
		if n := len(h.file("a").Versions()); len(after) > 6 || n > 24 {
			t.Fatalf("step %d: the history has %d contents in %d versions, want at most 6 in 24", i, len(after), n)
		}
		for at, want := range truth {
			is, known := h.file("a").VersionAt(at)
			_, wantKnown := h.file("b").VersionAt(at)
			exact := is.Until == 0 || at < is.Until
			if right := is.Size == want.Size && exact == (is.Changed == want.Changed); known != wantKnown || known && !right {
				t.Fatalf("step %d: VersionAt = %+v, %t; want %+v, %t", i, is, known, want, wantKnown)
			}
		}
	}
}

func TestWrongRestoreKeepsTheGoodVersion(t *testing.T) {
	for level, want := range map[uint32][]int64{LevelTrees - 1: {2, 3}, LevelTrees: {1, 2, 3}} {
		h := newHistory(t, level)
		for _, size := range []int64{1, 2, 3, 2, 0, 3} {
			h.save("a", size)
		}
		if got := h.sizes("a"); !slices.Equal(got, want) {
			t.Errorf("at level %d, the history has the contents %v, want %v", level, got, want)
		}
	}
}

func TestOnlyTouchesAreExemptFromConditions(t *testing.T) {
	for name, test := range map[string]struct {
		between   []FileChange
		conflicts bool
	}{
		"touches":            {[]FileChange{touched("a", 1, 2, 0), touched("a", 1, 3, 0)}, false},
		"the same again":     {[]FileChange{put("a", 1)}, true},
		"a save and a touch": {[]FileChange{put("a", 2), touched("a", 2, 2, 0)}, true},
	} {
		h := newHistory(t, LevelTrees)
		h.save("a", 1)
		for _, c := range test.between {
			h.publish(c)
		}
		if err := h.publish(touched("a", 9, 1, h.file("a").Created)); IsCode(err, CodeConflict) != test.conflicts {
			t.Errorf("after %s, a conditional change gives %v, want a conflict: %t", name, err, test.conflicts)
		}
	}
}

func TestTouchesDoNotCountTowardTheLimitOfChanges(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	h := newHistory(t, LevelTrees)
	all := func(size int64, at int) (out []FileChange) {
		for i := range MaxPublished + 1 {
			c := touched(fmt.Sprint(i), size, at, 0)
			if row := h.file(c.Path); row != nil {
				c.If = Match(row.Modified)
			}
			out = append(out, c)
		}
		return out
	}
	h.publish(all(1, 1)[1:]...)
	if err := h.publish(all(1, 2)...); err != nil {
		t.Errorf("one new file and %d touches: %v, want no error", MaxPublished, err)
	}
	if err := h.publish(all(2, 3)...); !IsCode(err, CodeLimit) {
		t.Errorf("%d new contents: %v, want CodeLimit", MaxPublished+1, err)
	}
}

func TestTouchIsNoDeployment(t *testing.T) {
	h := newAppHistory(t)
	h.upgrade(LevelTrees)
	h.deploy(DeploymentStarted, put("a/main", 1))
	h.publish(appsLibrary, touched("a/main", 1, 2, 0))
	if all := h.f.View().Deployments("a"); len(all) != 1 {
		t.Errorf("after a touch, the deployments are %+v, want one", all)
	}
}
