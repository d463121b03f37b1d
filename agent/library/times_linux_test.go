package library

import (
	"encoding/json"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"go.etcd.io/bbolt"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
)

func (m *machine) touch(path string, at time.Time) {
	m.c.t.Helper()
	testkit.OK(m.c.t, os.Chtimes(m.at(path), time.Time{}, at))
}

func wantModified(t *testing.T, all []*machine, path string, want time.Time) {
	t.Helper()
	for _, m := range all {
		info, err := os.Stat(m.at(path))
		testkit.OK(t, err)
		if info.ModTime().Sub(want).Abs() > time.Nanosecond {
			t.Errorf("on n%d, %s was modified at %v, want %v", m.i, path, info.ModTime(), want)
		}
	}
}

// stampCluster returns two nodes whose library has the given files, all modified at the same time.
func stampCluster(t *testing.T, mode string, at time.Time, files map[string]string) (*cluster, []*machine) {
	c, all := sharedCluster(t, 2)
	c.mustApply(&fsm.PutLibrary{Name: "documents", Mode: mode, Copies: 2, Least: 1})
	var changes []fsm.FileChange
	for path, text := range files {
		id, size, err := all[0].Upload(c.library().ID(), strings.NewReader(text), -1)
		testkit.OK(t, err)
		changes = append(changes, fsm.FileChange{Path: path, Content: id, Size: size, Changed: fsm.StampOf(at)})
	}
	_, err := all[0].publishChanges(changes)
	testkit.OK(t, err)
	sleepAndSettle(time.Minute)
	return c, all
}

// A loader that reads the files newer than its stamp would repeat rows if a node lacked the new time. It would skip rows if a failed run
// left its time.
func TestStampFileHasTheTimeOfTheLastSuccessfulRunOnEveryNode(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		want := time.Unix(1e9, 0)
		c, all := stampCluster(t, fsm.ModePublish, want, map[string]string{"out/stamp": ""})
		for i, step := range []struct {
			seconds  int64
			succeeds bool
		}{{1e9 + 1, true}, {1e9 + 2, true}, {1e9 + 3, false}, {1e9 + 4, false}, {0, true}, {1e9 + 5, false}, {1e9 + 6, true}} {
			m, at := all[i%2], time.Unix(step.seconds, 0)
			run, err := m.beginRun(RunConfig{Writes: []string{"documents/out/*"}})
			testkit.OK(t, err)
			if m.touch("out/stamp", at); step.succeeds {
				want = at
				testkit.OK(t, run.Publish(t.Context(), c.commitRun))
			}
			run.Close(false)
			sleepAndSettle(time.Minute)
			wantModified(t, all, "out/stamp", want)
		}
		for _, m := range all {
			m.wantReport("")
		}
	})
}

func TestTouchOnAnotherNodeDoesNotFailARun(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, all := stampCluster(t, fsm.ModeFolder, time.Unix(1e9, 0), map[string]string{"out/stamp": ""})
		run, err := all[0].beginRun(RunConfig{Writes: []string{"documents/out/*"}})
		testkit.OK(t, err)
		all[1].touch("out/stamp", time.Unix(1e9+1, 0))
		sleepAndSettle(time.Minute)
		all[0].write("out/rows", "new")
		all[0].touch("out/stamp", time.Unix(1e9+2, 0))
		testkit.OK(t, run.Publish(t.Context(), c.commitRun))
		run.Close(false)
		sleepAndSettle(time.Minute)
		wantModified(t, all, "out/stamp", time.Unix(1e9+2, 0))
		for _, m := range all {
			m.wantFile("out/rows", "new")
			m.wantReport("")
		}
	})
}

func TestTouchInWritableFolderReachesEveryNodeAndSparesOtherWork(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		first, second := time.Unix(1e9, 0), time.Unix(1e9+1, 0)
		c, all := stampCluster(t, fsm.ModeFolder, first, map[string]string{"stamp": "", "edited": "", "lock": "", "flock": ""})
		a, b := all[0], all[1]
		held, err := os.OpenFile(b.at("lock"), os.O_WRONLY, 0)
		testkit.OK(t, err)
		defer held.Close()
		locked, err := os.Open(b.at("flock"))
		testkit.OK(t, err)
		defer locked.Close()
		testkit.OK(t, unix.Flock(int(locked.Fd()), unix.LOCK_SH))
		for _, path := range []string{"stamp", "edited", "lock", "flock"} {
			a.touch(path, second)
		}
		b.write("edited", "new")
		sleepAndSettle(2 * time.Minute)
		wantModified(t, all, "stamp", second)
		wantModified(t, all[1:], "lock", first)
		wantModified(t, all[1:], "flock", first)
		settled := c.library().Latest
		if sleepAndSettle(5 * time.Minute); c.library().Latest != settled {
			t.Errorf("the idle library went from revision %d to %d, want no further publication", settled, c.library().Latest)
		}
		for _, m := range all {
			m.wantFile("edited", "new")
			m.wantReport("")
		}
	})
}

func TestLaterOfTwoConcurrentTouchesWins(t *testing.T) {
	for later := range 2 {
		inBubble(t, func(t *testing.T) {
			_, all := stampCluster(t, fsm.ModeFolder, time.Unix(1e9, 0), map[string]string{"stamp": ""})
			all[1].stop()
			all[1-later].touch("stamp", time.Unix(1e9+1, 0))
			all[later].touch("stamp", time.Unix(1e9+2, 0))
			sleepAndSettle(time.Minute)
			all[1].start(all[1].c)
			sleepAndSettle(2 * time.Minute)
			wantModified(t, all, "stamp", time.Unix(1e9+2, 0))
		})
	}
}

func TestRunBeginsWithThePublishedTimeOfItsStamp(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, all := stampCluster(t, fsm.ModePublish, time.Unix(1e9, 0), map[string]string{"stamp": ""})
		held, err := os.OpenFile(all[1].at("stamp"), os.O_WRONLY, 0)
		testkit.OK(t, err)
		defer held.Close()
		want, cfg := time.Unix(1e9+1, 0), RunConfig{Writes: []string{"documents/stamp"}}
		run, err := all[0].beginRun(cfg)
		testkit.OK(t, err)
		all[0].touch("stamp", want)
		testkit.OK(t, run.Publish(t.Context(), c.commitRun))
		sleepAndSettle(time.Minute)
		testkit.OK(t, held.Close())
		run, err = all[1].beginRun(cfg)
		testkit.OK(t, err)
		defer run.Close(false)
		wantModified(t, all, "stamp", want)
	})
}

// Earlier releases left the time of a run's stamp on its own node, where the next run relies on it.
func TestUnpublishedLaterTimeOfAStampSurvivesARunAndAReinstallation(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	inBubble(t, func(t *testing.T) {
		c, all := stampCluster(t, fsm.ModePublish, time.Unix(1e9, 0), map[string]string{"stamp": ""})
		want := time.Unix(1e9+1, 0)
		all[0].touch("stamp", want)
		sleepAndSettle(time.Hour) // The sweep records the time in the index.
		r, err := all[0].replicaOf(c.library().ID())
		testkit.OK(t, err)
		_, err = r.folder.Load().Put([]folder.File{fileOf(c.View().File(c.library().ID(), "stamp"))})
		testkit.OK(t, err)
		run, err := all[0].beginRun(RunConfig{Writes: []string{"documents/stamp"}})
		testkit.OK(t, err)
		defer run.Close(false)
		wantModified(t, all[:1], "stamp", want)
	})
}

// touchAsAtLevel12 leaves a stopped machine's folder as releases up to 0.5.0 did after a touch: the index has the file's new metadata
// beside the published time.
func (m *machine) touchAsAtLevel12(path string, at time.Time) {
	t := m.c.t
	m.touch(path, at)
	var stat syscall.Stat_t
	testkit.OK(t, syscall.Stat(m.at(path), &stat))

	index, err := bbolt.Open(m.at(fsm.OwnFolder+"/index.db"), 0o600, nil)
	testkit.OK(t, err)
	defer index.Close()
	testkit.OK(t, index.Update(func(tx *bbolt.Tx) error {
		files := tx.Bucket([]byte("files"))
		var record map[string]json.RawMessage
		testkit.OK(t, json.Unmarshal(files.Get([]byte(path)), &record))
		record["seen"], _ = json.Marshal(at)
		record["touched"], _ = json.Marshal(stat.Ctim.Nano())
		stored, _ := json.Marshal(record)
		return files.Put([]byte(path), stored)
	}))
}

func TestUpgradeNeitherPublishesNorTakesBackTheTimesOfLevel12(t *testing.T) {
	forBothModes(t, func(t *testing.T, mode string) {
		first, second, third := time.Unix(1e9, 0), time.Unix(1e9+1, 0), time.Unix(1e9+2, 0)
		c, all := stampCluster(t, mode, first, map[string]string{"out/rows": "row"})
		a, before := all[0], c.library().Latest
		a.stop()
		a.touchAsAtLevel12("out/rows", second)
		a.start(c)
		sleepAndSettle(time.Minute)
		testkit.OK(t, a.runTask("out/*", func() {}))
		if mode == fsm.ModePublish {
			a.failTask("out/*", func() { a.touch("out/rows", third) })
		}
		if a.sweepNow(); c.library().Latest != before {
			t.Errorf("the library has revision %d after the upgrade, want still %d", c.library().Latest, before)
		}
		wantModified(t, all[:1], "out/rows", second)
		testkit.OK(t, a.runTask("out/*", func() { a.touch("out/rows", third) }))
		wantModified(t, all, "out/rows", third)
	})
}

func TestTouchNeitherNotifiesEnginesNorReplacesTheFile(t *testing.T) {
	forBothModes(t, func(t *testing.T, mode string) {
		_, all := stampCluster(t, mode, time.Unix(1e9, 0), map[string]string{"rows": "row"})
		before, _ := os.Stat(all[1].at("rows"))
		for _, m := range all {
			m.onChange.Store(new(func() { t.Errorf("n%d has notified its engines", m.i) }))
		}
		testkit.OK(t, all[0].runTask("rows", func() { all[0].touch("rows", time.Unix(2e9, 0)) }))
		wantModified(t, all, "rows", time.Unix(2e9, 0))
		if after, _ := os.Stat(all[1].at("rows")); !os.SameFile(before, after) {
			t.Error("the other node has replaced the file, want only its time set")
		}
	})
}

func TestTouchReachesAFileWithAnotherLinkAndSparesThatLink(t *testing.T) {
	forBothModes(t, func(t *testing.T, mode string) {
		_, all := stampCluster(t, mode, time.Unix(1e9, 0), map[string]string{"rows": "row"})
		testkit.OK(t, os.Link(all[1].at("rows"), all[1].at("../backup")))
		testkit.OK(t, all[0].runTask("rows", func() { all[0].touch("rows", time.Unix(2e9, 0)) }))
		wantModified(t, all, "rows", time.Unix(2e9, 0))
		wantModified(t, all[1:], "../backup", time.Unix(1e9, 0))
		all[1].wantReport("")
	})
}

func TestRunsTouchYieldsToAnotherChange(t *testing.T) {
	forBothModes(t, func(t *testing.T, mode string) {
		_, all := stampCluster(t, mode, time.Unix(1e9, 0), map[string]string{"edited": "old", "deleted": "old"})
		a := all[0]
		testkit.OK(t, a.runTask("*", func() {
			a.write("edited", "old")
			a.write("deleted", "old")
			a.write("output", "rows")
			all[1].change("edited", "new", "deleted", "")
		}))
		for _, m := range all {
			m.wantFiles("edited", "new", "deleted", "", "output", "rows")
			m.wantReport("")
		}
	})
}

func TestSavesAndDeletionsWinAgainstContinualTouches(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		_, all := stampCluster(t, fsm.ModeFolder, time.Unix(1e9, 0), map[string]string{"edited": "old", "deleted": "old"})
		a, b := all[0], all[1]
		b.stop()
		b.write("edited", "new")
		b.unlink("deleted")
		for i := range int64(20) {
			for _, name := range []string{"edited", "deleted"} {
				os.Chtimes(a.at(name), time.Time{}, time.Unix(4e9+i, 0))
			}
			if sleepAndSettle(3 * time.Second); i == 5 {
				b.start(b.c)
			}
		}
		for _, m := range all {
			m.wantFiles("edited", "new", "deleted", "")
		}
		sleepAndSettle(time.Minute)
		wantModified(t, all, "edited", time.Unix(4e9+19, 0))
		a.wantReport("")
		b.wantReport("")
	})
}

func TestRestoredStateGetsLostTimesBackAndNoTouchOutranksLostContent(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, all := stampCluster(t, fsm.ModePublish, time.Unix(1e9, 0), map[string]string{"rows": "old"})
		restored := *c.library()
		restored.Until, restored.Restored = restored.Latest, restored.Latest+2
		check := func(text string, want restoreStatus) {
			t.Helper()
			lost := folder.File{Path: "rows", Revision: restored.Until + 1, Content: content.ID(sum(text)), Changed: time.Unix(2e9, 0)}
			if _, got := newerThanState(c.View(), &restored, lost); got != want {
				t.Errorf("a lost version with the %s content has the status %d, want %d", text, got, want)
			}
		}
		check("old", lostInRestore)
		testkit.OK(t, all[0].runTask("rows", func() { all[0].touch("rows", time.Unix(3e9, 0)) }))
		check("old", known)
		check("new", lostInRestore)
	})
}
