package library

import (
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
)

func (m *machine) inodeOf(path string) uint64 {
	m.c.t.Helper()
	var s syscall.Stat_t
	testkit.OK(m.c.t, syscall.Stat(m.at(path), &s))
	return s.Ino
}

// reuseInode deletes files until the file system gives the inode number of one of them to a new file, and moves that to path.
func (m *machine) reuseInode(files []string, path string) {
	t := m.c.t
	t.Helper()
	m.tick()

	freed := map[uint64]bool{}
	for i := 0; i < len(files); i += 2 {
		freed[m.inodeOf(files[i])] = true
		m.unlink(files[i])
	}

	// The lowest free number comes first, so the other candidates must keep theirs meanwhile.
	for i := range 10_000 {
		candidate := fmt.Sprint("in/candidate", i)
		m.write(candidate, "")
		if freed[m.inodeOf(candidate)] {
			m.move(candidate, path)
			for j := range i {
				m.unlink(fmt.Sprint("in/candidate", j))
			}
			return
		}
	}
	t.Skip("the file system reuses no inode numbers")
}

// stalls holds the ways to keep the file "new.db" from being published.
func stalls() map[string]func(*machine) {
	return map[string]func(*machine){
		"withheld": func(m *machine) { m.write("new.db", "pages"); m.write("new.db-journal", "rows") },
		"open":     func(m *machine) { m.write("new.db", "pages"); m.openForWriting("new.db") },
		"refused":  func(m *machine) { m.write("new.db", strings.Repeat("x", 2000)) },
	}
}

func TestDeletionsDoNotWaitForANewFileThatReusesAnInode(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for name, stall := range stalls() {
		t.Run(name, func(t *testing.T) {
			files := numbered("in", 10)
			withSharedFolders(t, files, func(t *testing.T, a, _ *machine) {
				a.c.mustApply(&fsm.PutLibrary{Name: "documents", Mode: fsm.ModeFolder, Copies: 2, Least: 1, Quota: 1000})
				a.reuseInode(files, "new.db")
				stall(a)

				sleepAndSettle(time.Minute)
				if n := a.c.published("in"); n != 0 {
					t.Errorf("the library still has %d of the deleted files, want none", n)
				}
			})
		})
	}
}

func TestFileThatIsRenamedAndEditedKeepsItsOldNameUntilItIsPublished(t *testing.T) {
	for name, stall := range stalls() {
		t.Run(name, func(t *testing.T) {
			withSharedFolders(t, []string{"old.db", "old"}, func(t *testing.T, a, b *machine) {
				a.c.mustApply(&fsm.PutLibrary{Name: "documents", Mode: fsm.ModeFolder, Copies: 2, Least: 1, Quota: 1000})
				a.tick()
				testkit.OK(t, os.Rename(a.at("old.db"), a.at("new.db")))
				stall(a)

				sleepAndSettle(time.Minute)
				b.wantFiles("old.db", "old", "new.db", "")
			})
		})
	}
}

func TestRenameIsPublishedAlthoughALinkTakesTheOldName(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for name, test := range map[string]struct {
		from, to   string
		isAbsolute bool
		want       []string
	}{
		"a folder":         {"proj", "moved", false, []string{"proj/a", "", "proj/sub/b", "", "moved/a", "edited", "moved/sub/b", "b"}},
		"an absolute link": {"proj", "moved", true, []string{"proj/a", "", "proj/sub/b", "", "moved/a", "edited", "moved/sub/b", "b"}},
		"a file":           {"proj/a", "moved", true, []string{"proj/a", "", "proj/sub/b", "b", "moved", "edited"}},
		"to another disk":  {"proj", "../moved", false, []string{"proj/a", "a", "proj/sub/b", "b"}},
	} {
		t.Run(name, func(t *testing.T) {
			withSharedFolders(t, []string{"proj/a", "a", "proj/sub/b", "b"}, func(t *testing.T, a, b *machine) {
				target := test.to
				if test.isAbsolute {
					target = a.at(test.to)
				}
				a.move(test.from, test.to)
				testkit.OK(t, os.Symlink(target, a.at(test.from)))
				a.write("proj/a", "edited")
				sleepAndSettle(time.Minute)
				b.wantFiles(test.want...)

				// The deletions of the old names must not reach the files through the link.
				a.stop()
				a.start(a.c)
				sleepAndSettle(time.Minute)
				a.wantFiles("proj/a", "edited", "proj/sub/b", "b")
				b.wantFiles(test.want...)
				if aside := a.aside(); len(aside) > 0 {
					t.Errorf("%q is set aside, want nothing", aside)
				}
			})
		})
	}
}

func TestLinkToAFolderThatIsNoPublishedMoveDeletesNothing(t *testing.T) {
	for name, replace := range map[string]func(*testing.T, *machine) (target string){
		"another folder": func(t *testing.T, a *machine) string {
			testkit.OK(t, os.RemoveAll(a.at("current")))
			return "v2"
		},
		"an ignored place": func(_ *testing.T, a *machine) string {
			a.move("current", ".venv")
			return ".venv"
		},
	} {
		t.Run(name, func(t *testing.T) {
			withSharedFolders(t, []string{"current/a", "one", "v2/a", "two"}, func(t *testing.T, a, b *machine) {
				testkit.OK(t, os.Symlink(replace(t, a), a.at("current")))
				sleepAndSettle(time.Minute)
				b.wantFiles("current/a", "one", "v2/a", "two")
			})
		})
	}
}
