package library

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
)

// withOpenFile runs a test on two nodes that have the files f, o and gone. A program on the second node holds f open.
func withOpenFile(t *testing.T, test func(t *testing.T, c *cluster, a, w *machine)) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 2)
		a, w := c.machine(1), c.machine(2)
		w.simulatesLocks = true
		a.start(c)
		w.start(c)
		c.awaitReplicas(2)
		a.change("f", "old f", "o", "old o", "gone", "here")
		w.locks.Store("f", true)
		test(t, c, a, w)
	})
}

// change publishes files, and gives all nodes time to install them and to report.
func (m *machine) change(pairs ...string) Published {
	m.c.t.Helper()
	out, err := m.publish(pairs...)
	testkit.OK(m.c.t, err)
	time.Sleep(2 * overdue)
	return out
}

func (m *machine) wantFiles(pairs ...string) {
	m.c.t.Helper()
	for pair := range slices.Chunk(pairs, 2) {
		if got := m.file(pair[0]); got != pair[1] {
			m.c.t.Errorf("n%d has %q in %s, want %q", m.i, got, pair[0], pair[1])
		}
	}
}

func (m *machine) unlock(path string) {
	m.locks.Delete(path)
	time.Sleep(retryEvery + time.Second)
}

func TestOpenFileDelaysItsWholePublication(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for name, tt := range map[string]struct {
		local bool
		f     string
	}{"replaced": {false, "new f"}, "deleted": {false, ""}, "replaced on the same node": {true, "new f"}} {
		t.Run(name, func(t *testing.T) {
			withOpenFile(t, func(t *testing.T, c *cluster, a, w *machine) {
				from, change := a, []string{"added", "new", "f", tt.f, "o", "new o", "gone", ""}
				if tt.local {
					from = w
				}
				if out := from.change(change...); !slices.Equal(out.Open, []OpenFile{{idOfNode(2), "f"}}) {
					t.Errorf("Publish reports the open files %v, want f on n2", out.Open)
				}
				if out := a.change("unrelated", "x"); len(out.Open) > 0 || len(out.Nodes) != 2 {
					t.Errorf("Publish of an unrelated file = %+v, want two nodes and no open files", out)
				}
				a.wantFiles(change...)
				w.wantFiles("added", "", "f", "old f", "o", "old o", "gone", "here", "unrelated", "x")
				report := func() *fsm.Carrier { return c.View().Carrier(c.library().ID(), idOfNode(2)) }
				const want = `[{library_behind 4 files are out of date, such as "f": it is open in another program}]`
				if got := fmt.Sprint(report().Warnings()); got != want {
					t.Errorf("the replica's warnings are %s, want %s", got, want)
				}
				if s, err := w.Status(c.library().ID()); err != nil || s.Problem != "" || !slices.Equal(s.Open, []string{"f"}) {
					t.Errorf("Status = %+v, %v; want no problem, and f as open", s, err)
				}
				a.stop() // With the publisher stopped, the other node must use the content that it has already downloaded.
				w.unlock("f")
				w.wantFiles(change...)
				if r := report(); r.Problem != "" || len(r.Warnings()) > 0 || r.Missing != 0 {
					t.Errorf("after the file was closed, the replica reports %+v, want no problem and no missing files", r)
				}
			})
		})
	}
}

func TestPublicationStaysDelayedByOpenFileAcrossRestartsAndNewerChanges(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for name, event := range map[string]func(a, w *machine){
		"a restart":               func(_, w *machine) { w.stop(); w.start(w.c) },
		"a newer version":         func(a, _ *machine) { a.change("f", "newer f") },
		"another file was opened": func(_, w *machine) { w.locks.Store("gone", true); w.unlock("f") },
	} {
		t.Run(name, func(t *testing.T) {
			withOpenFile(t, func(_ *testing.T, _ *cluster, a, w *machine) {
				a.change("f", "new f", "o", "new o", "gone", "")
				event(a, w)
				time.Sleep(time.Minute)
				w.wantFiles("f", "old f", "o", "old o")
				w.unlock("f")
				w.unlock("gone")
				w.wantFiles("f", a.file("f"), "o", "new o", "gone", "")
			})
		})
	}
}

func TestOpenFileDelaysACommandsOtherFilesUntilItIsClosed(t *testing.T) {
	withOpenFile(t, func(_ *testing.T, _ *cluster, a, w *machine) {
		a.change("f", "new f", "o", "new o")
		time.Sleep(2 * maxDelay)
		w.wantFiles("f", "old f", "o", "old o")
		w.unlock("f")
		w.wantFiles("f", "new f", "o", "new o")
	})
}

func TestOpenFileDelaysOtherSavesForALimitedTime(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	withOpenFile(t, func(_ *testing.T, c *cluster, a, w *machine) {
		c.mustApply(&fsm.PutLibrary{Name: "documents", Mode: fsm.ModeFolder, Copies: 2, Least: 1})
		time.Sleep(time.Minute)
		a.write("f", "saved f")
		a.write("o", "saved o")
		time.Sleep(maxDelay - time.Minute)
		w.wantFiles("o", "old o")
		time.Sleep(2 * time.Minute)
		w.wantFiles("f", "old f", "o", "saved o")
		w.unlock("f")
		w.wantFiles("f", "saved f")
	})
}

func TestOpenFileDoesNotDelayPublicationThatLeavesItUnchanged(t *testing.T) {
	withOpenFile(t, func(t *testing.T, _ *cluster, a, w *machine) {
		if out := a.change("f", "old f", "o", "new o"); len(out.Open) > 0 {
			t.Errorf("Publish reports the open files %v, want none", out.Open)
		}
		w.wantFiles("o", "new o")
	})
}

func TestDelayedDeletionSparesFileRecreatedInDifferentLetterCase(t *testing.T) {
	withOpenFile(t, func(_ *testing.T, _ *cluster, a, w *machine) {
		a.change("f", "new f", "o", "")
		a.change("O", "new o")
		w.unlock("f")
		w.wantFiles("f", "new f", "O", "new o")
	})
}

func TestRunWaitsForPublicationDelayedByOpenFile(t *testing.T) {
	withOpenFile(t, func(t *testing.T, c *cluster, a, w *machine) {
		a.change("f", "new f", "o", "new o")
		run := RunConfig{Task: "report", Fence: c.View().Revision()}
		if _, err := w.BeginRun(t.Context(), run); err == nil || !strings.Contains(err.Error(), "f is open in another program") {
			t.Errorf("BeginRun during the delay = %v, want an error that names the open file", err)
		}
		time.AfterFunc(time.Minute, func() { w.locks.Delete("f") })
		if _, err := w.BeginRun(t.Context(), run); err != nil {
			t.Error(err)
		}
		w.wantFiles("f", "new f", "o", "new o")
	})
}

func TestLongPathsListsFilesOverTheWindowsLimit(t *testing.T) {
	withOpenFile(t, func(t *testing.T, c *cluster, a, _ *machine) {
		a.change("üüüüü", "fits", "123456", "x", "1234😀", "x", "deleted", "x", folder.DirEntryOf("d"), "x")
		a.change("deleted", "")
		got := longPaths(c.View(), c.library().ID(), `C:\`+strings.Repeat("d", 250))
		if slices.Sort(got); !slices.Equal(got, []string{"123456", "1234😀"}) {
			t.Errorf("longPaths = %q, want 123456 and 1234😀", got)
		}
	})
}
