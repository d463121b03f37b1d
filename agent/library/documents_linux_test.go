package library

import (
	"crypto/sha256"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/doclock"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
)

// withApp runs a test on two nodes, of which the first is the home of the folder app.
func withApp(t *testing.T, test func(t *testing.T, a, b *machine)) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 2)
		c.mustApply(&fsm.PutOneWriterLibrary{
			Library: fsm.PutLibrary{Name: "documents", Mode: fsm.ModeFolder, Copies: 2, Least: 1}, Patterns: []string{"*"},
		})
		a, b := c.machine(1), c.machine(2)
		a.start(c)
		b.start(c)
		c.awaitReplicas(2)
		a.claim()
		sleepAndSettle(time.Second)
		test(t, a, b)
	})
}

func (c *cluster) releaseHome() {
	if h := c.View().Home(c.library().ID(), "app"); h != nil {
		c.mustApply(&fsm.ReleaseHome{HomeRequest: fsm.HomeRequest{Node: h.Node, Library: h.Library, Document: "app", Fence: h.Fence}})
	}
}

// claim moves the home of the folder app to this node.
func (m *machine) claim() {
	m.c.releaseHome()
	m.c.mustApply(&fsm.ClaimHome{HomeRequest: fsm.HomeRequest{Node: idOfNode(m.i), Library: m.c.library().ID(), Document: "app"}})
}

// runApp takes the lock as an engine does, and returns the function that releases it.
func (m *machine) runApp() (exit func()) {
	f, err := os.Open(doclock.Path(m.dir))
	testkit.OK(m.c.t, err)
	m.c.t.Cleanup(func() { f.Close() })
	if !doclock.Share(f, "APP") {
		m.c.t.Fatal("the engine does not get the lock, want it to")
	}
	m.observe()
	return func() { doclock.Release(f, "APP") }
}

func (m *machine) observe() Activity { return m.Observe(m.c.library().ID(), "app") }

func (m *machine) wantSettled() {
	m.c.t.Helper()
	if is, err := m.Inspect(m.c.library().ID(), "app"); err != nil || is != (Condition{Current: true}) || len(m.aside()) > 0 {
		m.c.t.Errorf("n%d: Inspect() = %+v, %v, and %q is set aside; want current and settled files", m.i, is, err, m.aside())
	}
}

func TestNothingIsInstalledOrSetAsideWhileAProcessHasTheLock(t *testing.T) {
	withApp(t, func(t *testing.T, a, b *machine) {
		exit := a.runApp()
		a.write("app/list", "one")
		sleepAndSettle(5 * time.Second)
		b.wantFile("app/list", "one")
		if is := a.observe(); is != (Activity{Locked: true, Scanned: true}) {
			t.Errorf("after its own publication, the home has %+v, want only the lock", is)
		}
		b.claim()
		b.write("app/list", "two")
		a.write("app/upload", "late")
		sleepAndSettle(10 * time.Second)
		a.wantFiles("app/list", "one", "app/upload", "late")
		if is := a.observe(); !is.Awaited {
			t.Errorf("the former home has %+v, want a version that awaits the process", is)
		}
		a.write("app/list", "stale")
		exit()
		sleepAndSettle(10 * time.Second)
		a.wantFiles("app/list", "two", "app/upload", "")
		if got := slices.Sorted(slices.Values(a.aside())); !slices.Equal(got, []string{"app/list=stale", "app/upload=late"}) {
			t.Errorf("%q is set aside, want both late writes", got)
		}
	})
}

func TestNoPartOfAStaleSaveIsPublished(t *testing.T) {
	withApp(t, func(t *testing.T, a, b *machine) {
		exit := a.runApp()
		for _, name := range []string{"index", "rows", "old"} {
			a.write("app/"+name, "one")
		}
		sleepAndSettle(5 * time.Second)
		b.claim()
		b.write("app/index", "two")
		sleepAndSettle(10 * time.Second)
		a.c.releaseHome()
		a.write("app/index", "stale")
		a.write("app/rows", "stale")
		a.unlink("app/old")
		exit()
		sleepAndSettle(20 * time.Second)
		for _, m := range []*machine{a, b} {
			m.wantFiles("app/index", "two", "app/rows", "one", "app/old", "one")
		}
		if got := slices.Sorted(slices.Values(a.aside())); !slices.Equal(got, []string{"app/index=stale", "app/rows=stale"}) {
			t.Errorf("%q is set aside, want the whole save", got)
		}
	})
}

func TestAppsNamesReachOtherNodesUnchanged(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	names := []string{
		"2030-01-01 10:30:00.csv", "photo.jpg", "Photo.JPG", "PHOTO.jpg", "ann/a", "Ann/a", "what?/con", "dot.", "é", "\xff", "%esc%%41", "A",
		"trip", "trip-journal",
	}
	withApp(t, func(t *testing.T, a, b *machine) {
		for round, home := range []*machine{a, b} {
			home.claim()
			for _, name := range names {
				home.write("app/"+name, fmt.Sprint(name, round))
			}
			sleepAndSettle(15 * time.Second)
			for _, m := range []*machine{a, b} {
				for _, name := range names {
					m.wantFile("app/"+name, fmt.Sprint(name, round))
				}
				m.wantSettled()
				m.wantReport("")
			}
		}
		b.runApp()
		for _, name := range names[1:] {
			b.unlink("app/" + name)
		}
		sleepAndSettle(20 * time.Second)
		if left, _ := os.ReadDir(a.at("app")); b.c.library().Files != 4 || len(left) != 4 {
			t.Errorf("the library has %d files and the folder %v, want one file and three directories", b.c.library().Files, left)
		}
	})
}

func TestOnlyARunningAppsDeletionsNeedNoConfirmation(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for _, running := range []bool{true, false} {
		withApp(t, func(t *testing.T, a, b *machine) {
			for i := range manyGone {
				a.write(fmt.Sprint("app/", i), "cached")
			}
			a.write("app/kept", "kept")
			if sleepAndSettle(10 * time.Second); running {
				a.runApp()()
			}
			for i := range manyGone {
				a.unlink(fmt.Sprint("app/", i))
			}
			testkit.OK(t, os.Symlink("kept", a.at("app/link")))
			sleepAndSettle(30 * time.Second)
			if a.wantReport("only regular files"); running {
				b.wantFile("app/0", "")
				return
			}
			b.wantFile("app/0", "cached")
			a.wantReport("library confirm")
			if is := a.observe(); !strings.Contains(is.Obstacle, "library confirm") {
				t.Errorf("the home has %+v, want the deletions as an obstacle", is)
			}
		})
	}
}

func TestOpenWALDatabaseIsPublishedAndItsLeftoverLogIsNoConflict(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	read := func(name string) string {
		b, err := os.ReadFile("folder/testdata/wal/" + name)
		testkit.OK(t, err)
		return string(b)
	}
	main, log, commits := read("a.db"), read("little.wal"), strings.Fields(read("commits.txt"))
	for _, end := range []string{"crash", "checkpoint", "unpublished commit"} {
		withApp(t, func(t *testing.T, a, b *machine) {
			a.write("app/a.db", main)
			open, last := a.openForWriting("app/a.db"), ""
			for i := 2; i < 6; i += 2 {
				var size int
				fmt.Sscan(commits[i], &size)
				a.write("app/a.db-wal", log[:size])
				sleepAndSettle(5 * time.Second)
				if last = b.file("app/a.db"); fmt.Sprintf("%x", sha256.Sum256([]byte(last))) != commits[i+1] || b.file("app/a.db-wal") != "" {
					t.Fatalf("after commit %d, the other node lacks the checkpointed database, or has a log", i/2)
				}
			}
			latest := a.c.library().Latest
			if sleepAndSettle(overdueOpen); a.c.library().Latest != latest {
				t.Error("the idle database was published again, want no change")
			}
			a.wantReport("")
			if open.Close(); end == "checkpoint" {
				a.write("app/a.db", last)
				a.unlink("app/a.db-wal")
			}
			a.wantSettled()
			if b.claim(); end == "unpublished commit" {
				a.write("app/a.db-wal", log)
			} else {
				sleepAndSettle(2 * overdueOpen)
				a.wantReport("")
			}
			b.write("app/a.db", "next")
			sleepAndSettle(10 * time.Second)
			if a.wantFiles("app/a.db", "next", "app/a.db-wal", ""); end != "unpublished commit" {
				a.wantSettled()
			} else if got := a.aside(); len(got) != 2 {
				t.Errorf("%d files are set aside, want the database and its log", len(got))
			}
		})
	}
}

func TestGeneratedFilesDoNotKeepAHome(t *testing.T) {
	withApp(t, func(_ *testing.T, a, _ *machine) {
		a.write("app/__pycache__/a.pyc", "compiled")
		sleepAndSettle(10 * time.Second)
		a.wantSettled()
	})
}

func TestAppsDataIsNeverTheOutputOfARun(t *testing.T) {
	for library, fails := range map[string]bool{"documents": false, "another": true} {
		withSharedFolders(t, []string{"app/a.db", "first"}, func(t *testing.T, a, _ *machine) {
			a.cfg.AppData = func() string { return library }
			run, err := a.beginRun(RunConfig{Reads: []string{"documents"}})
			testkit.OK(t, err)
			if run == nil && !fails { // It has nothing to wait for.
				return
			}
			defer run.Close(false)
			a.write("app/a.db-wal", "a commit")
			if _, err = run.Flush(t.Context(), true, true); (err != nil) != fails {
				t.Errorf("with the apps' data in %s, the run ends with %v, want a failure: %t", library, err, fails)
			}
		})
	}
}
