package library

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
)

// The second node has no room for the text "too large". Whatever the history then forgets, it must not install a part of what is tied to
// that file.
func TestPublicationsThatShareFilesAreInstalledTogether(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	for name, test := range map[string]struct {
		later   [][]string
		cleaned bool
	}{
		"a file is replaced again":       {later: [][]string{{"d/a", "2", "d/b", "2"}, {"d/b", "too large"}}},
		"a file is changed back":         {later: [][]string{{"d/a", "2", "d/b", "2"}, {"d/b", "1", "d/c", "too large"}}},
		"the names change twice":         {later: [][]string{{"d/a", "", "d/c", "2"}, {"d/c", "", "d/e", "too large"}}},
		"the deleted files are purged":   {later: [][]string{{"d/a", "", "d/c", "2"}, {"d/c", "", "d/e", "too large"}}, cleaned: true},
		"a file becomes a directory":     {later: [][]string{{"d/a", "", "d/e", "too large"}, {"d/a/x", "2"}}},
		"the history has dropped a link": {later: [][]string{{"d/a", "2", "d/b", "2"}, {"d/b", "3"}, {"d/b", "4"}, {"d/b", "too large"}}},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, 2)
				a, b := c.machine(1), c.machine(2)
				var free atomic.Int64
				free.Store(5)
				b.space = func(string) (int64, int64, error) { return free.Load(), 0, nil }
				a.start(c)
				b.start(c)
				c.awaitReplicas(2)
				a.change("d/a", "1", "d/b", "1")
				b.stop()
				for _, pairs := range test.later {
					a.change(pairs...)
				}
				if test.cleaned {
					c.mustApply(&fsm.CleanFiles{Library: "documents", Paths: []string{"d/a", "d/c"}, Before: fsm.StampOf(time.Now())})
				}
				for i := range 2 { // A restart must not forget what the replica lacks.
					b.start(c)
					a.change("unrelated", fmt.Sprint(i))
					b.wantFiles("d/a", "1", "d/b", "1", "d/c", "", "unrelated", fmt.Sprint(i))
					b.stop()
				}
				free.Store(100)
				b.start(c)
				time.Sleep(time.Minute)
				for _, path := range []string{"d/a", "d/b", "d/c", "d/e", "d/a/x"} {
					b.wantFiles(path, a.file(path))
				}
			})
		})
	}
}

func TestOverwrittenFileIsRepairedInPublishMode(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 2)
		a, b := c.machine(1), c.machine(2)
		a.start(c)
		b.start(c)
		c.awaitReplicas(2)
		a.change("shorter", "text", "same size", "rows")
		b.write("shorter", "t")
		b.write("same size", "junk")
		time.Sleep(sweepEvery + overdue)
		b.wantFiles("shorter", "text", "same size", "rows")
		if got := b.aside(); len(got) != 2 {
			t.Errorf("the node has set aside %v, want both overwritten files", got)
		}
	})
}

func TestChainWithoutDeclaredFilesFailsIfItWritesToALibraryInPublishMode(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 2)
		a, b := c.machine(1), c.machine(2)
		a.start(c)
		b.start(c)
		c.awaitReplicas(2)
		a.change("f", "old")
		run, err := a.beginRun(RunConfig{})
		testkit.OK(t, err)
		defer run.Close(false)
		a.write("f", "of the run")
		b.change("other", "x")
		time.Sleep(sweepEvery) // A repair must not hide the change.
		if _, err := run.Flush(t.Context(), true, true); err == nil || !strings.Contains(err.Error(), `documents: "f" is not published`) {
			t.Errorf("Flush = %v, want an error that names only f", err)
		}
	})
}

func TestFullDiskSaysWhatCleaningFreesAndCleaningFreesItAtOnce(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 2)
		a, b := c.machine(1), c.machine(2)
		past := filepath.Join(b.dir, ".usher", "past")
		b.space = func(string) (int64, int64, error) { // The disk is full while it has a past version.
			all, _ := os.ReadDir(past)
			return int64(100 - 100*len(all)), 0, nil
		}
		a.start(c)
		b.start(c)
		c.awaitReplicas(2)
		a.change("f", "first")
		a.change("f", "second")
		a.change("g", "third")
		if want := "usher library clean documents --older 0s would free up to 5 bytes"; !strings.Contains(b.problem(), want) {
			t.Errorf("the problem is %q, want %q", b.problem(), want)
		}
		c.mustApply(&fsm.CleanFiles{Library: "documents", Paths: []string{"f"}, Before: fsm.StampOf(time.Now())})
		time.Sleep(2 * retryEvery)
		b.wantFiles("g", "third")
	})
}
