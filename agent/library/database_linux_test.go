package library

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
)

// These tests write the files that SQLite would leave. TestKilledWriterNeverCorruptsSQLite in scripts/e2e repeats them with SQLite itself.

// inBothModes runs a test in a library of each mode whose two nodes have the database a.db.
func inBothModes(t *testing.T, test func(t *testing.T, a, b *machine)) {
	for name, spec := range map[string]fsm.PutLibrary{"publish": {}, "folder": {Mode: fsm.ModeFolder}} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, 2)
				spec.Name, spec.Copies, spec.Least = "documents", 2, 1
				c.mustApply(&spec)
				a, b := c.machine(1), c.machine(2)
				a.start(c)
				b.start(c)
				c.awaitReplicas(2)
				b.change("a.db", "first")
				sleepAndSettle(3 * time.Second)
				test(t, a, b)
			})
		})
	}
}

// wantAsideTogether checks that the given files, as PATH=TEXT, are all that was set aside, and that they are in one directory.
func (m *machine) wantAsideTogether(want ...string) {
	m.c.t.Helper()
	dirs, err := os.ReadDir(m.at(".usher/aside"))
	testkit.OK(m.c.t, err)
	if got := m.aside(); !slices.Equal(got, want) || len(dirs) != 1 {
		m.c.t.Errorf("n%d has set aside %q in %d directories, want %q in one", m.i, got, len(dirs), want)
	}
}

func TestLeftoverJournalIsSetAsideWithItsDatabase(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for _, c := range []struct{ name, suffix, next string }{
		{"log", "-wal", "second"},
		{"journal", "-journal", "second"},
		{"deletion", "-wal", ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			inBothModes(t, func(t *testing.T, a, b *machine) {
				a.write("a.db"+c.suffix, "changes")
				b.change("a.db", c.next)
				sleepAndSettle(6 * time.Second)
				a.wantFile("a.db", c.next)
				a.wantFile("a.db"+c.suffix, "")
				a.wantAsideTogether("a.db=first", "a.db"+c.suffix+"=changes")
				a.wantReport("set aside")
				b.stop()
				if got := a.version(a.c.View().File(a.c.library().ID(), "a.db").Versions()[1]); got != "first" {
					t.Errorf("the past version is %q, want \"first\"", got)
				}
			})
		})
	}
}

func TestDatabaseAndJournalAreSetAsideTogetherAfterIndexLoss(t *testing.T) {
	inBothModes(t, func(_ *testing.T, a, _ *machine) {
		a.stop()
		a.write("a.db", "half")
		a.write("a.db-journal", "pages")
		a.unlink(".usher/index.db")
		a.start(a.c)
		sleepAndSettle(10 * time.Second)
		a.wantFile("a.db", "first")
		a.wantAsideTogether("a.db=half", "a.db-journal=pages")
	})
}

func TestReplacingADatabaseRemovesItsEmptyWAL(t *testing.T) {
	inBothModes(t, func(t *testing.T, a, b *machine) {
		a.write("a.db-wal", "")
		a.write("a.db-shm", "index")
		b.change("a.db", "second")
		sleepAndSettle(3 * time.Second)
		if left, _ := filepath.Glob(a.at("a.db-*")); len(left)+len(a.aside()) > 0 {
			t.Errorf("the new version has the side files %q, and %q is set aside; want neither", left, a.aside())
		}
	})
}

func TestDatabaseWithPendingJournalIsNotPublished(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for _, c := range []struct {
		name, warning string
		crash         func(a *machine)
	}{
		{"half a transaction", "PRAGMA integrity_check", func(a *machine) { a.write("a.db-journal", "pages"); a.write("a.db", "half") }},
		{"rows only in the log", "PRAGMA integrity_check", func(a *machine) { a.write("a.db-wal", "rows") }},
		{"renamed without its journal", "rename the journal too", func(a *machine) {
			a.write("a.db-journal", "pages")
			a.write("a.db", "half")
			a.move("a.db", "b.db")
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			withSharedFolders(t, []string{"a.db", "first"}, func(_ *testing.T, a, b *machine) {
				c.crash(a)
				sleepAndSettle(overdueOpen + 15*time.Second)
				b.wantFile("a.db", "first")
				b.wantFile("b.db", "")
				a.wantReport(c.warning)
				a.write("a.db", "recovered")
				a.write("a.db-wal", "")
				a.write("a.db-journal", "\x00\x00\x00\x00\x00\x00\x00\x00")
				sleepAndSettle(10 * time.Second)
				b.wantFile("a.db", "recovered")
				a.wantReport("")
			})
		})
	}
}

func TestTaskRunCannotPublishAnIncompleteDatabase(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for _, c := range []struct {
		name, database, suffix string
		agentStops             bool
	}{
		{"half a transaction", "half", "-journal", false},
		{"rows only in the log", "first", "-wal", false},
		{"the agent stops", "first", "-wal", true},
	} {
		t.Run(c.name, func(t *testing.T) {
			withOutputLibrary(t, func(t *testing.T, a, b *machine) {
				b.change("a.db", "first")
				run, err := a.BeginRun(t.Context(), RunConfig{Task: "t", Fence: a.c.View().Revision(), Writes: []string{"documents/*"}})
				testkit.OK(t, err)
				a.tick()
				if a.write("a.db"+c.suffix, "changes"); c.database != "first" {
					a.write("a.db", c.database)
				}
				err = run.Publish(t.Context(), func(context.Context, []fsm.RunFiles) (fsm.Result, error) {
					return fsm.Result{}, errors.New("it was committed")
				})
				if !errors.Is(err, folder.ErrJournal) {
					t.Errorf("Publish: %v, want %v", err, folder.ErrJournal)
				}
				if run.Close(c.agentStops); c.agentStops {
					a.stop()
					a.start(a.c)
				}
				sleepAndSettle(10 * time.Second)
				a.equals(b)
				a.wantFile("a.db", "first")
				a.wantAsideTogether("a.db="+c.database, "a.db"+c.suffix+"=changes")
			})
		})
	}
}

// A database is published together with its journal, as earlier releases did, and then a new version of the database is published alone.
// Neither an existing replica nor a new one may keep the old journal.
func TestPublishedJournalIsDroppedWhenItsDatabaseChanges(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	inBothModes(t, func(t *testing.T, a, b *machine) {
		b.change("a.db-wal", "rows", "a.db", "second")
		sleepAndSettle(3 * time.Second)
		a.wantFile("a.db-wal", "rows")
		a.stop()
		testkit.OK(t, os.RemoveAll(a.dir))
		b.change("a.db", "third")
		a.start(a.c)
		sleepAndSettle(time.Second)
		testkit.OK(t, a.Confirm("documents", false))
		sleepAndSettle(6 * time.Second)
		if lacking := a.c.View().Carrier(a.c.library().ID(), idOfNode(1)).Missing; lacking > 0 || len(a.aside()) > 0 {
			a.c.t.Errorf("the new replica lacks %d files and has set aside %q, want it to ignore the old log", lacking, a.aside())
		}
		for _, m := range []*machine{a, b} {
			m.wantFile("a.db", "third")
			m.wantFile("a.db-wal", "")
		}
	})
}

// busyWriter is a fake cluster that simulates a program that writes to a.db whenever the file is copied without blocking writers.
type busyWriter struct {
	*cluster
	m *machine
	// If closes is set, the program keeps a.db closed between writes. Otherwise it holds the file open throughout each copy.
	closes atomic.Bool
	copies atomic.Int32
	file   *os.File
}

// View implements node.State.
func (w *busyWriter) View() fsm.View {
	switch stack := debug.Stack(); {
	case bytes.Contains(stack, []byte("(*Folder).isConfirmed(")):
		w.m.write("a.db", fmt.Sprint("row ", w.copies.Add(1)))
		w.file.Close()
	case bytes.Contains(stack, []byte("(*watcher).propose(")) && !bytes.Contains(stack, []byte("(*watcher).take(")) && !w.closes.Load():
		w.file.Close()
		w.file = w.m.openForWriting("a.db")
	}
	return w.cluster.View()
}

func TestConstantlyChangingFileIsCopiedWithBackoffAndPublishedOnceClosed(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	withSharedFolders(t, nil, func(t *testing.T, a, b *machine) {
		w := &busyWriter{cluster: a.c, m: a}
		a.stop()
		a.start(w)
		a.write("a.db", "first")
		sleepAndSettle(overdueOpen + 15*time.Second)
		left, err := os.ReadDir(a.at(".usher/incoming"))
		testkit.OK(t, err)
		if w.copies.Load() > 10 || len(left) > 0 {
			t.Errorf("%d copies were made and %d are left, want at most 10 and none", w.copies.Load(), len(left))
		}
		a.wantReport("it changes during every copy")
		w.closes.Store(true)
		sleepAndSettle(maxUnstable)
		b.wantFile("a.db", fmt.Sprint("row ", w.copies.Load()))
		a.wantReport("")
	})
}

func TestUnpublishedCopiesDoNotPileUp(t *testing.T) {
	for name, spec := range map[string]fsm.PutLibrary{"refused": {Quota: 1, Least: 1}, "failed": {Least: 3}} {
		t.Run(name, func(t *testing.T) {
			withSharedFolders(t, nil, func(t *testing.T, a, _ *machine) {
				spec.Name, spec.Mode, spec.Copies = "documents", fsm.ModeFolder, 3
				a.c.mustApply(&spec)
				// These count the copies on the disk. The last count may be 0, because a copy triggers a sweep that may remove it.
				most, last := 0, 0
				for i := range 20 {
					a.write("busy", strings.Repeat("row ", i+1))
					sleepAndSettle(2 * time.Second)
					left, err := os.ReadDir(a.at(".usher/incoming"))
					testkit.OK(t, err)
					most, last = max(most, len(left)), len(left)
				}
				if most == 0 || last > 2 {
					t.Errorf("up to %d copies were on the disk and %d are left, want some and at most 2", most, last)
				}
			})
		})
	}
}
