package library

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
)

// preserves reports whether a text is the file's current version, a past version, or set aside.
func (m *machine) preserves(path, text string) bool {
	if m.file(path) == text || slices.Contains(m.aside(), path+"="+text) {
		return true
	}
	if row := m.c.View().File(m.c.library().ID(), path); row != nil {
		for _, v := range row.Versions() {
			if v.Content == sum(text) {
				return true
			}
		}
	}
	return false
}

// failedRun begins a run, calls during, and closes the run without publishing.
func failedRun(t *testing.T, c *cluster, m *machine, writes string, during func()) {
	t.Helper()
	run, err := m.BeginRun(t.Context(), RunConfig{Task: "t", Fence: c.View().Revision(), Writes: []string{writes}})
	testkit.OK(t, err)
	during()
	run.Close(false)
}

// A run of an earlier release writes a declared file with an old modification time, as unpacking an archive would, and the agent is
// upgraded before the run ends. The file must be set aside, and not published as a user's change.
func TestBackdatedOutputOfInterruptedRunIsNotPublished(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, all := sharedCluster(t, 2)
		a := all[0]
		a.stop()
		a.write(".usher/runs/1", fmt.Sprintf("[%q]", fsm.FoldPath("qvd/*")))
		a.write("qvd/new", "of a failed run")
		testkit.OK(t, os.Chtimes(filepath.Join(a.dir, "qvd/new"), time.Time{}, time.Unix(6e8, 1)))
		a.start(c)
		time.Sleep(5 * time.Minute)
		if got := all[1].file("qvd/new"); got != "" || !a.preserves("qvd/new", "of a failed run") {
			t.Errorf("the other node has %q, and %q is set aside; want the file only set aside", got, a.aside())
		}
	})
}

func TestRegularFileNamedLostAndFoundDoesNotBreakRunCleanup(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1)
		m := c.machine(1)
		m.start(c)
		c.awaitReplicas(1)
		_, err := m.publish("lost+found", "x", "sales", "v0")
		testkit.OK(t, err)
		failedRun(t, c, m, "documents/sales", func() { m.write("sales", "half") })
		if got := m.file("sales"); got != "v0" {
			t.Errorf("after a failed run, sales holds %q, want v0", got)
		}
	})
}

func TestFilesSavedByUsersAfterAFailedRunAreKept(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	inBubble(t, func(t *testing.T) {
		c, all := sharedCluster(t, 2)
		a := all[0]
		a.write("sales", "v0")
		c.eventually(time.Minute, "file", func() bool { return all[1].file("sales") == "v0" })
		failedRun(t, c, a, "documents/sales", func() { a.write("sales", "half") })
		lost := 0
		for i := range 50 {
			text := fmt.Sprint("save ", i, strings.Repeat("x", i))
			a.write("sales", text)
			time.Sleep(6100 * time.Millisecond)
			if !a.preserves("sales", text) {
				lost++
			}
		}
		if lost > 0 {
			t.Errorf("%d of 50 saves were lost, want none", lost)
		}
	})
}

func TestFileStaysDeletedAfterEarlierDeletionFailedAndWasUndone(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, all := sharedCluster(t, 2)
		a, b := all[0], all[1]
		c.mustApply(&fsm.PutLibrary{Name: "documents", Mode: fsm.ModeFolder, Copies: 2, Least: 2})
		a.write("f", "one")
		c.eventually(time.Minute, "file", func() bool { return b.file("f") == "one" })
		time.Sleep(10 * time.Second)
		b.stop()
		a.unlink("f")
		time.Sleep(20 * time.Second) // Publishing the deletion fails, because only one disk is available.
		a.write("f", "one")          // The user restores the file.
		time.Sleep(time.Minute)
		b.start(c)
		time.Sleep(5 * time.Minute)
		if a.file("f") != "one" || b.file("f") != "one" {
			t.Fatalf("after the user restored the file, the nodes have %q and %q, want one on both", a.file("f"), b.file("f"))
		}
		b.unlink("f")
		time.Sleep(5 * time.Minute)
		if a.file("f")+b.file("f") != "" {
			t.Errorf("after the deletion, the nodes have %q and %q, want no file", a.file("f"), b.file("f"))
		}
	})
}

func TestRejectedFilesAreRetriedWithBackoff(t *testing.T) {
	testtier.Slow(t, "it retries 16 files for 13 minutes of fake time")
	inBubble(t, func(t *testing.T) {
		c, all := sharedCluster(t, 2)
		all[0].write("reports/a", "one")
		c.eventually(time.Minute, "file", func() bool { return all[1].file("reports/a") == "one" })
		for i := range 16 {
			all[0].write(fmt.Sprint("Reports/f", i), "one")
		}
		time.Sleep(8 * time.Minute)
		before := c.View().Revision()
		time.Sleep(5 * time.Minute)
		if n := c.View().Revision() - before; n > 50 {
			t.Errorf("16 rejected files caused %d commands in 5 minutes, want at most 50", n)
		}
	})
}

func TestOpenFileIsNotPublishedWhileWriterPauses(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		_, all := sharedCluster(t, 2)
		f, err := os.Create(filepath.Join(all[0].dir, "dump.sql"))
		testkit.OK(t, err)
		defer f.Close()
		_, _ = f.WriteString("first half")
		time.Sleep(5 * time.Second) // The writer pauses with the file open, as if it were waiting for its data source.
		if got := all[1].file("dump.sql"); got != "" {
			t.Errorf("while the file is open, the other node has %q, want no file", got)
		}
	})
}

// When a library becomes a shared folder, its existing files need second copies, because users can now overwrite them.
func TestSwitchToFolderModeKeepsExistingVersions(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1)
		m := c.machine(1)
		m.start(c)
		c.awaitReplicas(1)
		_, err := m.publish("a", "one")
		testkit.OK(t, err)
		c.mustApply(&fsm.PutLibrary{Name: "documents", Mode: fsm.ModeFolder, Copies: 2, Least: 1})
		time.Sleep(time.Minute)
		m.write("a", "two, in place")
		time.Sleep(time.Minute)
		vs := c.View().File(c.library().ID(), "a").Versions()
		if len(vs) != 2 {
			t.Fatalf("the file has %d versions, want 2", len(vs))
		}
		if f, err := m.Open(t.Context(), c.library().ID(), vs[1].Content, vs[1].Size); err != nil {
			t.Errorf("Open of the previous version = %v, want no error", err)
		} else {
			f.Close()
		}
	})
}

func TestLeavingFolderModeEndsMassDeletionWarning(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, all := sharedCluster(t, 2)
		a := all[0]
		for i := range 30 {
			a.write(fmt.Sprint("f", i), "one")
		}
		c.eventually(time.Minute, "files", func() bool { return c.library().Files == 30 })
		for i := range 30 {
			a.unlink(fmt.Sprint("f", i))
		}
		c.eventually(time.Minute, "request for confirmation", func() bool { return strings.Contains(a.problem(), "gone") })
		c.mustApply(&fsm.PutLibrary{Name: "documents", Mode: fsm.ModePublish, Copies: 2, Least: 1})
		time.Sleep(time.Minute)
		if err := a.Confirm("documents", true); err != nil {
			t.Error(err)
		}
		time.Sleep(5 * time.Minute)
		if a.problem() != "" {
			t.Errorf("after the mode changed, the problem is %q and f1 holds %q, want no problem", a.problem(), a.file("f1"))
		}
	})
}

func TestUnreadablePathsDoNotBlockPublishing(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for _, what := range []string{"latin-1", "moved away and linked", "empty file", "endless link"} {
		t.Run(what, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c, all := sharedCluster(t, 2)
				a, b := all[0], all[1]
				a.write("old/x", "one")
				c.eventually(time.Minute, "file", func() bool { return b.file("old/x") == "one" })
				var err error
				switch what {
				case "latin-1":
					err = os.Mkdir(filepath.Join(a.dir, "M\xe4rz"), 0o700)
				case "moved away and linked":
					to := filepath.Join(a.dir, "..", "elsewhere")
					if err = os.Rename(filepath.Join(a.dir, "old"), to); err == nil {
						err = os.Symlink(to, filepath.Join(a.dir, "old"))
					}
				case "endless link":
					if err = os.RemoveAll(filepath.Join(a.dir, "old")); err == nil {
						err = os.Symlink("old", filepath.Join(a.dir, "old"))
					}
				case "empty file":
					a.write("empty", "")
					c.eventually(time.Minute, "empty file", func() bool {
						_, err := os.Stat(filepath.Join(b.dir, "empty"))
						return err == nil
					})
				}
				testkit.OK(t, err)
				a.write("new", "somebody's")
				time.Sleep(time.Minute)
				if b.file("new") == "" {
					t.Errorf("a new file did not reach the other node, want it published; the problem is %q", a.problem())
				}
				if got := b.file("old/x"); got != "one" {
					t.Errorf("the other node has %q in old/x, want one: a path that cannot be examined is no deletion", got)
				}
			})
		})
	}
}

func TestFileOverQuotaDoesNotBlockSmallerFile(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, all := sharedCluster(t, 2)
		c.mustApply(&fsm.PutLibrary{Name: "documents", Mode: fsm.ModeFolder, Copies: 2, Least: 1, Quota: 1000})
		all[0].write("large", strings.Repeat("x", 2000))
		all[0].write("small", "one")
		time.Sleep(5 * time.Minute)
		if all[1].file("small") != "one" {
			t.Errorf("the other node has %q in the small file, want one", all[1].file("small"))
		}
	})
}

func TestOnlyRetainedVersionsUseDiskSpace(t *testing.T) {
	testtier.Slow(t, "it scans two folders for half an hour of fake time")
	inBubble(t, func(t *testing.T) {
		c, all := sharedCluster(t, 2)
		for i := range 30 {
			all[0].write("a", fmt.Sprint(i, strings.Repeat("x", 1000)))
			time.Sleep(5 * time.Second)
		}
		time.Sleep(25 * time.Minute)
		for _, m := range all {
			n := 0
			for _, dir := range []string{"incoming", "past"} {
				es, _ := os.ReadDir(filepath.Join(m.dir, ".usher", dir))
				n += len(es)
			}
			if n > 10 {
				versions := c.View().File(c.library().ID(), "a").Versions()
				t.Errorf("n%d keeps %d copies of a file with %d versions, want at most 10", m.i, n, len(versions))
			}
		}
	})
}

// laggingState is a node's own copy of the state, which can be cut off from the cluster's.
type laggingState struct {
	c     *cluster
	f     *fsm.FSM
	mu    sync.Mutex
	n     int
	cut   bool
	armed bool // the next publication takes effect, but its response is lost and the node is cut off
}

func (l *laggingState) sync() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.cut {
		return
	}
	for _, e := range l.c.entries()[l.n:] {
		if _, err := l.f.Apply(e); err != nil {
			panic(err)
		}
		l.n++
	}
}
func (l *laggingState) View() fsm.View { return l.f.View() }
func (l *laggingState) Apply(ctx context.Context, p fsm.Proposal) (fsm.Result, error) {
	l.mu.Lock()
	cut := l.cut
	l.mu.Unlock()
	if cut {
		return fsm.Result{}, errors.New("no quorum")
	}
	res, err := l.c.Apply(ctx, p)
	if _, is := p.Command.(*fsm.PublishFound); is && l.armed {
		l.mu.Lock()
		l.cut, l.armed = true, false
		l.mu.Unlock()
		return fsm.Result{}, errors.New("the answer did not come")
	}
	l.sync()
	return res, err
}

func TestSaveIsPublishedAlthoughResponseToPreviousPublicationWasLost(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 2)
		c.mustApply(&fsm.PutLibrary{Name: "documents", Mode: fsm.ModeFolder, Copies: 2, Least: 1})
		l := &laggingState{c: c, f: fsm.New(fsm.Options{})}
		l.sync()
		a, b := c.machine(1), c.machine(2)
		b.start(c)
		a.start(l)
		ctx, cancel := context.WithCancel(t.Context())
		defer func() { cancel(); time.Sleep(time.Second) }()
		go func() {
			for ctx.Err() == nil {
				l.sync()
				time.Sleep(10 * time.Millisecond)
			}
		}()
		c.awaitReplicas(2)
		a.write("f", "one")
		c.eventually(time.Minute, "file", func() bool { return b.file("f") == "one" })
		time.Sleep(5 * time.Second)
		l.armed = true
		a.write("f", "two..")
		c.eventually(time.Minute, "commit", func() bool { return b.file("f") == "two.." })
		a.write("f", "three, the last")
		time.Sleep(30 * time.Second)
		l.mu.Lock()
		l.cut = false
		l.mu.Unlock()
		time.Sleep(2 * time.Minute)
		if a.file("f") != "three, the last" || b.file("f") != a.file("f") {
			t.Errorf("the nodes have %q and %q, and %q is set aside; want the last save on both", a.file("f"), b.file("f"), a.aside())
		}
	})
}

func TestRunDoesNotWaitForUnrelatedTransfer(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, all := sharedCluster(t, 2)
		a, b := all[0], all[1]
		a.write("doc", "one")
		c.eventually(time.Minute, "file", func() bool { return b.file("doc") == "one" })
		time.Sleep(5 * time.Second)
		b.stop()
		l, err := b.host.Listen(t.Context(), "tcp", ipOf(2)+":1")
		testkit.OK(t, err)
		s := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			for i := range 120 { // Report progress for two minutes, as the transfer of a large file would.
				_ = json.NewEncoder(w).Encode(offerLine{Bytes: int64(i + 1)})
				_ = http.NewResponseController(w).Flush()
				select {
				case <-time.After(time.Second):
				case <-r.Context().Done():
					return
				}
			}
			_ = json.NewEncoder(w).Encode(offerLine{Error: "enough"})
		})}
		go s.Serve(l)
		defer func() { a.cancel(); s.Close(); time.Sleep(2 * time.Second) }()
		a.write("unrelated", "large")
		time.Sleep(3 * time.Second)
		began := time.Now()
		run, err := a.BeginRun(t.Context(), RunConfig{Task: "t", Fence: c.View().Revision(), Reads: []string{"documents"}})
		if err != nil {
			t.Fatalf("BeginRun failed after %v: %v; want no error", time.Since(began), err)
		}
		run.Close(false)
	})
}

func TestPublishingBacksOffAndWarnsWhileTooFewDisksAreAvailable(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	inBubble(t, func(t *testing.T) {
		c, all := sharedCluster(t, 2)
		c.mustApply(&fsm.PutLibrary{Name: "documents", Mode: fsm.ModeFolder, Copies: 2, Least: 2})
		all[1].stop()
		all[0].write("f", "one")
		time.Sleep(time.Minute)
		before := c.View().Revision()
		time.Sleep(10 * time.Minute)
		if n := c.View().Revision() - before; n > 60 || !strings.Contains(all[0].problem(), "needs 2") {
			t.Errorf("%d commands in 10 minutes and the problem %q, want at most 60 and \"needs 2\"", n, all[0].problem())
		}
	})
}

func TestGradualMassDeletionNeedsConfirmation(t *testing.T) {
	testtier.Slow(t, "it replicates and removes 200 files one by one")
	inBubble(t, func(t *testing.T) {
		c, all := sharedCluster(t, 2)
		a := all[0]
		for i := range 200 {
			a.write(fmt.Sprint("f", i), "one")
		}
		c.eventually(time.Minute, "files", func() bool { return c.library().Files == 200 })
		for i := range 200 {
			a.unlink(fmt.Sprint("f", i))
			time.Sleep(300 * time.Millisecond)
		}
		time.Sleep(time.Minute)
		if c.library().Files < 100 {
			t.Errorf("%d of 200 files are left without a confirmation, want at least 100; the problem is %q",
				c.library().Files, a.problem())
		}
	})
}

func TestEachMassDeletionNeedsItsOwnConfirmation(t *testing.T) {
	testtier.Slow(t, "it scans folders with 60 files for many minutes of fake time")
	inBubble(t, func(t *testing.T) {
		c, all := sharedCluster(t, 2)
		a := all[0]
		a.write("old.bak", "one")
		for i := range 50 {
			a.write(fmt.Sprint("f", i), "one")
		}
		c.eventually(time.Minute, "files", func() bool { return c.library().Files == 51 })
		c.mustApply(&fsm.PutLibrary{Name: "documents", Mode: fsm.ModeFolder, Copies: 2, Least: 1, Ignore: []string{"*.bak"}})
		a.unlink("old.bak")
		for i := range 40 {
			a.unlink(fmt.Sprint("f", i))
		}
		c.eventually(time.Minute, "request for confirmation", func() bool { return strings.Contains(a.problem(), "gone") })
		testkit.OK(t, a.Confirm("documents", false))
		c.eventually(time.Minute, "deletion", func() bool { return c.library().Files == 11 })
		for i := range 50 {
			a.write(fmt.Sprint("g", i), "one")
		}
		c.eventually(time.Minute, "files", func() bool { return c.library().Files == 61 })
		time.Sleep(5 * time.Minute)
		for i := range 50 {
			a.unlink(fmt.Sprint("g", i))
		}
		time.Sleep(time.Minute)
		if c.library().Files < 61 {
			t.Errorf("%d files are left without a second confirmation, want 61", c.library().Files)
		}
	})
}

func TestReplicationContinuesWhileDeletionAwaitsConfirmation(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, all := sharedCluster(t, 2)
		a, b := all[0], all[1]
		for i := range 30 {
			a.write(fmt.Sprint("f", i), "one")
		}
		c.eventually(time.Minute, "files", func() bool { return c.library().Files == 30 && b.file("f29") == "one" })
		c.mustApply(&fsm.PutLibrary{Name: "documents", Mode: fsm.ModeFolder, Copies: 2, Least: 2})
		for i := range 30 {
			a.unlink(fmt.Sprint("f", i))
		}
		c.eventually(time.Minute, "request for confirmation", func() bool { return strings.Contains(a.problem(), "gone") })
		time.Sleep(time.Minute)
		b.write("new", "b's")
		time.Sleep(2 * time.Minute)
		if a.file("new") == "" {
			t.Error("n2's new file did not reach n1 while that awaits a confirmation, want it replicated")
		}
	})
}

func TestSecondSaveIsDetectedDespiteCoarseTimestamps(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		_, all := sharedCluster(t, 2)
		a := all[0]
		at := time.Now().Truncate(time.Second)
		save := func(text string) {
			a.write("f", text)
			testkit.OK(t, os.Chtimes(filepath.Join(a.dir, "f"), at, at))
		}
		save("one")
		time.Sleep(900 * time.Millisecond)
		first := all[1].file("f")
		save("two")
		time.Sleep(5 * time.Minute)
		if all[1].file("f") != "two" {
			t.Errorf("n2 had %q after 0.9 s and has %q after 5 minutes, want %q", first, all[1].file("f"), a.file("f"))
		}
	})
}

func TestSymlinkThatReplacesFileIsNotReplicated(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, all := sharedCluster(t, 2)
		a := all[0]
		a.write("f", "one")
		a.write("g", "two")
		c.eventually(time.Minute, "file", func() bool { return all[1].file("f") == "one" && all[1].file("g") == "two" })
		a.unlink("f")
		testkit.OK(t, os.Symlink("g", filepath.Join(a.dir, "f")))
		time.Sleep(time.Minute)
		if a.file("f") != "two" || all[1].file("f") != "one" {
			t.Errorf("the nodes read %q and %q, want two through the link and one on the other node", a.file("f"), all[1].file("f"))
		}
	})
}
