package library

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
)

func TestChangeIsReadyToPublishOnlyOnceItIsStable(t *testing.T) {
	at := func(d time.Duration) time.Time { return time.Unix(1000, 0).Add(d) }
	file := func(path string, size int64) folder.Change {
		return folder.Change{Path: path, Stat: folder.Stat{Size: size, Changed: 1}}
	}
	gone := folder.Change{Path: "gone", Gone: true}
	growing := func(n int) (all [][]folder.Change) {
		for i := range n {
			all = append(all, []folder.Change{file("a", int64(i+1))})
		}
		return all
	}
	for _, c := range []struct {
		name    string
		scans   [][]folder.Change // one scan per second
		writers folder.Writers
		want    string
	}{
		{"just written", [][]folder.Change{{file("a", 1)}}, folder.NoWriters, ""},
		{"closed", [][]folder.Change{{file("a", 1)}, {file("a", 1)}}, folder.NoWriters, "a"},
		{"closed, and empty", [][]folder.Change{{file("a", 0)}, {file("a", 0)}}, folder.NoWriters, ""},
		{"perhaps open", slices.Repeat([][]folder.Change{{file("a", 1)}}, 5), folder.UnknownWriters, ""},
		{"quiet", slices.Repeat([][]folder.Change{{file("a", 1)}}, 6), folder.UnknownWriters, "a"},
		{"open", slices.Repeat([][]folder.Change{{file("a", 1)}}, 300), folder.SomeWriters, ""},
		{"kept open", slices.Repeat([][]folder.Change{{file("a", 1)}}, 301), folder.SomeWriters, "a"},
		{"growing", [][]folder.Change{{file("a", 1)}, {file("a", 2)}, {file("a", 3)}, {file("a", 4)}}, folder.NoWriters, ""},
		{"written all the time", growing(59), folder.NoWriters, ""},
		{"written for a minute", growing(61), folder.NoWriters, "a"},
		{"deleted", [][]folder.Change{{gone}, {gone}, {gone}}, folder.UnknownWriters, ""},
		{"deleted for good", slices.Repeat([][]folder.Change{{gone}}, 11), folder.UnknownWriters, "gone"},
		{"saved by deleting", append(slices.Repeat([][]folder.Change{{gone}}, 9), nil, []folder.Change{gone}), folder.UnknownWriters, ""},
	} {
		var seen map[string]*pendingChange
		for i, found := range c.scans {
			seen = trackChanges(seen, found, at(time.Duration(i)*time.Second))
		}
		var got []string
		now := at(time.Duration(len(c.scans)-1) * time.Second)
		for _, s := range slices.Concat(due(seen, now, func(string) folder.Writers { return c.writers })...) {
			got = append(got, s.Path)
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("%s: due = %v, want %q", c.name, got, c.want)
		}
	}
}

func TestScanPausesGrowWithScanDuration(t *testing.T) {
	const ms = time.Millisecond
	for _, c := range []struct {
		took       time.Duration
		notifies   bool
		busy, idle time.Duration
	}{
		{ms, false, 250 * ms, 250 * ms},
		{ms, true, 250 * ms, 2 * time.Second},
		{50 * ms, false, 500 * ms, 5 * time.Second},
		{time.Minute, true, 3 * time.Second, 15 * time.Second},
	} {
		if busy, idle := pauses(c.took, c.notifies); busy != c.busy || idle != c.idle {
			t.Errorf("pauses(%v, %t) = %v, %v; want %v, %v", c.took, c.notifies, busy, idle, c.busy, c.idle)
		}
	}
}

func TestWholeScansAreRareOnlyIfTheSystemAnnouncesChanges(t *testing.T) {
	for _, c := range []struct {
		took     time.Duration
		notifies bool
		want     time.Duration
	}{
		{time.Millisecond, true, 2 * time.Second},
		{400 * time.Millisecond, true, 40 * time.Second},
		{time.Second, true, time.Minute},
		{time.Second, false, 15 * time.Second},
	} {
		var now time.Time
		if got := wholeScansAfter(now, now, c.took, c.notifies).next.Sub(now); got != c.want {
			t.Errorf("after a whole scan of %v with notifies=%t, the next follows in %v, want %v", c.took, c.notifies, got, c.want)
		}
	}
}

func TestSpareCopiesOfAllFilesAreMadeWithoutRescanningBetweenBatches(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1)
		m := c.machine(1)
		m.start(c)
		c.awaitReplicas(1)
		var pairs []string
		for i := range 310 {
			pairs = append(pairs, fmt.Sprint(i), fmt.Sprint(i))
		}
		_, err := m.publish(pairs...)
		testkit.OK(t, err)
		c.mustApply(&fsm.PutLibrary{Name: "documents", Mode: fsm.ModeFolder, Copies: 2, Least: 1})
		held := 0
		c.eventually(time.Minute, "second copy", func() bool {
			synctest.Wait()
			all, _ := os.ReadDir(filepath.Join(m.dir, ".usher", "past"))
			held = len(all)
			return held > 0
		})
		if held != 310 { // Fake time passes between scans but not during copying, so all copies must appear at the same moment.
			t.Errorf("%d second copies were made before the next scan, want all 310", held)
		}
	})
}

// write writes a file directly to the node's folder, as a user would.
func (m *machine) write(path, text string) {
	m.c.t.Helper()
	name := filepath.Join(m.dir, path)
	testkit.OK(m.c.t, os.MkdirAll(filepath.Dir(name), 0o700))
	before, errBefore := os.Stat(name)
	testkit.OK(m.c.t, os.WriteFile(name, []byte(text), 0o600))
	// Writes that are seconds apart in fake time can fall into one tick of the file system's clock.
	if after, err := os.Stat(name); err == nil && errBefore == nil && !after.ModTime().After(before.ModTime()) {
		testkit.OK(m.c.t, os.Chtimes(name, time.Time{}, before.ModTime().Add(time.Second)))
	}
}

func (m *machine) unlink(path string) {
	m.c.t.Helper()
	testkit.OK(m.c.t, os.Remove(filepath.Join(m.dir, path)))
}

// sharedCluster creates a cluster with n nodes and a shared folder.
func sharedCluster(t *testing.T, n int) (*cluster, []*machine) {
	c := newCluster(t, n)
	c.mustApply(&fsm.PutLibrary{Name: "documents", Mode: fsm.ModeFolder, Copies: 2, Least: 1, Ignore: []string{"*.tmp"}})
	all := make([]*machine, n)
	for i := range all {
		all[i] = c.machine(i + 1)
		all[i].start(c)
	}
	c.awaitReplicas(n)
	return c, all
}

// aside returns the files that the node has set aside, as PATH=TEXT.
func (m *machine) aside() (out []string) {
	s, err := m.Status(m.c.library().ID())
	testkit.OK(m.c.t, err)
	for _, a := range s.Aside {
		b, _ := os.ReadFile(filepath.Join(m.dir, a.Kept))
		out = append(out, a.Path+"="+string(b))
	}
	return out
}

func TestUserChangesInSharedFolderReachAllNodes(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, all := sharedCluster(t, 3)
		a, b := all[0], all[1]
		everywhere := func(path, text string) {
			t.Helper()
			c.eventually(time.Minute, path+" as "+text, func() bool {
				return !slices.ContainsFunc(all, func(m *machine) bool { return m.file(path) != text })
			})
		}
		a.write("sales/eu.qvw", "one")
		a.write("half.tmp", "mine")
		everywhere("sales/eu.qvw", "one")
		b.write("sales/eu.qvw", "two, and longer")
		everywhere("sales/eu.qvw", "two, and longer")
		_, err := a.publish("sales/eu.qvw", "three")
		testkit.OK(t, err)
		everywhere("sales/eu.qvw", "three")
		all[2].unlink("sales/eu.qvw")
		everywhere("sales/eu.qvw", "")
		if b.file("half.tmp") != "" || a.file("half.tmp") != "mine" {
			t.Errorf("the ignored file holds %q and %q on the two nodes, want it only on its writer",
				a.file("half.tmp"), b.file("half.tmp"))
		}
		var texts []string
		for _, v := range c.View().File(c.library().ID(), "sales/eu.qvw").Versions() {
			if v.Deleted {
				texts = append(texts, "")
				continue
			}
			f, err := a.Open(t.Context(), c.library().ID(), v.Content, v.Size)
			testkit.OK(t, err)
			text := make([]byte, v.Size)
			_, _ = f.Read(text)
			f.Close()
			texts = append(texts, string(text))
		}
		if got := strings.Join(texts, "|"); got != "|three|two, and longer" && got != "|three|two, and longer|one" {
			t.Errorf("the history is %q, want the deletion and then the saves, newest first", got)
		}
		for _, m := range all {
			if got := m.aside(); len(got) > 0 {
				t.Errorf("n%d has set aside %q, want nothing", m.i, got)
			}
		}
	})
}

func TestSavingAgainDuringPublicationIsNotTreatedAsConflict(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, all := sharedCluster(t, 2)
		for i := range 20 {
			all[0].write("a", strings.Repeat("x", i+1))
			time.Sleep(time.Duration(i) * 37 * time.Millisecond)
		}
		c.eventually(time.Minute, "the last save", func() bool { return all[1].file("a") == strings.Repeat("x", 20) })
		if got := slices.Concat(all[0].aside(), all[1].aside()); len(got) > 0 {
			t.Errorf("the nodes have set aside %q, want nothing", got)
		}
	})
}

func TestLoserOfConflictingSavesIsSetAside(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, all := sharedCluster(t, 2)
		all[0].write("a", "old")
		c.eventually(time.Minute, "the file", func() bool { return all[1].file("a") == "old" })
		all[0].write("a", "Ada's")
		all[1].write("a", "Bob's, and longer")
		same := func() bool { return all[0].file("a") == all[1].file("a") && all[0].file("a") != "old" }
		c.eventually(time.Minute, "one version", same)
		time.Sleep(time.Minute)
		got := append(slices.Concat(all[0].aside(), all[1].aside()), "a="+all[0].file("a"))
		slices.Sort(got)
		if !same() || !slices.Equal(got, []string{"a=Ada's", "a=Bob's, and longer"}) {
			t.Errorf("the nodes have kept %q, want one save on both and the other set aside", got)
		}
	})
}

func TestChangesMadeWhileAgentWasStoppedArePublishedAtStart(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, all := sharedCluster(t, 2)
		a, b := all[0], all[1]
		for _, path := range []string{"stays", "changes", "goes", "changes at both"} {
			a.write(path, "one")
		}
		c.eventually(time.Minute, "files", func() bool {
			return b.file("stays")+b.file("changes")+b.file("goes")+b.file("changes at both") == "oneoneoneone"
		})
		b.stop()
		b.write("changes", "two, by b")
		b.write("changes at both", "two, by b")
		b.write("new", "by b")
		b.unlink("goes")
		a.write("changes at both", "two, and by a")
		c.eventually(time.Minute, "a's version", func() bool {
			v, _ := c.View().File(c.library().ID(), "changes at both").Present()
			return v.Content == sum("two, and by a")
		})
		b.start(c)
		c.eventually(time.Minute, "publication of b's changes", func() bool {
			return a.file("changes") == "two, by b" && a.file("new") == "by b" && a.file("goes") == "" && a.file("stays") == "one"
		})
		if got := b.aside(); b.file("changes at both") != "two, and by a" || !slices.Equal(got, []string{"changes at both=two, by b"}) {
			t.Errorf("b has %q and has set aside %q, want a's version and its own set aside", b.file("changes at both"), got)
		}
	})
}

func TestOperatorCanConfirmOrUndoMassDeletion(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for _, putBack := range []bool{false, true} {
		t.Run(fmt.Sprint("put back ", putBack), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c, all := sharedCluster(t, 2)
				a, b := all[0], all[1]
				const files = 50
				for i := range files {
					a.write(fmt.Sprint("f", i), "one")
				}
				c.eventually(time.Minute, "files", func() bool { return c.library().Files == files && b.file("f49") == "one" })
				for i := range 30 {
					a.unlink(fmt.Sprint("f", i))
				}
				c.eventually(time.Minute, "request for confirmation", func() bool {
					return strings.Contains(a.problem(), "30 of 50 files are gone")
				})
				time.Sleep(time.Minute)
				if c.library().Files != files {
					t.Fatalf("%d files are left before the confirmation, want all %d", c.library().Files, files)
				}
				testkit.OK(t, a.Confirm("documents", putBack))
				want, text := 20, ""
				if putBack {
					want, text = files, "one"
				}
				c.eventually(time.Minute, "effect of the confirmation", func() bool {
					return c.library().Files == want && a.file("f7") == text && b.file("f7") == text && a.problem() == ""
				})
				time.Sleep(time.Minute)
				if c.library().Files != want || a.file("f7") != text {
					t.Errorf("a minute later, %d files are left and f7 holds %q, want %d and %q",
						c.library().Files, a.file("f7"), want, text)
				}
			})
		})
	}
}

func TestRejectedFilesAreListedAndBlockNoOthers(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, all := sharedCluster(t, 2)
		a, b := all[0], all[1]
		a.write("Sales", "one")
		c.eventually(time.Minute, "the file", func() bool { return b.file("Sales") == "one" })
		for i := range 10 {
			a.write(fmt.Sprint("good", i), "one")
		}
		a.write("sales", "in another case")
		a.write("what"+unfitName, "not on Windows")
		c.eventually(time.Minute, "the others", func() bool { return b.file("good0")+b.file("good9") == "oneone" })
		c.eventually(time.Minute, "list of the rejected files", func() bool {
			s, err := a.Status(c.library().ID())
			return err == nil && len(s.Refused) == 2 && s.Refused[0].Path == "sales" && strings.Contains(s.Refused[1].Why, "Windows")
		})
		if a.file("sales") != "in another case" || b.file("sales") != "" {
			t.Errorf("the rejected file holds %q and %q on the two nodes, want it only on its writer", a.file("sales"), b.file("sales"))
		}
		c.mustApply(&fsm.PutLibrary{Name: "documents", Mode: fsm.ModeFolder, Copies: 2, Least: 1, Quota: 40})
		a.write("large", strings.Repeat("x", 50))
		a.unlink("good0")
		c.eventually(time.Minute, "the deletion", func() bool { return b.file("good0") == "" })
		if b.file("large") != "" {
			t.Error("a file over the quota was replicated, want it rejected")
		}
	})
}

func TestExistingFilesOfAdoptedFolderArePublished(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 2)
		c.mustApply(&fsm.PutLibrary{Name: "documents", Mode: fsm.ModeFolder, Copies: 2, Least: 1})
		a, b := c.machine(1), c.machine(2)
		b.start(c)
		c.awaitReplicas(1)
		_, err := b.publish("both", "same", "differs", "b's")
		testkit.OK(t, err)
		a.write("old", "from before")
		a.write("both", "same")
		a.write("differs", "a's")
		a.start(c)
		c.eventually(time.Minute, "refusal of the folder", func() bool {
			return strings.Contains(a.problem(), "do not belong to the library")
		})
		testkit.OK(t, a.Confirm("documents", false))
		c.eventually(time.Minute, "the files", func() bool { return b.file("old") == "from before" && a.file("differs") == "b's" })
		if got := a.aside(); !slices.Equal(got, []string{"differs=a's"}) {
			t.Errorf("set aside %q, want only the local version of differs", got)
		}
	})
}

func TestFileDeletedRightAfterSaveStaysDeleted(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, all := sharedCluster(t, 2)
		for _, after := range []time.Duration{0, 300 * time.Millisecond, 600 * time.Millisecond, 3 * time.Second} {
			all[0].write("a", "old")
			c.eventually(time.Minute, "the file", func() bool { return all[1].file("a") == "old" })
			time.Sleep(5 * time.Second)
			all[0].write("a", "new, and longer")
			time.Sleep(after)
			all[0].unlink("a")
			c.eventually(time.Minute, fmt.Sprint("deletion ", after, " after a save"), func() bool { return all[1].file("a") == "" })
			time.Sleep(20 * time.Second)
			if all[0].file("a")+all[1].file("a") != "" {
				t.Errorf("a file that was deleted %v after a save has returned, want it to stay deleted", after)
			}
		}
	})
}
