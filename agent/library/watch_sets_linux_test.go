package library

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
)

func TestReplacementByAProgramIsPublishedAsOneChange(t *testing.T) {
	withSharedFolders(t, []string{"d/old.csv", "old", "e/other", "old"}, func(_ *testing.T, a, b *machine) {
		// No file may get the old one's inode, which would make it a rename.
		a.write("../new", "new rows")
		a.write("../notes", "saved")
		a.write("../marker", "done")
		a.unlink("d/old.csv")
		sleepAndSettle(3 * time.Second)
		a.move("../new", "d/new.csv")
		a.move("../notes", "e/notes.txt")
		a.move("../marker", "d/_SUCCESS")
		sleepAndSettle(3 * time.Second)
		b.wantFiles("d/old.csv", "old", "d/new.csv", "", "d/_SUCCESS", "", "e/notes.txt", "saved")
		sleepAndSettle(stableDeleted)
		b.wantFiles("d/old.csv", "", "d/new.csv", "new rows", "d/_SUCCESS", "done")
	})
}

func TestHeldBackReplacementIsSetAsideIfAnotherNodeReplacesTheSet(t *testing.T) {
	var files, deletions []string
	for i := range manyGone {
		files, deletions = append(files, fmt.Sprintf("d/%d.csv", i), "old"), append(deletions, fmt.Sprintf("d/%d.csv", i), "")
	}
	withSharedFolders(t, files, func(t *testing.T, a, b *machine) {
		for i := range manyGone {
			a.unlink(files[2*i])
		}
		a.write("d/a.csv", "from a")
		sleepAndSettle(time.Minute)
		a.wantReport("1 other changes wait too")
		b.change(append(deletions, "d/b.csv", "from b")...)
		a.equals(b)
		if got := fmt.Sprint(a.aside()); b.file("d/a.csv") != "" || got != "[d/a.csv=from a]" {
			t.Errorf("the other node has %q in d/a.csv and %s is set aside, want that file only set aside", b.file("d/a.csv"), got)
		}
	})
}

func TestHeldBackDeletionsSayWhetherTheFilesAreStillServed(t *testing.T) {
	var files []string
	for i := range manyGone {
		files = append(files, fmt.Sprintf("d/%d.csv", i), "old")
	}

	for served, want := range map[string]bool{"documents": true, "documents/d": true, "documents/e": false, "other": false} {
		withSharedFolders(t, files, func(t *testing.T, a, _ *machine) {
			a.c.mustApply(&fsm.PutApplication{Application: fsm.Application{
				Name: "site", Hosts: []string{"site.example"}, EngineURLs: []string{"library:" + served},
			}})
			for i := range manyGone {
				a.unlink(files[2*i])
			}

			sleepAndSettle(time.Minute)
			a.wantReport("files are gone")
			if got := a.reported(); strings.Contains(got, "still served") != want {
				t.Errorf("while %s is served, the report is %s", served, got)
			}
		})
	}
}

func TestOnlyAJournalThatChangesDuringARunFailsIt(t *testing.T) {
	withSharedFolders(t, []string{"a.db", "main"}, func(t *testing.T, a, _ *machine) {
		a.write("a.db-wal", "an earlier commit")
		for _, commits := range []bool{false, true} {
			run, err := a.beginRun(RunConfig{})
			testkit.OK(t, err)
			if commits {
				a.write("a.db-wal", "an earlier commit, and the run's")
			}
			if _, err := run.Flush(t.Context(), true, true); (err != nil) != commits {
				t.Errorf("Flush of a run that commits: %t = %v, want an error only then", commits, err)
			}
		}
	})
}

func TestRepeatedReplacementsOfTheSameSizeNeedNoConfirmation(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	withSharedFolders(t, []string{"other", "file"}, func(t *testing.T, a, b *machine) {
		for round := range 3 {
			for i := range manyGone {
				if a.write(fmt.Sprintf("d/%d-%d", round, i), fmt.Sprint(round, i)); round > 0 {
					a.unlink(fmt.Sprintf("d/%d-%d", round-1, i))
				}
			}
			sleepAndSettle(30 * time.Second)
			a.equals(b)
		}
	})
}

// withHeldBackDeletions runs test while the first node holds back the deletion of all files in d but kept.csv.
func withHeldBackDeletions(t *testing.T, test func(t *testing.T, a, b *machine)) {
	var files []string
	for i := range manyGone + 5 {
		files = append(files, fmt.Sprintf("d/%d.csv", i), "old")
	}
	withSharedFolders(t, append(files, "d/kept.csv", "old"), func(t *testing.T, a, b *machine) {
		for i := range manyGone + 5 {
			a.unlink(files[2*i])
		}
		sleepAndSettle(time.Minute)
		a.wantReport("files are gone")
		test(t, a, b)
	})
}

func TestSavesSurviveIfAnotherNodeDeletesOrRenamesHeldBackFiles(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	withHeldBackDeletions(t, func(_ *testing.T, a, b *machine) {
		a.write("d/kept.csv", "edited")
		a.write("d/new.csv", "saved")
		sleepAndSettle(time.Minute)
		b.change("d/0.csv", "")
		a.wantFiles("d/kept.csv", "edited", "d/new.csv", "saved")
		b.change("d/1.csv", "", "d/renamed.csv", "old")
		a.wantFiles("d/kept.csv", "edited", "d/new.csv", "saved")
		var rest []string
		for i := 2; i < manyGone+5; i++ {
			rest = append(rest, fmt.Sprintf("d/%d.csv", i), "")
		}
		b.change(rest...)
		b.wantFiles("d/kept.csv", "edited", "d/new.csv", "saved")
	})
}

func TestPuttingBackFailsOnlyARunWhoseChangesItUndoes(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for path, fails := range map[string]bool{"out/new.csv": false, "d/new.csv": true} {
		withHeldBackDeletions(t, func(t *testing.T, a, _ *machine) {
			run, err := a.beginRun(RunConfig{})
			testkit.OK(t, err)
			a.write(path, "of the run")
			sleepAndSettle(30 * time.Second)
			testkit.OK(t, a.Confirm("documents", true))
			sleepAndSettle(30 * time.Second)
			if _, err := run.Flush(t.Context(), true, false); (err != nil) != fails {
				t.Errorf("Flush of a run that wrote %s = %v, want an error: %t", path, err, fails)
			}
		})
	}
}

func TestPuttingBackARunsReplacementAlsoRestoresItsManifest(t *testing.T) {
	files := []string{"d/manifest.json", "old"}
	for i := range manyGone {
		files = append(files, fmt.Sprintf("d/%d.csv", i), "old")
	}
	withSharedFolders(t, files, func(t *testing.T, a, b *machine) {
		run, err := a.beginRun(RunConfig{})
		testkit.OK(t, err)
		a.write("d/new.csv", "of the run")
		a.write("d/manifest.json", "of the run")
		for i := range manyGone {
			a.unlink(fmt.Sprintf("d/%d.csv", i))
		}
		sleepAndSettle(30 * time.Second)
		testkit.OK(t, a.Confirm("documents", true))
		if _, err := run.Flush(t.Context(), true, false); err == nil {
			t.Error("Flush succeeded, want an error because the run's changes were undone")
		}
		sleepAndSettle(2 * time.Minute)
		for _, m := range []*machine{a, b} {
			m.wantFiles("d/manifest.json", "old", "d/0.csv", "old", "d/new.csv", "")
		}
	})
}
