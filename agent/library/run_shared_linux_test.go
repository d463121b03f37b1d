package library

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
)

func TestNoSaveWaitsForARunOrIsUndoneByIt(t *testing.T) {
	for name, cfg := range map[string]RunConfig{
		"direct":            {Program: true, Direct: true},
		"declared program":  {Program: true, Direct: true, Writes: []string{"documents/fin/*"}},
		"declared reload":   {Writes: []string{"documents/fin/*"}},
		"undeclared reload": {},
	} {
		t.Run(name, func(t *testing.T) {
			withSharedFolders(t, []string{"fin/old.xlsx", "old", "fin/budget.xlsx", "old"}, func(t *testing.T, a, b *machine) {
				run, err := a.beginRun(cfg)
				testkit.OK(t, err)
				a.openForWriting("fin/result.xlsx")
				a.unlink("fin/old.xlsx")
				a.write("fin/budget.xlsx", "saved")
				sleepAndSettle(2 * stableDeleted)
				b.wantFiles("fin/old.xlsx", "", "fin/budget.xlsx", "saved")

				a.write("fin/budget.xlsx", "saved again")
				_, err = a.endProgram(run, false, true)
				testkit.OK(t, err)
				sleepAndSettle(time.Minute)
				for _, m := range []*machine{a, b} {
					m.wantFiles("fin/old.xlsx", "", "fin/budget.xlsx", "saved again")
				}
			})
		})
	}
}

func TestShortRunEndsPromptlyBesideAnImporterWithAnOpenResult(t *testing.T) {
	withSharedFolders(t, numbered("in", 3), func(t *testing.T, a, _ *machine) {
		defer a.beginDirect().Close(false)
		short := a.beginDirect()
		a.openForWriting("in/booked")
		a.unlink("in/0")

		began := time.Now()
		if _, err := a.endProgram(short, true, true); err != nil || time.Since(began) > 2*stableDeleted {
			t.Errorf("the run ends with %v after %s, want a success within 20s", err, time.Since(began))
		}
	})
}

func TestReloadAnswersOnlyForItsDeclaredPaths(t *testing.T) {
	for path, fails := range map[string]bool{"qvd/" + unfitName: true, "notes/" + unfitName: false} {
		withSharedFolders(t, numbered("qvd", 25), func(t *testing.T, a, _ *machine) {
			run, err := a.beginRun(RunConfig{Writes: []string{"documents/qvd/*"}})
			testkit.OK(t, err)
			a.write(path, "rows")
			testkit.OK(t, os.Remove(a.at("qvd/0")))
			if _, err := a.endProgram(run, true, false); (err != nil) != fails || isRetried(err) {
				t.Errorf("beside %s, the reload ends with %v; want a failure: %t, and no retry", path, err, fails)
			}
		})
	}
}

func TestOnlyDeclaredDeletionsOfAReloadNeedNoConfirmation(t *testing.T) {
	for declared, left := range map[string]int{"documents/qvd/*": 0, "documents/other/*": 25} {
		withSharedFolders(t, numbered("qvd", 25), func(t *testing.T, a, _ *machine) {
			run, err := a.beginRun(RunConfig{Writes: []string{declared}})
			testkit.OK(t, err)
			testkit.OK(t, os.RemoveAll(a.at("qvd")))
			if _, err := a.endProgram(run, true, true); err != nil || a.c.published("qvd") != left {
				t.Errorf("with %s, the reload ends with %v and leaves %d files, want a success and %d", declared, err, a.c.published("qvd"), left)
			}
		})
	}
}

func TestFailedReloadSaysHowToRestoreItsDocument(t *testing.T) {
	withSharedFolders(t, []string{"sales.qvw", "good"}, func(t *testing.T, a, _ *machine) {
		good := a.c.View().File(a.c.library().ID(), "sales.qvw").Modified
		run, err := a.beginRun(RunConfig{Writes: []string{"documents/sales.qvw"}, Reads: []string{"documents"}})
		testkit.OK(t, err)
		a.write("sales.qvw", "broken")
		output, err := a.endProgram(run, false, false)
		testkit.OK(t, err)
		wantText(t, "the output", output, "usher file restore", fmt.Sprint("documents/sales.qvw@", good))
	})
}

func TestReplicaBecomesWritableOnlyAfterItsDeclaredRuns(t *testing.T) {
	withOutputLibrary(t, func(t *testing.T, a, b *machine) {
		run := a.beginProgram("documents/out/*")
		a.write("out/rows", "half")
		a.c.mustApply(&fsm.PutLibrary{Name: "documents", Mode: fsm.ModeFolder, Copies: 2, Least: 1})
		sleepAndSettle(time.Minute)
		b.wantFiles("out/rows", "")

		a.write("out/rows", "whole")
		_, err := a.endProgram(run, true, false)
		testkit.OK(t, err)
		sleepAndSettle(time.Minute)
		a.write("note", "saved")
		sleepAndSettle(time.Minute)
		b.wantFiles("out/rows", "whole", "note", "saved")
	})
}

func TestOutputOfAFailedProgramThatMayHaveConsumedItsInputDoesNotExpire(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for name, test := range map[string]struct {
		writes []string
		stops  bool
		place  string
	}{
		"it fails":                   {[]string{"documents/f", "second/*"}, false, "aside"},
		"its agent stops":            {[]string{"documents/f", "second/*"}, true, "aside"},
		"it stops, and has no input": {[]string{"documents/f"}, true, "undone"},
	} {
		t.Run(name, func(t *testing.T) {
			withOutputLibrary(t, func(t *testing.T, a, _ *machine) {
				a.c.mustApply(&fsm.PutLibrary{Name: "second", Mode: fsm.ModeFolder, Copies: 2, Least: 1})
				sleepAndSettle(time.Minute)
				run := a.beginProgram(test.writes...)
				a.write("f", "booked")

				var output string
				if test.stops {
					run.Close(true)
					a.stop()
					a.start(a.c)
					sleepAndSettle(time.Minute)
					output = strings.Join(a.changes.notes, "\n")
				} else {
					output, _ = a.endProgram(run, false, false) // It fails only if the work has succeeded.
				}

				kept, _ := filepath.Glob(a.at(".usher/" + test.place + "/*/f"))
				if len(kept) != 1 || !strings.Contains(output, ".usher/"+test.place) {
					t.Errorf("%s has %q and the output is %q, want the file there", test.place, kept, output)
				}
				if hasInput := len(test.writes) > 1; run.ForbidsRetry() != hasInput {
					t.Errorf("ForbidsRetry = %t, want %t", run.ForbidsRetry(), hasInput)
				}
			})
		})
	}
}

func TestProgramIsNotBlamedForWhatAnOverlappingImporterHasConsumed(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for name, test := range map[string]struct{ importerEnds, crashes, deletes bool }{
		"the importer ends first":    {importerEnds: true},
		"the program ends first":     {},
		"both are interrupted":       {crashes: true},
		"the program is interrupted": {importerEnds: true, crashes: true},
		"the program deletes later":  {importerEnds: true, deletes: true},
	} {
		t.Run(name, func(t *testing.T) {
			withSharedFolders(t, append(numbered("in", 50), numbered("set", 25)...), func(t *testing.T, a, _ *machine) {
				program := a.beginProgramOf("report", RunConfig{Direct: true})
				importer := a.beginDirect()
				testkit.OK(t, os.RemoveAll(a.at("in")))
				sleepAndSettle(time.Minute)

				if test.importerEnds {
					output, err := a.endProgram(importer, true, false)
					testkit.OK(t, err)
					wantText(t, "the importer's output", output, "50 files")
					sleepAndSettle(time.Minute)
				}
				if test.deletes {
					testkit.OK(t, os.RemoveAll(a.at("set")))
				}

				var output string
				if test.crashes {
					a.stop()
					a.start(a.c)
				} else {
					var err error
					output, err = a.endProgram(program, true, false)
					testkit.OK(t, err)
				}
				sleepAndSettle(time.Minute)

				output += strings.Join(a.changes.notes, "\n")
				if test.deletes {
					wantText(t, "the output", output, "25 files", "restore documents/set --at")
					a.wantReport("restore documents/set --at")
				} else if all := output + a.reported(); strings.Contains(all, `task "report"`) {
					t.Errorf("the output and the warnings are %q, want none to name the program", all)
				}
			})
		})
	}
}
