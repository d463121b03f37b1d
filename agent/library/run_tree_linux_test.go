package library

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/fsm"
)

func forBothModes(t *testing.T, test func(t *testing.T, mode string)) {
	for _, mode := range []string{fsm.ModePublish, fsm.ModeFolder} {
		t.Run(mode, func(t *testing.T) { inBubble(t, func(t *testing.T) { test(t, mode) }) })
	}
}

// beginTask defines the task t with one pattern, and begins a run.
func (m *machine) beginTask(pattern string) *Run {
	m.c.t.Helper()
	if pattern != fsm.WritesNothing {
		pattern = "documents/" + pattern
	}
	m.c.mustApply(&fsm.PutWritingTask{Writes: []string{pattern}, Task: fsm.Task{
		Name: "t", Document: "sales", Every: time.Hour, Start: fsm.StampOf(time.Now()), Attempts: 1, Timeout: time.Hour, CatchUp: time.Hour,
		Overlap: fsm.OverlapSkip, Missed: fsm.MissedSkip,
	}})
	writes, _ := m.c.View().DeclaredFiles("t")
	run, err := m.beginRun(RunConfig{Writes: writes})
	testkit.OK(m.c.t, err)
	return run
}

// runTask makes a run whose work succeeds, and lets the nodes settle.
func (m *machine) runTask(pattern string, work func()) error {
	m.c.t.Helper()
	defer sleepAndSettle(30 * time.Second)
	run := m.beginTask(pattern)
	defer run.Close(false)
	work()
	if _, err := run.Flush(m.c.t.Context(), true, false); err != nil {
		return err
	}
	return run.Publish(m.c.t.Context(), m.c.commitRun)
}

// failTask is runTask for work that fails.
func (m *machine) failTask(pattern string, work func()) {
	m.c.t.Helper()
	run := m.beginTask(pattern)
	work()
	run.Close(false)
	sleepAndSettle(30 * time.Second)
}

func wantTrees(t *testing.T, all []*machine, want map[string]string) {
	t.Helper()
	for _, m := range all {
		if d := cmp.Diff(want, treeAt(t, m.dir)); d != "" {
			t.Errorf("the tree of n%d (-want +got):\n%s", m.i, d)
		}
	}
}

func TestRunThatDeclaresOnlySomeFilesKeepsAndRemovesTheirDirectory(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		_, all := stampCluster(t, fsm.ModePublish, time.Unix(1e9, 0), map[string]string{"in/eu/a.csv": "row"})
		testkit.OK(t, all[0].runTask("in/*.csv", func() { all[0].unlink("in/eu/a.csv") }))
		all[1].failTask("in/*.csv", func() { all[1].unlink("in/eu") })
		wantTrees(t, all, map[string]string{"in": isDirectory, "in/eu": isDirectory})
		testkit.OK(t, all[1].runTask("in/*.csv", func() { all[1].unlink("in/eu") }))
		wantTrees(t, all, map[string]string{"in": isDirectory})
	})
}

func TestWhatCannotBeReplicatedFailsEveryRunWithItsName(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for name, work := range map[string]func(m *machine){
		"out/latest": func(m *machine) { os.Symlink("v1", m.at("out/latest")) },
		"out/old":    func(m *machine) { os.Link(m.at("../link"), m.at("out/old")) },                   // with an earlier time, as from rsync -a
		"out/10:30":  func(m *machine) { os.Mkdir(m.at("out/10:30"+strings.Repeat(":", 100)), 0o755) }, // too long to escape
		"out/v1": func(m *machine) {
			os.Rename(m.at("out/v1"), m.at("out/v2"))
			os.Symlink("v2", m.at("out/v1"))
		},
	} {
		inBubble(t, func(t *testing.T) {
			_, all := stampCluster(t, fsm.ModePublish, time.Unix(1e9, 0), map[string]string{"out/v1/a": "row"})
			a, before := all[0], treeAt(t, all[0].dir)
			testkit.OK(t, os.Symlink("v1", a.at("../link")))
			for range 2 {
				err := a.runTask("out", func() { work(a) })
				if !errors.As(err, new(unfitError)) || !strings.Contains(err.Error(), name) {
					t.Errorf("the run ended with %v, want a permanent error that names %s", err, name)
				}
				wantTrees(t, all, before)
			}
		})
	}
}

func TestFailedRunLeavesNoLinkBesideItsPatternAndKeepsAnUnpublishedDirectory(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		_, all := stampCluster(t, fsm.ModePublish, time.Unix(1e9, 0), map[string]string{"out/a.csv": "row"})
		a := all[0]
		testkit.OK(t, os.Mkdir(a.at("out/archive"), 0o755))
		before := treeAt(t, a.dir)
		a.failTask("out/*.csv", func() {
			a.write("out/archive/b.csv", "row")
			os.Symlink("archive", a.at("out/latest"))
		})
		wantTrees(t, all[:1], before)
	})
}

func TestFailedRunKeepsItsLogAndSaysWhere(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		_, all := stampCluster(t, fsm.ModePublish, time.Unix(1e9, 0), map[string]string{"out/job.log": "started"})
		a, before := all[0], treeAt(t, all[0].dir)
		for _, cause := range []string{"the database refused", "no input"} {
			run := a.beginTask("out/")
			a.write("out/job.log", cause)
			note := run.Close(false)
			sleepAndSettle(30 * time.Second)
			if got := strings.Join(textsAtPlaces(t, note), ", "); got != cause {
				t.Errorf("the note %q leads to %q, want %q", note, got, cause)
			}
			wantTrees(t, all, before)
		}
	})
}

func TestTaskThatWritesNothingLeavesPeoplesFilesAlone(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		_, all := stampCluster(t, fsm.ModeFolder, time.Unix(1e9, 0), map[string]string{"notes/a": "old"})
		testkit.OK(t, all[0].runTask(fsm.WritesNothing, func() {
			all[0].write("notes/b", "new")
			all[0].write("notes/Meeting 11:30.txt", "new")
			sleepAndSettle(10 * time.Second)
			all[1].wantFiles("notes/b", "new")
		}))
	})
}

// spareOf returns the copy of some content among the past versions, or nil.
func (m *machine) spareOf(text string) os.FileInfo {
	info, _ := os.Stat(filepath.Join(m.dir, ".usher/past", content.ID(sum(text)).String()))
	return info
}

// nearlyFull leaves ten bytes beyond the reserve of a disk of 100 GiB.
const nearlyFull = 2<<30 + 10

// withSpare runs a test on a single node, after a run that has declared out/archive. free is the free space of its disk of 100 GiB.
func withSpare(t *testing.T, test func(t *testing.T, m *machine, free *atomic.Int64)) {
	inBubble(t, func(t *testing.T) {
		c, free := newCluster(t, 1), new(atomic.Int64)
		m := c.machine(1)
		free.Store(10 << 30)
		m.space = func(string) (int64, int64, error) { return free.Load(), 100 << 30, nil }
		m.start(c)
		c.awaitReplicas(1)
		m.change("out/archive", "rows")
		testkit.OK(t, m.runTask("out", func() { m.write("out/log", "one") }))
		if m.sweepNow(); m.spareOf("rows") == nil || m.spareOf("one") == nil {
			t.Fatal("the run has left no copies for the next one")
		}
		test(t, m, free)
	})
}

func TestRepeatedRunReusesCopiesAndIsUndoneWithoutAnotherNode(t *testing.T) {
	withSpare(t, func(t *testing.T, m *machine, free *atomic.Int64) {
		before := m.spareOf("rows")
		testkit.OK(t, m.runTask("out", func() { m.write("out/log", "two") }))
		if !m.spareOf("rows").ModTime().Equal(before.ModTime()) {
			t.Error("the second run has copied the archive again")
		}
		m.write("out/archive", "junk")
		m.failTask("out", func() {
			m.wantFiles("out/archive", "rows")
			free.Store(nearlyFull)
			m.sweepNow()
			m.write("out/archive", "half")
			m.unlink("out/log")
		})
		m.wantFiles("out/archive", "rows", "out/log", "two")
	})
}

func TestCopiesForLaterRunsGiveWay(t *testing.T) {
	for name, event := range map[string]func(*machine, *atomic.Int64){
		"the disk fills":        func(_ *machine, free *atomic.Int64) { free.Store(nearlyFull); sleepAndSettle(2 * retryEvery) },
		"an upload needs space": func(m *machine, _ *atomic.Int64) { m.Upload(m.c.library().ID(), strings.NewReader(""), 60<<30) },
		"the task is removed":   func(m *machine, _ *atomic.Int64) { m.c.mustApply(&fsm.RemoveTask{Name: "t"}); m.sweepNow() },
	} {
		withSpare(t, func(t *testing.T, m *machine, free *atomic.Int64) {
			testkit.OK(t, m.runTask("out", func() { m.write("out/log", "two") }))
			m.write("out/log", "junk")
			if event(m, free); m.spareOf("rows") != nil || m.spareOf("one") == nil {
				t.Errorf("when %s, want the spare removed and the past version kept", name)
			}
			m.sweepNow()
			m.wantFiles("out/archive", "rows", "out/log", "two")
		})
	}
}
