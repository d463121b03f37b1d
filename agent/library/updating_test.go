package library

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
)

// A directory is listed in .usher/updating from before its first file changes until its last file has arrived.
func TestDirectoryIsMarkedWhileItIsUpdated(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		const list = ".usher/updating"
		c := newCluster(t, 2)
		one, two := c.machine(1), c.machine(2)
		one.start(c)
		two.start(c)
		c.awaitReplicas(2)
		synctest.Wait()
		one.onChange.Store(new(func() {
			if got := one.file(list); !strings.Contains(got, "sales\n") {
				t.Errorf("while files changed, the list was %q, want it to include sales", got)
			}
		}))
		_, err := one.publish("sales/a", "1", "sales/b", "1", "stock/a", "2")
		testkit.OK(t, err)
		c.eventually(time.Minute, "the first version", func() bool { return two.file("stock/a") == "2" })
		two.stop()
		_, err = one.publish("sales/a", "2", "sales/b", "only on one", "stock/b", "2")
		testkit.OK(t, err)
		one.stop()
		one.onChange.Store(nil)
		two.start(c)
		time.Sleep(time.Minute)
		if a, b, got := two.file("sales/a"), two.file("sales/b"), two.file(list); a != "1" || b != "1" || got != "sales\nstock\n" {
			t.Errorf("the files hold %q and %q and the list is %q, want 1, 1 and both directories", a, b, got)
		}
		one.start(c)
		c.eventually(5*time.Minute, "removal of the list", func() bool {
			_, err := os.Stat(filepath.Join(two.dir, list))
			return os.IsNotExist(err)
		})
		if got := two.file("sales/b"); got != "only on one" {
			t.Errorf("when the list was removed, sales/b held %q, want the new version", got)
		}
	})
}

func TestGeneratedDirectoriesArePublishedOnlyIfLibraryAlreadyHasOne(t *testing.T) {
	for existing, published := range map[string]bool{"old/app.py": false, "old/.venv/a": true} {
		inBubble(t, func(t *testing.T) {
			c := newCluster(t, 1)
			c.mustApply(&fsm.PutLibrary{Name: "documents", Mode: fsm.ModeFolder, Copies: 1, Least: 1})
			m := c.machine(1)
			m.start(c)
			c.awaitReplicas(1)
			_, err := m.publish(existing, "x")
			testkit.OK(t, err)
			m.write("new/app.py", "x")
			m.write("new/__pycache__/a", "x")
			time.Sleep(time.Minute)
			for path, want := range map[string]bool{existing: true, "new/app.py": true, "new/__pycache__/a": published} {
				if _, got := c.View().File(c.library().ID(), path).Present(); got != want || m.file(path) != "x" {
					t.Errorf("with %s: %s is published: %t, and holds %q; want %t and x", existing, path, got, m.file(path), want)
				}
			}
		})
	}
}

func TestSearchForGeneratedFilesContinuesWhereItEnded(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1)
		m := c.machine(1)
		m.start(c)
		c.awaitReplicas(1)
		var plain uint64
		check := func(after string, want bool, wantPlain uint64) {
			t.Helper()
			if got := hasGenerated(c.View(), c.library().ID(), &plain); got != want || plain != wantPlain {
				t.Errorf("after %s, hasGenerated = %t up to revision %d, want %t up to %d", after, got, plain, want, wantPlain)
			}
		}
		_, err := m.publish("app.py", "x")
		testkit.OK(t, err)
		check("an ordinary file", false, c.library().Latest)
		_, err = m.publish("a", "x", "b/.venv/a", "x")
		testkit.OK(t, err)
		check("a publication with both kinds", true, c.library().Latest-1)
		check("no change", true, c.library().Latest-1)
		plain = c.library().Latest
		check("skipping that publication", false, plain)
	})
}
