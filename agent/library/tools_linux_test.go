package library

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// These tests repeat what ordinary tools do to a folder.

// inFolders runs a test with two nodes that share some files, given as pairs of path and text.
func inFolders(t *testing.T, files []string, test func(t *testing.T, a, b *machine)) {
	inBubble(t, func(t *testing.T) {
		_, all := sharedCluster(t, 2)
		for pair := range slices.Chunk(files, 2) {
			all[0].write(pair[0], pair[1])
		}
		rest(3 * time.Second)
		test(t, all[0], all[1])
	})
}

func rest(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func (m *machine) at(path string) string { return filepath.Join(m.dir, path) }

// equals checks that another node's folder has the same files and directories.
func (m *machine) equals(other *machine) {
	m.c.t.Helper()
	if diff := cmp.Diff(m.tree(), other.tree()); diff != "" {
		m.c.t.Errorf("n%d and n%d differ:\n%s", m.i, other.i, diff)
	}
}

func (m *machine) wantFile(path, text string) {
	m.c.t.Helper()
	if got := m.file(path); got != text {
		m.c.t.Errorf("n%d has %q in %s, want %q", m.i, got, path, text)
	}
}

func (m *machine) wantReport(part string) {
	m.c.t.Helper()
	if got := m.reported(); !strings.Contains(got, part) || part == "" && got != "" {
		m.c.t.Errorf("n%d reports %q, want %q", m.i, got, part)
	}
}

// saveKeepingTime saves a text with the modification time of the existing file, in place or by replacing it.
func (m *machine) saveKeepingTime(path, text string, replace bool) {
	m.c.t.Helper()
	was, err := os.Stat(m.at(path))
	m.check(err)
	to := path
	if m.tick(); replace {
		to = "../new"
	}
	m.check(os.WriteFile(m.at(to), []byte(text), 0o600), os.Chtimes(m.at(to), time.Time{}, was.ModTime()))
	if replace {
		m.move(to, path)
	}
}

func (m *machine) openForWriting(path string) *os.File {
	m.c.t.Helper()
	f, err := os.OpenFile(m.at(path), os.O_RDWR|os.O_CREATE, 0o600)
	m.check(err)
	m.c.t.Cleanup(func() { _ = f.Close() })
	return f
}

func TestSaveWithSameSizeAndTime(t *testing.T) {
	for _, replace := range []bool{false, true} {
		inFolders(t, []string{"vat", "0.19"}, func(_ *testing.T, a, b *machine) {
			a.saveKeepingTime("vat", "0.21", replace)
			rest(3 * time.Second)
			b.wantFile("vat", "0.21")
			b.saveKeepingTime("vat", "0.23", replace)
			rest(3 * time.Second)
			a.wantFile("vat", "0.23")
		})
	}
}

func TestSameSizeAndTimeDoesNotEnterHistory(t *testing.T) {
	for _, received := range []string{"in place", "replaced", "through a link"} {
		inBubble(t, func(t *testing.T) {
			c := newCluster(t, 2)
			a, b := c.machine(1), c.machine(2)
			a.start(c)
			b.start(c)
			c.carriers(2)
			publish := func(text string) {
				_, err := a.publish("vat", text)
				a.check(err)
			}
			publish("0.19")
			if received == "through a link" {
				a.check(os.Link(a.at("vat"), a.at("link")))
				publish("0.23")
				a.saveKeepingTime("link", "0.21", false)
			} else {
				a.saveKeepingTime("vat", "0.21", received == "replaced")
				publish("0.23")
				if got := a.aside(); !slices.Equal(got, []string{"vat=0.21"}) {
					t.Errorf("%s: set aside %q", received, got)
				}
			}
			if got := a.version(c.View().File(c.library().ID(), "vat").Versions()[1]); got != "0.19" {
				t.Errorf("%s: the past version is %q", received, got)
			}
		})
	}
}

func TestChmod(t *testing.T) {
	inFolders(t, []string{"run.sh", "true"}, func(_ *testing.T, a, b *machine) {
		for _, mode := range []os.FileMode{0o700, 0o600} {
			a.tick()
			a.check(os.Chmod(a.at("run.sh"), mode))
			rest(3 * time.Second)
			a.equals(b)
		}
	})
}

func TestDatabaseSideFiles(t *testing.T) {
	inFolders(t, []string{"a.db", "pages", "History", "SQLite format 3\x00", "travel", "x", "travel-journal", "day 1"}, func(_ *testing.T, a, b *machine) {
		a.write("a.db-wal", "a committed row")
		for _, name := range []string{"a.db-wal", "a.db-shm", "a.db-journal", "History-wal"} {
			b.write(name, "a reader's")
		}
		rest(20 * time.Second)
		a.wantFile("a.db-wal", "a committed row")
		a.wantFile("a.db-shm", "")
		a.wantFile("a.db-journal", "")
		a.wantFile("History-wal", "")
		b.wantFile("travel-journal", "day 1")
		b.wantReport("")
		_, err := b.publish("a.db-wal", "from an older agent")
		b.check(err)
		rest(10 * time.Second)
		a.wantFile("a.db-wal", "a committed row")
	})
}

func TestRefusedRenameKeepsTheFiles(t *testing.T) {
	for _, to := range []string{"Reports: 2026", "Ma\u0308rz", "M\xe4rz", "TAKEN"} {
		inFolders(t, []string{"Reports/a", "one", "Reports/b", "two", "taken/x", "three"}, func(_ *testing.T, a, b *machine) {
			a.move("Reports", to)
			rest(5 * time.Second)
			a.saveKeepingTime(to+"/a", "edited", true)
			rest(30 * time.Second)
			b.wantFile("Reports/a", "one")
			b.wantFile("Reports/b", "two")
			a.wantReport("2 files are not published")
			a.move(to, "Reports 2026")
			rest(30 * time.Second)
			a.equals(b)
			a.wantReport("")
		})
	}
}

// TestRefusalEndsWithItsCause frees a name on another node after a file has been refused several times.
func TestRefusalEndsWithItsCause(t *testing.T) {
	inFolders(t, []string{"Sales", "one"}, func(_ *testing.T, a, b *machine) {
		a.write("sales", "two")
		rest(4 * time.Minute)
		b.move("Sales", "Old")
		rest(10 * time.Second)
		b.wantFile("sales", "two")
	})
}

func TestRenameIsOnePublication(t *testing.T) {
	for name, change := range map[string]func(a *machine){
		"file":              func(a *machine) { a.move("Sales", "Report") },
		"case of a file":    func(a *machine) { a.move("Sales", "sales") },
		"case of directory": func(a *machine) { a.move("Dir", "dir"); a.write("dir/new", "1") },
		"file to directory": func(a *machine) { a.move("Sales", "../out"); a.write("Sales/new", "1") },
		"directory to file": func(a *machine) { a.move("Dir", "../out"); a.write("Dir", "1") },
		"swap":              func(a *machine) { a.move("Dir/a", "t"); a.move("Dir/b", "Dir/a"); a.move("t", "Dir/b") },
	} {
		t.Run(name, func(t *testing.T) {
			inFolders(t, []string{"Sales", "0123456789", "Dir/a", "one", "Dir/b", "two"}, func(t *testing.T, a, b *machine) {
				a.c.must(&fsm.PutLibrary{Name: "documents", Mode: fsm.ModeFolder, Copies: 2, Least: 1, Quota: 17})
				before := a.c.View().Revision()
				change(a)
				rest(13 * time.Second)
				a.equals(b)
				for row := range a.c.View().FilesSince(a.c.library().ID(), before) {
					if row.Modified != a.c.library().Latest {
						t.Errorf("%s was published separately", row.Path)
					}
				}
			})
		})
	}
}

func TestMovingMostFilesNeedsNoConfirmation(t *testing.T) {
	var files []string
	for i := range manyGone + 1 {
		files = append(files, fmt.Sprint("old/", i), fmt.Sprint(i))
	}
	inFolders(t, files, func(_ *testing.T, a, b *machine) {
		a.move("old", "new")
		rest(5 * time.Second)
		a.equals(b)
	})
}

// TestReusedInodes replaces files with unrelated ones that have their inode numbers, as ext4 hands them out after rm -r.
// Renaming and overwriting gives the same result on every file system. Only a net loss needs confirmation.
func TestReusedInodes(t *testing.T) {
	var files []string
	for i := range manyGone {
		files = append(files, fmt.Sprint("old/", i), "one")
	}
	for _, replaced := range []int{manyGone, manyGone - 5} {
		inFolders(t, files, func(_ *testing.T, a, b *machine) {
			a.move("old", "new")
			for i := range manyGone {
				if a.write(fmt.Sprint("new/", i), "unrelated"); i >= replaced {
					a.unlink(fmt.Sprint("new/", i))
				}
			}
			rest(15 * time.Second)
			if replaced < manyGone {
				b.wantFile("old/0", "one")
				a.wantReport("20 of 35 files are gone")
				a.check(a.Confirm("documents", false))
				rest(5 * time.Second)
			}
			a.equals(b)
		})
	}
}

// TestMovingNearTheRowLimit moves five files while there is room for two more rows. No file may be missing on the other
// node, and the move must finish once there is room.
func TestMovingNearTheRowLimit(t *testing.T) {
	testtier.Slow(t, "the limit is 100,000 files")
	files := []string{"old/0", "0", "old/1", "1", "old/2", "2", "old/3", "3", "old/4", "4"}
	inFolders(t, files, func(t *testing.T, a, b *machine) {
		c := a.c
		c.must(&fsm.AdmitNode{TokenID: "join", Node: fsm.Node{
			ID: idOfNode(3), Name: "n3", Class: peer.ClassServer, Weight: peer.DefaultWeight, Addr: ipOf(3) + ":14747", FeatureLevel: fsm.FeatureLevel,
		}})
		c.must(&fsm.PutLibrary{Name: "ballast", Copies: 1, Least: 1, Nodes: []string{"elsewhere"}})
		id := c.View().Library("ballast").ID()
		disk := c.must(&fsm.ReportCarrier{Node: idOfNode(3), Library: id, Disk: make([]byte, 16), Folder: "/ballast"}).Revision
		var all []fsm.FileChange
		for i := range fsm.MaxFiles - 7 {
			all = append(all, fsm.FileChange{Path: fmt.Sprint(i), Content: fsm.Content{1}, Size: 1})
		}
		for some := range slices.Chunk(all, 250) {
			stage := &fsm.StageFiles{Node: idOfNode(3), Library: id, Changes: some}
			copy(stage.Publication[:], some[0].Path)
			c.must(stage)
			c.must(&fsm.PublishFiles{Library: "ballast", Publication: fsm.Publication{ID: stage.Publication, Files: len(some), Disks: []uint64{disk}}})
		}
		a.move("old", "new")
		rest(30 * time.Second)
		for i := range 5 {
			if got := b.file(fmt.Sprint("old/", i)) + b.file(fmt.Sprint("new/", i)); got != fmt.Sprint(i) {
				t.Errorf("the other node has %q under the two names of file %d", got, i)
			}
		}
		a.wantReport("3 files are not published")
		c.must(&fsm.RemoveLibrary{Name: "ballast"})
		rest(2 * firstBackoff)
		a.equals(b)
		a.wantReport("")
	})
}

// TestEmptiedDirectoriesNeedConfirmation deletes all files as find -type f -delete does.
func TestEmptiedDirectoriesNeedConfirmation(t *testing.T) {
	var files []string
	for i := range manyGone {
		files = append(files, fmt.Sprint(i, "/a"), "one")
	}
	inFolders(t, files, func(_ *testing.T, a, b *machine) {
		for pair := range slices.Chunk(files, 2) {
			a.unlink(pair[0])
		}
		rest(15 * time.Second)
		b.wantFile("0/a", "one")
		a.wantReport("20 of 20 files are gone")
	})
}

func TestEmptyDirectories(t *testing.T) {
	inFolders(t, []string{"inbox/a", "one", "git/refs/heads/main", "two"}, func(_ *testing.T, a, b *machine) {
		a.unlink("inbox/a")
		a.unlink("git/refs/heads/main")
		a.check(os.Mkdir(a.at("new"), 0o700))
		rest(15 * time.Second)
		a.equals(b)
		b.write("inbox/b", "three")
		b.check(os.RemoveAll(b.at("git")))
		b.move("new", "newer")
		want := b.tree()
		rest(15 * time.Second)
		if diff := cmp.Diff(want, a.tree()); diff != "" {
			t.Error(diff)
		}
	})
}

func TestGrowingFiles(t *testing.T) {
	inFolders(t, nil, func(t *testing.T, a, b *machine) {
		log, document := a.openForWriting("app.log"), a.openForWriting("large.qvw")
		for range 14 {
			_, err := log.WriteString("line\n")
			_, err2 := document.WriteString("part")
			a.check(err, err2)
			rest(10 * time.Second)
		}
		if lines := strings.Count(b.file("app.log"), "\n"); lines < 12 {
			t.Errorf("the other node has %d of 14 lines", lines)
		}
		b.wantFile("large.qvw", "")
		a.wantReport(`"large.qvw" is not published: a program is still writing it`)
	})
}

// TestOwnDirectoryRemoved deploys as rsync --delete and git clean do.
func TestOwnDirectoryRemoved(t *testing.T) {
	for _, removed := range []string{".usher", ".usher/library", ".usher/swap"} {
		inFolders(t, []string{"app", "v1", "old", "v1", "same", "v1"}, func(t *testing.T, a, b *machine) {
			a.check(os.RemoveAll(a.at(removed)))
			a.write("app", "version 2")
			a.write("new", "version 2")
			a.unlink("old")
			want := a.tree()
			rest(40 * time.Second)
			if diff := cmp.Diff(want, b.tree()); diff != "" {
				t.Errorf("without %s:\n%s", removed, diff)
			}
			b.write("same", "from b")
			rest(3 * time.Second)
			a.equals(b)
			a.wantReport("")
		})
	}
}

// TestOwnDirectoryReplaced replaces usher's directories with copies between two checks, as a restore from a backup does. The
// directories that the agent has open then accept no more files.
func TestOwnDirectoryReplaced(t *testing.T) {
	for _, dir := range []string{".usher", ".usher/incoming", ".usher/swap", ".usher/past"} {
		t.Run(dir, func(t *testing.T) {
			inFolders(t, []string{"mine", "v1", "theirs", "v1"}, func(t *testing.T, a, b *machine) {
				rest(5 * time.Second)
				backup := a.at("../backup")
				a.check(os.CopyFS(backup, os.DirFS(a.at(dir))), os.RemoveAll(a.at(dir)), os.Rename(backup, a.at(dir)))
				a.write("mine", "from a")
				b.write("theirs", "from b")
				rest(40 * time.Second)
				a.wantFile("theirs", "from b")
				b.wantFile("mine", "from a")
				a.wantReport("")
				if _, err := os.Stat(a.at(".usher/past/" + content.ID(sum("from a")).String())); err != nil {
					t.Errorf("the saved file has no stored copy: %v", err)
				}
			})
		})
	}
}

// TestOwnFilesFromAnotherNode copies usher's files from another replica. cp overwrites them, while rsync and tar create new ones.
func TestOwnFilesFromAnotherNode(t *testing.T) {
	for _, c := range []struct {
		name   string
		files  []string
		unlink bool
	}{
		{"cp", []string{".usher/index.db", ".usher/library"}, false},
		{"cp of the marker", []string{".usher/library"}, false},
		{"rsync", []string{".usher/index.db", ".usher/library"}, true},
		{"rsync of the index", []string{".usher/index.db"}, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			inFolders(t, []string{"mine", "v1", "theirs", "v1"}, func(t *testing.T, a, b *machine) {
				rest(5 * time.Second)
				for _, name := range c.files {
					if c.unlink {
						a.unlink(name)
					}
					a.check(os.WriteFile(a.at(name), []byte(b.file(name)), 0o600))
				}
				rest(40 * time.Second)
				a.write("mine", "v2")
				rest(5 * time.Second)
				a.stop()
				a.write("mine", "saved while stopped")
				b.write("theirs", "from b")
				a.start(a.c)
				rest(40 * time.Second)
				a.wantFile("theirs", "from b")
				b.wantFile("mine", "saved while stopped")
				if problem := a.problem(); problem != "" {
					t.Error(problem)
				}
			})
		})
	}
}

// TestRefusedFolderIsNotRebuilt replaces the index of a folder that belongs to another node, as that node does if both share the
// folder on a file system without locks.
func TestRefusedFolderIsNotRebuilt(t *testing.T) {
	inFolders(t, []string{"a", "one"}, func(t *testing.T, a, b *machine) {
		b.stop()
		b.write(".usher/library", a.file(".usher/library"))
		b.start(b.c)
		rest(5 * time.Second)
		b.unlink(".usher/index.db")
		rest(40 * time.Second)
		b.wantFile(".usher/library", a.file(".usher/library"))
		if problem := b.problem(); !strings.Contains(problem, "belongs to node n1") {
			t.Errorf("the problem is %q, want the refusal", problem)
		}
	})
}

// TestStoredCopies checks that the writer keeps one extra copy of a file, and that its date is not far in the past.
func TestStoredCopies(t *testing.T) {
	began := time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC) // in a bubble
	inFolders(t, []string{"a", "one"}, func(t *testing.T, a, _ *machine) {
		rest(5 * time.Second)
		past, err := filepath.Glob(a.at(".usher/past/*"))
		incoming, err2 := filepath.Glob(a.at(".usher/incoming/*"))
		if a.check(err, err2); len(past) != 1 || len(incoming) != 0 {
			t.Fatalf("past has %q, incoming %q", past, incoming)
		}
		info, err := os.Stat(past[0])
		if a.check(err); info.ModTime().Before(began) {
			t.Errorf("a new past version is dated %v", info.ModTime())
		}
	})
}

func TestDeletedFromPublishedFolder(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 2)
		a, b := c.machine(1), c.machine(2)
		a.start(c)
		b.start(c)
		c.carriers(2)
		_, err := a.publish("d/sales", "one")
		a.check(err)
		rest(time.Second)
		b.check(os.RemoveAll(b.at("d")))
		rest(sweepEvery + time.Minute)
		b.wantFile("d/sales", "one")
	})
}

func TestUnpublishedAndSetAsideAreReported(t *testing.T) {
	inFolders(t, []string{"f", "old"}, func(t *testing.T, a, b *machine) {
		a.check(os.Symlink("f", a.at("link")), os.Symlink("f", a.at("ignored.tmp")))
		b.stop()
		b.write("f", "Bob's")
		a.write("f", "Ada's work")
		rest(25 * time.Second)
		b.start(b.c)
		rest(10 * time.Second)
		a.wantReport(`"link" is not published`)
		b.wantReport(`"f" is set aside`)
		if got := a.SetAside(t.Context(), a.c.library().ID(), "f")[idOfNode(2)]; len(got) != 1 || b.file(got[0].Kept) != "Bob's" {
			t.Errorf("the other node knows of %+v", got)
		}
		a.unlink("link")
		b.check(os.RemoveAll(b.at(".usher/aside")))
		rest(10 * time.Second)
		a.wantReport("")
		b.wantReport("")
	})
}

// TestOlderFeatureLevel checks that a cluster with older agents gets neither directory entries nor warnings.
func TestOlderFeatureLevel(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newClusterAt(t, 1, sharedLevel-1)
		c.must(&fsm.PutLibrary{Name: "documents", Mode: fsm.ModeFolder, Copies: 2, Least: 1})
		m := c.machine(1)
		m.start(c)
		c.carriers(1)
		m.check(os.Mkdir(m.at("empty"), 0o700))
		m.write("what?", "one")
		rest(30 * time.Second)
		m.wantReport("")
		notices := m.cfg.Node.Notices.List(time.Now())
		if c.library().Files != 0 || len(notices) != 1 || !strings.Contains(notices[0], `"what?" is not published`) {
			t.Errorf("%d files, notices %q", c.library().Files, notices)
		}
	})
}

// TestScansAreRare checks that an idle folder is seldom scanned, and that a save is still published at once.
func TestScansAreRare(t *testing.T) {
	inFolders(t, nil, func(t *testing.T, a, b *machine) {
		r, err := b.replicaOf(b.c.library().ID())
		b.check(err)
		scans := func() int {
			r.mu.Lock()
			defer r.mu.Unlock()
			return r.changes.scans
		}
		before := scans()
		rest(10 * time.Second)
		if n := scans() - before; n > 5 {
			t.Errorf("%d scans of an idle folder in 10 seconds", n)
		}
		for _, name := range []string{"a", "new/dir/b", "new/dir/c"} {
			a.write(name, "one")
			rest(900 * time.Millisecond)
			b.wantFile(name, "one")
		}
	})
}

// withoutPrivileges runs a function on a thread for which file permissions apply even if the test runs as root.
func withoutPrivileges(do func() error) error {
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // The thread ends with the goroutine.
		var none [2]unix.CapUserData
		if err := unix.Capset(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &none[0]); err != nil {
			done <- err
			return
		}
		done <- do()
	}()
	return <-done
}

func TestRunWritesWhereTheAgentCannotLook(t *testing.T) {
	for _, c := range []struct {
		writes, place string
		link, fails   bool
	}{
		{"out/*", "out", false, true},
		{"*.qvd", "out", false, true},
		{"out/x.qvd", "out", true, true},
		{"qvd/*", "out", false, false},
		{"*", "out", true, false},
	} {
		inBubble(t, func(t *testing.T) {
			cl := newCluster(t, 1)
			m := cl.machine(1)
			m.start(cl)
			cl.carriers(1)
			run, err := m.BeginRun(t.Context(), RunConfig{Task: "t", Fence: cl.View().Revision(), Writes: []string{"documents/" + c.writes}})
			m.check(err)
			defer run.Close(false)
			if c.link {
				m.check(os.Symlink(t.TempDir(), m.at(c.place)))
			} else {
				m.check(os.Mkdir(m.at(c.place), 0o300))
				defer os.Chmod(m.at(c.place), 0o700) //nolint:errcheck // so that it can be removed
			}
			m.write(c.place+"/x.qvd", "data")
			err = withoutPrivileges(func() error {
				return run.Publish(t.Context(), func(context.Context, []fsm.RunFiles) (fsm.Result, error) {
					return fsm.Result{}, errors.New("there is nothing to commit")
				})
			})
			if (err != nil) != c.fails || c.fails && !strings.Contains(err.Error(), "documents/out") {
				t.Errorf("%+v: %v", c, err)
			}
		})
	}
}

// The following tests repeat situations from public bug reports on other file synchronizers.

// TestCaseChangesWhileFilesTravel renames a directory by case alone while its files are being published.
func TestCaseChangesWhileFilesTravel(t *testing.T) {
	inFolders(t, []string{"CAREER/a", "one"}, func(_ *testing.T, a, b *machine) {
		a.write("CAREER/b", "two")
		rest(300 * time.Millisecond)
		a.move("CAREER", "career")
		rest(15 * time.Second)
		a.wantFile("career/b", "two")
		a.equals(b)
	})
}

// TestDeletingOneOfTwoSpellings deletes "test" next to "Test", which must leave "Test" alone.
func TestDeletingOneOfTwoSpellings(t *testing.T) {
	inFolders(t, []string{"Test/a", "one"}, func(_ *testing.T, a, b *machine) {
		a.write("test/a", "two")
		rest(5 * time.Second)
		a.check(os.RemoveAll(a.at("test")))
		rest(15 * time.Second)
		b.wantFile("Test/a", "one")
		a.equals(b)
	})
}

// TestDeletedDirectoryWithIgnoredFile deletes a directory in which another node has an ignored file. It must not return.
func TestDeletedDirectoryWithIgnoredFile(t *testing.T) {
	inFolders(t, []string{"project/a", "one"}, func(t *testing.T, a, b *machine) {
		b.write("project/x.tmp", "mine")
		a.check(os.RemoveAll(a.at("project")))
		rest(30 * time.Second)
		b.wantFile("project/a", "")
		b.wantFile("project/x.tmp", "mine")
		b.wantReport("")
		if got := a.tree(); len(got) > 0 {
			t.Errorf("the directory is back: %v", got)
		}
	})
}

// TestUnusualModificationTimes saves files dated at or before 1970, and far in the future. Each is published exactly once.
func TestUnusualModificationTimes(t *testing.T) {
	inFolders(t, nil, func(t *testing.T, a, b *machine) {
		for _, seconds := range []int64{0, -1e9, 1 << 32} {
			a.write(fmt.Sprint(seconds), "text")
			a.check(os.Chtimes(a.at(fmt.Sprint(seconds)), time.Time{}, time.Unix(seconds, 0)))
		}
		rest(10 * time.Second)
		latest := a.c.library().Latest
		rest(20 * time.Second)
		if a.equals(b); a.c.library().Latest != latest {
			t.Error("the files are published again and again")
		}
	})
}

// TestLinkBecomesDirectory replaces a symbolic link with a directory.
func TestLinkBecomesDirectory(t *testing.T) {
	inFolders(t, []string{"dir/bin/tool", "one"}, func(_ *testing.T, a, b *machine) {
		a.check(os.Symlink("dir", a.at("bin")), os.Symlink("dir", b.at("bin")))
		rest(3 * time.Second)
		a.unlink("bin")
		a.move("dir/bin", "bin")
		rest(15 * time.Second)
		b.wantFile("bin/tool", "one")
		a.equals(b)
	})
}
