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
	"time"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// These tests repeat what ordinary tools do to a folder.

// withSharedFolders runs a test with two nodes that share some files, given as pairs of path and text.
func withSharedFolders(t *testing.T, files []string, test func(t *testing.T, a, b *machine)) {
	inBubble(t, func(t *testing.T) {
		_, all := sharedCluster(t, 2)
		for pair := range slices.Chunk(files, 2) {
			all[0].write(pair[0], pair[1])
		}
		sleepAndSettle(3 * time.Second)
		test(t, all[0], all[1])
	})
}

func (m *machine) at(path string) string { return filepath.Join(m.dir, path) }

// equals checks that another node's folder has the same files and directories.
func (m *machine) equals(other *machine) {
	m.c.t.Helper()
	// A version that a test publishes without a modification time gets a different one on each node.
	times := cmp.FilterPath(func(p cmp.Path) bool { return p.Last().String() == ".Modified" }, cmp.Ignore())
	if diff := cmp.Diff(m.tree(), other.tree(), times); diff != "" {
		m.c.t.Errorf("the folders differ, want them equal (-n%d +n%d):\n%s", m.i, other.i, diff)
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
	testkit.OK(m.c.t, err)
	to := path
	if m.tick(); replace {
		to = "../new"
	}
	testkit.OK(m.c.t, errors.Join(os.WriteFile(m.at(to), []byte(text), 0o600), os.Chtimes(m.at(to), time.Time{}, was.ModTime())))
	if replace {
		m.move(to, path)
	}
}

func (m *machine) openForWriting(path string) *os.File {
	m.c.t.Helper()
	f, err := os.OpenFile(m.at(path), os.O_RDWR|os.O_CREATE, 0o600)
	testkit.OK(m.c.t, err)
	m.c.t.Cleanup(func() { _ = f.Close() })
	return f
}

func TestSaveWithSameSizeAndTimeIsPublished(t *testing.T) {
	for _, replace := range []bool{false, true} {
		withSharedFolders(t, []string{"vat", "0.19"}, func(_ *testing.T, a, b *machine) {
			a.saveKeepingTime("vat", "0.21", replace)
			sleepAndSettle(3 * time.Second)
			b.wantFile("vat", "0.21")
			b.saveKeepingTime("vat", "0.23", replace)
			sleepAndSettle(3 * time.Second)
			a.wantFile("vat", "0.23")
		})
	}
}

func TestEditWithSameSizeAndTimeKeepsHistoryIntact(t *testing.T) {
	for _, received := range []string{"in place", "replaced", "through a link"} {
		inBubble(t, func(t *testing.T) {
			c := newCluster(t, 2)
			a, b := c.machine(1), c.machine(2)
			a.start(c)
			b.start(c)
			c.awaitReplicas(2)
			publish := func(text string) {
				_, err := a.publish("vat", text)
				testkit.OK(t, err)
			}
			publish("0.19")
			if received == "through a link" {
				testkit.OK(t, os.Link(a.at("vat"), a.at("link")))
				publish("0.23")
				a.saveKeepingTime("link", "0.21", false)
			} else {
				a.saveKeepingTime("vat", "0.21", received == "replaced")
				publish("0.23")
				if got := a.aside(); !slices.Equal(got, []string{"vat=0.21"}) {
					t.Errorf("%s: set aside %q, want vat=0.21", received, got)
				}
			}
			if got := a.version(c.View().File(c.library().ID(), "vat").Versions()[1]); got != "0.19" {
				t.Errorf("%s: the past version is %q, want 0.19", received, got)
			}
		})
	}
}

func TestExecutableBitIsReplicated(t *testing.T) {
	withSharedFolders(t, []string{"run.sh", "true"}, func(t *testing.T, a, b *machine) {
		for _, mode := range []os.FileMode{0o700, 0o600} {
			a.tick()
			testkit.OK(t, os.Chmod(a.at("run.sh"), mode))
			sleepAndSettle(3 * time.Second)
			a.equals(b)
		}
	})
}

func TestDatabaseSideFilesAreNotReplicated(t *testing.T) {
	files := []string{"a.db", "pages", "History", "SQLite format 3\x00", "travel", "x", "travel-journal", "day 1"}
	withSharedFolders(t, files, func(t *testing.T, a, b *machine) {
		a.write("a.db-wal", "a committed row")
		for _, name := range []string{"a.db-wal", "a.db-shm", "a.db-journal", "History-wal"} {
			b.write(name, "a reader's")
		}
		sleepAndSettle(20 * time.Second)
		a.wantFile("a.db-wal", "a committed row")
		a.wantFile("a.db-shm", "")
		a.wantFile("a.db-journal", "")
		a.wantFile("History-wal", "")
		b.wantFile("travel-journal", "day 1")
		b.wantReport("")
		_, err := b.publish("a.db-wal", "from an older agent")
		testkit.OK(t, err)
		sleepAndSettle(10 * time.Second)
		a.wantFile("a.db-wal", "a committed row")
	})
}

func TestRejectedRenameKeepsFilesOnOtherNodes(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for _, to := range []string{unfitName, strings.Repeat("a\u0308", 40), strings.Repeat("\xe4", 90), "TAKEN"} {
		withSharedFolders(t, []string{"Reports/a", "one", "Reports/b", "two", "taken/x", "three"}, func(_ *testing.T, a, b *machine) {
			a.move("Reports", to)
			sleepAndSettle(5 * time.Second)
			a.saveKeepingTime(to+"/a", "edited", true)
			sleepAndSettle(30 * time.Second)
			b.wantFile("Reports/a", "one")
			b.wantFile("Reports/b", "two")
			a.wantReport("2 files are not published")
			a.move(to, "Reports 2026")
			sleepAndSettle(30 * time.Second)
			a.equals(b)
			a.wantReport("")
		})
	}
}

func TestRejectedFileIsPublishedOnceItsNameNoLongerConflicts(t *testing.T) {
	withSharedFolders(t, []string{"Sales", "one"}, func(_ *testing.T, a, b *machine) {
		a.write("sales", "two")
		sleepAndSettle(4 * time.Minute)
		b.move("Sales", "Old")
		sleepAndSettle(10 * time.Second)
		b.wantFile("sales", "two")
	})
}

func TestRenameIsPublishedAtomically(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for name, change := range map[string]func(a *machine){
		"file":              func(a *machine) { a.move("Sales", "Report") },
		"case of a file":    func(a *machine) { a.move("Sales", "sales") },
		"case of directory": func(a *machine) { a.move("Dir", "dir"); a.write("dir/new", "1") },
		"file to directory": func(a *machine) { a.move("Sales", "../out"); a.write("Sales/new", "1") },
		"directory to file": func(a *machine) { a.move("Dir", "../out"); a.write("Dir", "1") },
		"swap":              func(a *machine) { a.move("Dir/a", "t"); a.move("Dir/b", "Dir/a"); a.move("t", "Dir/b") },
	} {
		t.Run(name, func(t *testing.T) {
			withSharedFolders(t, []string{"Sales", "0123456789", "Dir/a", "one", "Dir/b", "two"}, func(t *testing.T, a, b *machine) {
				a.c.mustApply(&fsm.PutLibrary{Name: "documents", Mode: fsm.ModeFolder, Copies: 2, Least: 1, Quota: 17})
				before := a.c.View().Revision()
				change(a)
				sleepAndSettle(13 * time.Second)
				a.equals(b)
				for row := range a.c.View().FilesSince(a.c.library().ID(), before) {
					if row.Modified != a.c.library().Latest {
						t.Errorf("%s was published separately, want all changes in one publication", row.Path)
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
	withSharedFolders(t, files, func(_ *testing.T, a, b *machine) {
		a.move("old", "new")
		sleepAndSettle(5 * time.Second)
		a.equals(b)
	})
}

// After rm -r, ext4 gives the freed inode numbers to new, unrelated files, which then look like renames. The test simulates that on any
// file system by renaming the files and overwriting them. Confirmation is needed only if there are fewer new files than deleted ones.
func TestReusedInodesDoNotHideAMassDeletion(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	var files []string
	for i := range manyGone {
		files = append(files, fmt.Sprint("old/", i), "one")
	}
	for _, replaced := range []int{manyGone, manyGone - 5} {
		withSharedFolders(t, files, func(t *testing.T, a, b *machine) {
			a.move("old", "new")
			for i := range manyGone {
				if a.write(fmt.Sprint("new/", i), "unrelated"); i >= replaced {
					a.unlink(fmt.Sprint("new/", i))
				}
			}
			sleepAndSettle(15 * time.Second)
			if replaced < manyGone {
				b.wantFile("old/0", "one")
				a.wantReport("20 of 35 files are gone")
				testkit.OK(t, a.Confirm("documents", false))
				sleepAndSettle(5 * time.Second)
			}
			a.equals(b)
		})
	}
}

// A user renames a directory with five files while the cluster's file limit leaves room for only two more paths. The other node must have
// each file under its old or its new name, and the rename must finish once there is room.
func TestRenameNearTheFileLimitLosesNothing(t *testing.T) {
	testtier.Slow(t, "the limit is 100,000 files")
	files := []string{"old/0", "0", "old/1", "1", "old/2", "2", "old/3", "3", "old/4", "4"}
	withSharedFolders(t, files, func(t *testing.T, a, b *machine) {
		c := a.c
		c.mustApply(&fsm.AdmitNode{TokenID: "join", Node: fsm.Node{
			ID: idOfNode(3), Name: "n3", Class: peer.ClassServer, Weight: peer.DefaultWeight,
			Addr: ipOf(3) + ":14747", FeatureLevel: fsm.FeatureLevel,
		}})
		c.mustApply(&fsm.PutLibrary{Name: "ballast", Copies: 1, Least: 1, Nodes: []string{"elsewhere"}})
		id := c.View().Library("ballast").ID()
		disk := c.mustApply(&fsm.ReportCarrier{Node: idOfNode(3), Library: id, Disk: make([]byte, 16), Folder: "/ballast"}).Revision
		var all []fsm.FileChange
		for i := range fsm.MaxFiles - 7 {
			all = append(all, fsm.FileChange{Path: fmt.Sprint(i), Content: fsm.Content{1}, Size: 1})
		}
		for some := range slices.Chunk(all, 250) {
			stage := &fsm.StageFiles{Node: idOfNode(3), Library: id, Changes: some}
			copy(stage.Publication[:], some[0].Path)
			c.mustApply(stage)
			p := fsm.Publication{ID: stage.Publication, Files: len(some), Disks: []uint64{disk}}
			c.mustApply(&fsm.PublishFiles{Library: "ballast", Publication: p})
		}
		a.move("old", "new")
		sleepAndSettle(30 * time.Second)
		for i := range 5 {
			if got := b.file(fmt.Sprint("old/", i)) + b.file(fmt.Sprint("new/", i)); got != fmt.Sprint(i) {
				t.Errorf("the other node has %q under the two names of file %d, want its text once", got, i)
			}
		}
		a.wantReport("3 files are not published")
		c.mustApply(&fsm.RemoveLibrary{Name: "ballast"})
		sleepAndSettle(2 * firstBackoff)
		a.equals(b)
		a.wantReport("")
	})
}

// TestMassDeletionThatLeavesDirectoriesNeedsConfirmation deletes all files as find -type f -delete does.
func TestMassDeletionThatLeavesDirectoriesNeedsConfirmation(t *testing.T) {
	var files []string
	for i := range manyGone {
		files = append(files, fmt.Sprint(i, "/a"), "one")
	}
	withSharedFolders(t, files, func(_ *testing.T, a, b *machine) {
		for pair := range slices.Chunk(files, 2) {
			a.unlink(pair[0])
		}
		sleepAndSettle(15 * time.Second)
		b.wantFile("0/a", "one")
		a.wantReport("20 of 20 files are gone")
	})
}

func TestEmptyDirectoriesAreReplicated(t *testing.T) {
	withSharedFolders(t, []string{"inbox/a", "one", "git/refs/heads/main", "two"}, func(t *testing.T, a, b *machine) {
		a.unlink("inbox/a")
		a.unlink("git/refs/heads/main")
		testkit.OK(t, os.Mkdir(a.at("new"), 0o700))
		sleepAndSettle(15 * time.Second)
		a.equals(b)
		b.write("inbox/b", "three")
		testkit.OK(t, os.RemoveAll(b.at("git")))
		b.move("new", "newer")
		want := b.tree()
		sleepAndSettle(15 * time.Second)
		if diff := cmp.Diff(want, a.tree()); diff != "" {
			t.Errorf("the other node's folder (-want +got):\n%s", diff)
		}
	})
}

func TestGrowingLogIsPublishedButGrowingDocumentWaits(t *testing.T) {
	withSharedFolders(t, nil, func(t *testing.T, a, b *machine) {
		log, document := a.openForWriting("app.log"), a.openForWriting("large.qvw")
		for range 14 {
			_, err := log.WriteString("line\n")
			_, err2 := document.WriteString("part")
			testkit.OK(t, errors.Join(err, err2))
			sleepAndSettle(10 * time.Second)
		}
		if lines := strings.Count(b.file("app.log"), "\n"); lines < 12 {
			t.Errorf("the other node has %d of 14 lines, want at least 12", lines)
		}
		b.wantFile("large.qvw", "")
		a.wantReport(`"large.qvw" is not published: a program is still writing it`)
	})
}

// The test removes the .usher directory, as a deployment with rsync --delete or git clean does.
func TestFolderRecoversWhenItsMetadataIsRemoved(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for _, removed := range []string{".usher", ".usher/library", ".usher/swap"} {
		withSharedFolders(t, []string{"app", "v1", "old", "v1", "same", "v1"}, func(t *testing.T, a, b *machine) {
			testkit.OK(t, os.RemoveAll(a.at(removed)))
			a.write("app", "version 2")
			a.write("new", "version 2")
			a.unlink("old")
			want := a.tree()
			sleepAndSettle(40 * time.Second)
			if diff := cmp.Diff(want, b.tree()); diff != "" {
				t.Errorf("the other node's folder after removing %s (-want +got):\n%s", removed, diff)
			}
			b.write("same", "from b")
			sleepAndSettle(3 * time.Second)
			a.equals(b)
			a.wantReport("")
		})
	}
}

// The test replaces usher's directories with copies between two checks, as a restore from a backup does. The directories that the agent
// has open then accept no more files.
func TestFolderRecoversWhenItsMetadataIsReplaced(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for _, dir := range []string{".usher", ".usher/incoming", ".usher/swap", ".usher/past"} {
		t.Run(dir, func(t *testing.T) {
			withSharedFolders(t, []string{"mine", "v1", "theirs", "v1"}, func(t *testing.T, a, b *machine) {
				sleepAndSettle(5 * time.Second)
				backup := a.at("../backup")
				testkit.OK(t, errors.Join(os.CopyFS(backup, os.DirFS(a.at(dir))), os.RemoveAll(a.at(dir)), os.Rename(backup, a.at(dir))))
				a.write("mine", "from a")
				b.write("theirs", "from b")
				sleepAndSettle(40 * time.Second)
				a.wantFile("theirs", "from b")
				b.wantFile("mine", "from a")
				a.wantReport("")
				if _, err := os.Stat(a.at(".usher/past/" + content.ID(sum("from a")).String())); err != nil {
					t.Errorf("Stat of the saved file's second copy: %v, want it to exist", err)
				}
			})
		})
	}
}

// The test copies the files in .usher from another node's folder. cp overwrites the existing files in place, while rsync and tar create
// new ones.
func TestFolderRecoversFromAnotherNodesMetadata(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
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
			withSharedFolders(t, []string{"mine", "v1", "theirs", "v1"}, func(t *testing.T, a, b *machine) {
				sleepAndSettle(5 * time.Second)
				for _, name := range c.files {
					if c.unlink {
						a.unlink(name)
					}
					testkit.OK(t, os.WriteFile(a.at(name), []byte(b.file(name)), 0o600))
				}
				sleepAndSettle(40 * time.Second)
				a.write("mine", "v2")
				sleepAndSettle(5 * time.Second)
				a.stop()
				a.write("mine", "saved while stopped")
				b.write("theirs", "from b")
				a.start(a.c)
				sleepAndSettle(40 * time.Second)
				a.wantFile("theirs", "from b")
				b.wantFile("mine", "saved while stopped")
				if problem := a.problem(); problem != "" {
					t.Errorf("the replica's problem is %q, want none", problem)
				}
			})
		})
	}
}

// The test removes the index of a folder that belongs to another node. The owner can cause that by replacing the index, if both nodes
// share the folder on a file system without locks. The folder must keep the owner's marker and stay refused.
func TestFolderOfAnotherNodeIsNotRebuilt(t *testing.T) {
	withSharedFolders(t, []string{"a", "one"}, func(t *testing.T, a, b *machine) {
		b.stop()
		b.write(".usher/library", a.file(".usher/library"))
		b.start(b.c)
		sleepAndSettle(5 * time.Second)
		b.unlink(".usher/index.db")
		sleepAndSettle(40 * time.Second)
		b.wantFile(".usher/library", a.file(".usher/library"))
		if problem := b.problem(); !strings.Contains(problem, "belongs to node n1") {
			t.Errorf("the problem is %q, want the refusal", problem)
		}
	})
}

func TestSavedFileGetsExactlyOneSpareCopyWithCurrentDate(t *testing.T) {
	began := time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC) // the time at which a synctest bubble starts
	withSharedFolders(t, []string{"a", "one"}, func(t *testing.T, a, _ *machine) {
		sleepAndSettle(5 * time.Second)
		past, err := filepath.Glob(a.at(".usher/past/*"))
		incoming, err2 := filepath.Glob(a.at(".usher/incoming/*"))
		testkit.OK(t, errors.Join(err, err2))
		if len(past) != 1 || len(incoming) != 0 {
			t.Fatalf("past has %q and incoming has %q, want one file in past only", past, incoming)
		}
		info, err := os.Stat(past[0])
		testkit.OK(t, err)
		if info.ModTime().Before(began) {
			t.Errorf("a new past version is dated %v, want no earlier than %v", info.ModTime(), began)
		}
	})
}

func TestLocalDeletionIsUndoneInPublishMode(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 2)
		a, b := c.machine(1), c.machine(2)
		a.start(c)
		b.start(c)
		c.awaitReplicas(2)
		_, err := a.publish("d/sales", "one")
		testkit.OK(t, err)
		sleepAndSettle(time.Second)
		testkit.OK(t, os.RemoveAll(b.at("d")))
		sleepAndSettle(sweepEvery + time.Minute)
		b.wantFile("d/sales", "one")
	})
}

func TestUnpublishedAndSetAsideFilesAreReported(t *testing.T) {
	withSharedFolders(t, []string{"f", "old"}, func(t *testing.T, a, b *machine) {
		testkit.OK(t, errors.Join(os.Symlink("f", a.at("link")), os.Symlink("f", a.at("ignored.tmp"))))
		b.stop()
		b.write("f", "Bob's")
		a.write("f", "Ada's work")
		sleepAndSettle(25 * time.Second)
		b.start(b.c)
		sleepAndSettle(10 * time.Second)
		a.wantReport(`"link" is not published`)
		b.wantReport(`"f" is set aside`)
		if got := a.SetAside(t.Context(), a.c.library().ID(), "f")[idOfNode(2)]; len(got) != 1 || b.file(got[0].Kept) != "Bob's" {
			t.Errorf("SetAside lists %+v for n2, want Bob's version", got)
		}
		a.unlink("link")
		testkit.OK(t, os.RemoveAll(b.at(".usher/aside")))
		sleepAndSettle(10 * time.Second)
		a.wantReport("")
		b.wantReport("")
	})
}

func TestIdleFolderIsRarelyScannedYetPublishesPromptly(t *testing.T) {
	withSharedFolders(t, nil, func(t *testing.T, a, b *machine) {
		r, err := b.replicaOf(b.c.library().ID())
		testkit.OK(t, err)
		scans := func() int {
			r.mu.Lock()
			defer r.mu.Unlock()
			return r.changes.scans
		}
		before := scans()
		sleepAndSettle(10 * time.Second)
		if n := scans() - before; n > 5 {
			t.Errorf("an idle folder was scanned %d times in 10 seconds, want at most 5", n)
		}
		for _, name := range []string{"a", "new/dir/b", "new/dir/c"} {
			a.write(name, "one")
			sleepAndSettle(900 * time.Millisecond)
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

func TestRunFailsIfItsOutputIsUnreadable(t *testing.T) {
	for _, c := range []struct {
		writes, place string
		link, fails   bool
	}{
		{"out/*", "out", false, true},
		{"*.qvd", "out", false, true},
		{"out/x.qvd", "out", true, true},
		{"qvd/*", "out", false, false},
		{"*", "out", true, true},
		{"qvd/*", "out", true, false},
	} {
		inBubble(t, func(t *testing.T) {
			cl := newCluster(t, 1)
			m := cl.machine(1)
			m.start(cl)
			cl.awaitReplicas(1)
			run, err := m.beginRun(RunConfig{Writes: []string{"documents/" + c.writes}})
			testkit.OK(t, err)
			defer run.Close(false)
			if c.link {
				testkit.OK(t, os.Symlink(t.TempDir(), m.at(c.place)))
			} else {
				testkit.OK(t, os.Mkdir(m.at(c.place), 0o300))
				defer os.Chmod(m.at(c.place), 0o700) //nolint:errcheck // so that it can be removed
			}
			m.write(c.place+"/x.qvd", "data")
			err = withoutPrivileges(func() error {
				return run.Publish(t.Context(), func(context.Context, []fsm.RunFiles) (fsm.Result, error) {
					return fsm.Result{}, errors.New("there is nothing to commit")
				})
			})
			if (err != nil) != c.fails || c.fails && !strings.Contains(err.Error(), "documents/out") {
				t.Errorf("Publish with %+v = %v; want an error that names documents/out: %t", c, err, c.fails)
			}
		})
	}
}

// The following tests repeat situations from public bug reports on other file synchronizers.

func TestCaseOnlyRenameDuringPublicationLosesNothing(t *testing.T) {
	withSharedFolders(t, []string{"CAREER/a", "one"}, func(_ *testing.T, a, b *machine) {
		a.write("CAREER/b", "two")
		sleepAndSettle(300 * time.Millisecond)
		a.move("CAREER", "career")
		sleepAndSettle(15 * time.Second)
		a.wantFile("career/b", "two")
		a.equals(b)
	})
}

// TestDeletingDirectoryKeepsOneThatDiffersOnlyInLetterCase deletes "test" next to "Test", which must leave "Test" alone.
func TestDeletingDirectoryKeepsOneThatDiffersOnlyInLetterCase(t *testing.T) {
	withSharedFolders(t, []string{"Test/a", "one"}, func(t *testing.T, a, b *machine) {
		a.write("test/a", "two")
		sleepAndSettle(5 * time.Second)
		testkit.OK(t, os.RemoveAll(a.at("test")))
		sleepAndSettle(15 * time.Second)
		b.wantFile("Test/a", "one")
		a.equals(b)
	})
}

// The test deletes a directory in which another node has an ignored file. The directory must not reappear on the node that deleted it.
func TestIgnoredFileDoesNotResurrectDeletedDirectory(t *testing.T) {
	withSharedFolders(t, []string{"project/a", "one"}, func(t *testing.T, a, b *machine) {
		b.write("project/x.tmp", "mine")
		testkit.OK(t, os.RemoveAll(a.at("project")))
		sleepAndSettle(30 * time.Second)
		b.wantFile("project/a", "")
		b.wantFile("project/x.tmp", "mine")
		b.wantReport("")
		if got := a.tree(); len(got) > 0 {
			t.Errorf("the folder holds %v, want the directory to stay deleted", got)
		}
	})
}

func TestFilesWithExtremeDatesArePublishedOnce(t *testing.T) {
	withSharedFolders(t, nil, func(t *testing.T, a, b *machine) {
		for _, seconds := range []int64{0, -1e9, 1 << 32} {
			a.write(fmt.Sprint(seconds), "text")
			testkit.OK(t, os.Chtimes(a.at(fmt.Sprint(seconds)), time.Time{}, time.Unix(seconds, 0)))
		}
		sleepAndSettle(10 * time.Second)
		latest := a.c.library().Latest
		sleepAndSettle(20 * time.Second)
		if a.equals(b); a.c.library().Latest != latest {
			t.Error("the files were published again, want one publication each")
		}
	})
}

func TestDirectoryThatReplacesSymlinkIsReplicated(t *testing.T) {
	withSharedFolders(t, []string{"dir/bin/tool", "one"}, func(t *testing.T, a, b *machine) {
		testkit.OK(t, errors.Join(os.Symlink("dir", a.at("bin")), os.Symlink("dir", b.at("bin"))))
		sleepAndSettle(3 * time.Second)
		a.unlink("bin")
		a.move("dir/bin", "bin")
		sleepAndSettle(15 * time.Second)
		b.wantFile("bin/tool", "one")
		a.equals(b)
	})
}
