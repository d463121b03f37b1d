package library

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"runtime/debug"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
)

func TestNewVersionWaitsUntilLocalWriterCloses(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, all := sharedCluster(t, 2)
		a, b := all[0], all[1]
		b.write("sales", "v0")
		time.Sleep(time.Minute)
		file, err := os.OpenFile(filepath.Join(a.dir, "sales"), os.O_RDWR, 0)
		testkit.OK(t, err)
		defer file.Close()
		b.write("sales", "Bob's")
		time.Sleep(30 * time.Second)
		a.wantFile("sales", "v0")
		a.wantReport(`"sales" is out of date`)
		_, err = file.WriteString("Ada's work")
		testkit.OK(t, err)
		testkit.OK(t, file.Close())
		c.eventually(time.Minute, "Bob's version", func() bool { return a.file("sales") == "Bob's" })
		if !a.preserves("sales", "Ada's work") {
			t.Errorf("the local writer's text was lost, want it preserved; %q is set aside", a.aside())
		}
	})
}

func TestOpenFileIsNotPublishedEvenIfLinuxDeniesFileLeases(t *testing.T) {
	withSharedFolders(t, []string{"dir/other", "one"}, func(t *testing.T, a, b *machine) {
		a.stop()
		a.deniesLeases = true
		a.start(a.c)
		sleepAndSettle(3 * time.Second)
		file := a.openForWriting("dir/sales")
		_, err := file.WriteString("half")
		testkit.OK(t, errors.Join(err, file.Chmod(0o640)))
		a.write("dir/closed", "whole")
		sleepAndSettle(20 * time.Second)
		b.wantFile("dir/sales", "")
		b.wantFile("dir/closed", "whole")
		testkit.OK(t, file.Close())
		sleepAndSettle(3 * time.Second)
		b.wantFile("dir/sales", "half")
		for m, want := range map[*machine]bool{a: true, b: false} {
			if got := strings.Join(m.cfg.Node.Notices.List(time.Now()), "; "); strings.Contains(got, "CAP_LEASE") != want {
				t.Errorf("n%d has the notices %q, want one about CAP_LEASE: %t", m.i, got, want)
			}
		}
	})
}

// The test starts another save after the scan has found the file closed, but before the watcher copies it.
func TestSaveThatBeginsAfterScanIsNotHalfPublished(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 2)
		c.mustApply(&fsm.PutLibrary{Name: "documents", Mode: fsm.ModeFolder, Copies: 2, Least: 1})
		a, b := c.machine(1), c.machine(2)
		var once sync.Once
		a.start(beforeProposals{c, func() {
			once.Do(func() {
				file, err := os.Create(filepath.Join(a.dir, "sales"))
				if err == nil {
					t.Cleanup(func() { _ = file.Close() })
					_, err = file.WriteString("half")
				}
				if err != nil {
					t.Error(err)
				}
			})
		}})
		b.start(c)
		c.awaitReplicas(2)
		a.write("sales", "the first save, whole")
		time.Sleep(time.Minute)
		if a.file("sales") != "half" || b.file("sales") == "half" {
			t.Errorf("the writer has %q open and the other node has %q, want half only at the writer", a.file("sales"), b.file("sales"))
		}
	})
}

// beforeProposals is a cluster that calls do when a watcher is about to copy a file.
type beforeProposals struct {
	*cluster
	do func()
}

// View implements node.State.
func (c beforeProposals) View() fsm.View {
	if bytes.Contains(debug.Stack(), []byte("(*watcher).propose(")) {
		c.do()
	}
	return c.cluster.View()
}

func TestIndexIsRebuiltDespiteNonUTF8Directory(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1)
		m := c.machine(1)
		m.start(c)
		c.awaitReplicas(1)
		m.write("M\xe4rz/a", "data")
		m.stop()
		index, err := filepath.Glob(filepath.Join(m.dir, ".usher", "index*"))
		if err != nil || len(index) != 1 || os.Remove(index[0]) != nil {
			t.Fatalf("found the index files %q, %v; want one that can be removed", index, err)
		}
		m.start(c)
		time.Sleep(time.Minute)
		if p := m.problem(); p != "" {
			t.Errorf("the replica's problem is %q, want none", p)
		}
	})
}

func TestOnlyAWholeScanPublishesADeletion(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1) // The library is not a shared folder, so the test's watcher is the only one.
		m := c.machine(1)
		m.start(c)
		c.awaitReplicas(1)
		_, err := m.publish("deleted", "one", "saved", "two")
		testkit.OK(t, err)
		r, err := m.replicaOf(c.library().ID())
		testkit.OK(t, err)
		w := newWatcher(t.Context(), r, r.folder.Load())
		w.from, err = w.f.Watch()
		testkit.OK(t, err)
		defer w.closeFrom()
		scan := func(whole bool) (paths []string) {
			due, err := w.scan(whole)
			testkit.OK(t, err)
			for _, group := range due {
				paths = append(paths, group[0].Path)
			}
			return paths
		}
		scan(true)
		w.whole.next = time.Now().Add(time.Hour)
		m.write("saved", "changed")
		m.unlink("deleted")
		scan(false)
		time.Sleep(stableDeleted)
		if due := scan(false); strings.Join(due, " ") != "saved" || w.whole.next.After(time.Now()) {
			t.Errorf("a partial scan found %q due, with a whole scan in %v; want saved, and one at once", due, time.Until(w.whole.next))
		}
		if due := scan(true); strings.Join(due, " ") != "deleted saved" {
			t.Errorf("a whole scan found %q due, want deleted and saved", due)
		}
	})
}

func TestPartialScansDoNotExamineGeneratedFilesAgain(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1) // The library is not a shared folder, so the test's watcher is the only one.
		m := c.machine(1)
		m.start(c)
		c.awaitReplicas(1)
		r, err := m.replicaOf(c.library().ID())
		testkit.OK(t, err)
		w := newWatcher(t.Context(), r, r.folder.Load())
		w.from, err = w.f.Watch()
		testkit.OK(t, err)
		defer w.closeFrom()
		m.write(".venv/module.py", "x")
		m.write("app.py", "x")
		_, err = w.scan(true)
		testkit.OK(t, err)
		if got, err := w.from.ScanAnnounced(t.Context()); err != nil || len(got.Changes) != 1 || got.Changes[0].Path != "app.py" {
			t.Errorf("ScanAnnounced = %+v, %v; want only app.py", got.Changes, err)
		}
	})
}
