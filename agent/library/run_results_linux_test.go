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

func TestChangeInALibraryThatTheTaskDoesNotNameFailsAProgramIfOthersWouldMissIt(t *testing.T) {
	export := RunConfig{Writes: []string{"second/a.csv"}}
	for name, test := range map[string]struct {
		cfg                         RunConfig
		path                        string
		hasDependents, fails, warns bool
	}{
		"it is direct":                    {cfg: RunConfig{Direct: true}, path: "Rplots.pdf", fails: true},
		"a published file changes":        {cfg: export, path: "b.csv", fails: true},
		"a new file, with dependents":     {cfg: export, path: "Rplots.pdf", hasDependents: true, fails: true},
		"a new file, without them":        {cfg: export, path: "Rplots.pdf", warns: true},
		"it declares that it won't write": {path: "b.csv"},
	} {
		t.Run(name, func(t *testing.T) {
			withOutputLibrary(t, func(t *testing.T, a, _ *machine) {
				a.c.mustApply(&fsm.PutLibrary{Name: "second", Copies: 1, Least: 1})
				a.change("b.csv", "published")
				sleepAndSettle(time.Minute)

				run := a.beginProgramOf("export", test.cfg)
				a.write(test.path, "new")
				output, err := a.endProgram(run, true, test.hasDependents)
				if (err != nil) != test.fails || isRetried(err) {
					t.Errorf("the run ends with %v, want a permanent failure: %t", err, test.fails)
				}
				named := fmt.Sprintf("%q is not published", test.path)
				wantText(t, "the error or the output", fmt.Sprint(err, output), named, "--ignore")

				if test.warns {
					sleepAndSettle(time.Minute)
					a.wantReport(named)
				}
			})
		})
	}
}

func TestOutputThatIsTakenBackRaisesAWarningUntilItExpires(t *testing.T) {
	withOutputLibrary(t, func(t *testing.T, a, _ *machine) {
		run := a.beginProgram("documents/ledger.csv")
		a.write("ledger.csv", "rows")
		_, err := a.endProgram(run, false, false)
		testkit.OK(t, err)

		sleepAndSettle(time.Minute)
		kept, _ := filepath.Glob(a.at(".usher/undone/*/ledger.csv"))
		if len(kept) != 1 {
			t.Fatalf("the output is kept in %q, want one file", kept)
		}
		a.wantReport(`such as "ledger.csv", is kept in .usher/undone/` + filepath.Base(filepath.Dir(kept[0])) + " until 2000-01-08T")

		testkit.OK(t, os.Remove(kept[0])) // Lack of space does the same.
		sleepAndSettle(time.Minute)
		a.wantReport("a failed run's output has been deleted")

		testkit.OK(t, os.Remove(filepath.Dir(kept[0])))
		sleepAndSettle(time.Minute)
		a.wantReport("")
	})
}

func TestOutputThatIsTakenBackRaisesNoWarningIfNothingOfItIsLost(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	for name, test := range map[string]struct {
		failed, next string // what the failed run and its successor write
		warns        bool
	}{
		"it is empty":                  {"", "", false},
		"the next run completes it":    {"north\n", "north\nsouth\n", false},
		"the next run has other rows":  {"north\n", "south\nwest\n", true},
		"the next run has fewer rows":  {"north\nsouth\n", "north\n", true},
		"the next run changes nothing": {"north\n", "", true},
	} {
		t.Run(name, func(t *testing.T) {
			withOutputLibrary(t, func(t *testing.T, a, _ *machine) {
				run := a.beginProgram("documents/out/*")
				a.write("out/errors", "")
				a.write("out/ledger.csv", test.failed)
				_, err := a.endProgram(run, false, false)
				testkit.OK(t, err)

				sleepAndSettle(time.Minute)
				if test.failed == "" {
					a.wantReport("")
				}

				run = a.beginProgram("documents/out/*")
				if test.next != "" {
					a.write("out/ledger.csv", test.next)
				}
				_, err = a.endProgram(run, true, false)
				testkit.OK(t, err)

				sleepAndSettle(time.Minute)
				if test.warns {
					a.wantReport("a failed run's output")
				} else {
					a.wantReport("")
				}
			})
		})
	}
}

func TestOutputThatWasDeletedForLackOfSpaceKeepsItsWarningBesideAnEmptyFile(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1)
		a, free := c.machine(1), new(atomic.Int64)
		free.Store(50 << 30)
		a.space = func(string) (int64, int64, error) { return free.Load(), 100 << 30, nil }
		a.start(c)
		c.awaitReplicas(1)

		run := a.beginProgram("documents/out/*")
		a.write("out/errors", "")
		a.write("out/ledger.csv", strings.Repeat("row\n", 1<<16))
		free.Store(100<<30/50 + 1<<20) // one MiB beyond the reserve
		run.Close(false)
		sleepAndSettle(time.Minute)
		if kept, _ := filepath.Glob(a.at(".usher/undone/*/out/*")); len(kept) != 1 {
			t.Fatalf("%q are kept, want only the empty file", kept)
		}

		free.Store(50 << 30)
		_, err := a.endProgram(a.beginProgram("documents/out/*"), true, false)
		testkit.OK(t, err)
		sleepAndSettle(time.Minute)
		a.wantReport("a failed run's output")
	})
}

// withNearlyFullDisk runs a test on one of two nodes with a writable library. Its disk has less free space than the reserve.
func withNearlyFullDisk(t *testing.T, test func(t *testing.T, a, b *machine, freeSpace func())) {
	inBubble(t, func(t *testing.T) {
		c, free := newCluster(t, 2), new(atomic.Int64)
		c.mustApply(&fsm.PutLibrary{Name: "documents", Mode: fsm.ModeFolder, Copies: 2, Least: 1})
		a, b := c.machine(1), c.machine(2)
		free.Store(1 << 20)
		a.space = func(string) (int64, int64, error) { return free.Load(), 100 << 30, nil }
		a.start(c)
		b.start(c)
		c.awaitReplicas(2)

		test(t, a, b, func() { free.Store(50 << 30) })
	})
}

func TestDirectRunFailsAndHoldsItsGroupIfItsResultLacksSpace(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	withNearlyFullDisk(t, func(t *testing.T, a, b *machine, freeSpace func()) {
		run := a.beginDirect()
		a.write("booked.csv", "rows")
		_, err := a.endProgram(run, true, false)
		wantText(t, "the error", fmt.Sprint(err), `"booked.csv" is not published`, "free some space")
		if isRetried(err) || !run.LeftChanges() {
			t.Errorf("the run is retried: %t, and has left changes: %t; want only the latter", isRetried(err), run.LeftChanges())
		}

		sleepAndSettle(3 * time.Hour)
		freeSpace()
		sleepAndSettle(30 * time.Second)
		b.wantFile("booked.csv", "rows")
	})
}

func TestDirectRunSucceedsIfSpaceIsFreedInTime(t *testing.T) {
	withNearlyFullDisk(t, func(t *testing.T, a, b *machine, freeSpace func()) {
		run := a.beginDirect()
		a.write("booked.csv", "rows")
		time.AfterFunc(4*time.Minute, freeSpace)
		_, err := a.endProgram(run, true, false)
		testkit.OK(t, err)

		sleepAndSettle(time.Second)
		b.wantFile("booked.csv", "rows")
	})
}

func TestResultThatLacksSpaceStillFailsItsRunIfOthersChangeIt(t *testing.T) {
	for name, onSameNode := range map[string]bool{"on the same node": true, "on another node": false} {
		t.Run(name, func(t *testing.T) {
			withNearlyFullDisk(t, func(t *testing.T, a, b *machine, freeSpace func()) {
				run := a.beginDirect()
				a.write("booked.csv", "rows")
				time.AfterFunc(time.Minute, func() {
					if onSameNode {
						a.write("booked.csv", "rows, and those of another program")
						return
					}
					b.write("booked.csv", "a person's version")
					time.Sleep(5 * time.Second)
					freeSpace()
				})

				_, err := a.endProgram(run, true, false)
				wantText(t, "the error", fmt.Sprint(err), `"booked.csv"`)
			})
		})
	}
}

func TestEarlierFileThatLacksSpaceNeitherDelaysNorFailsARun(t *testing.T) {
	withNearlyFullDisk(t, func(t *testing.T, a, _ *machine, _ func()) {
		a.write("video.mp4", "of a person")
		sleepAndSettle(time.Minute)

		run, began := a.beginDirect(), time.Now()
		_, err := a.endProgram(run, true, true)
		if took := time.Since(began); err != nil || run.LeftChanges() || took > time.Second {
			t.Errorf("the run ends with %v after %s, and has left changes: %t; want a prompt success", err, took, run.LeftChanges())
		}
	})
}

func TestDirectRunFailsIfItsOwnFileIsMovedOnAnotherNode(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for name, test := range map[string]struct {
		writes            []string
		hasOpen, rewrites bool
		fails             bool
	}{
		"it has the file open":          {hasOpen: true, fails: true},
		"it declares the file":          {writes: []string{"documents/booked.jsonl"}, fails: true},
		"it then writes the file again": {hasOpen: true, rewrites: true, fails: true},
		"the file is a person's":        {writes: []string{"documents/other.csv"}},
	} {
		t.Run(name, func(t *testing.T) {
			withSharedFolders(t, []string{"booked.jsonl", "1\n"}, func(t *testing.T, a, b *machine) {
				path, err := filepath.EvalSymlinks(a.at("booked.jsonl"))
				testkit.OK(t, err)
				run := a.beginProgramOf("import", RunConfig{Direct: true, Writes: test.writes, OpenFiles: func() []string {
					return map[bool][]string{true: {path}}[test.hasOpen]
				}})

				file := a.openForWriting("booked.jsonl")
				b.move("booked.jsonl", "archive.csv")
				sleepAndSettle(time.Minute)
				_, err = file.WriteString("1\n2\n")
				testkit.OK(t, err)
				testkit.OK(t, file.Close())
				if test.rewrites {
					sleepAndSettle(time.Minute)
					a.write("booked.jsonl", "3\n")
				}

				output, err := a.endProgram(run, true, false)
				if (err != nil) != test.fails || isRetried(err) {
					t.Errorf("the run ends with %v, want a permanent failure: %t", err, test.fails)
				}
				if test.fails {
					wantText(t, "the output", output, `"booked.jsonl" was set aside`)
				}

				// The next run begins within the same second, and has nothing to do with that conflict.
				_, err = a.endProgram(a.beginProgramOf("import", RunConfig{Direct: true, Writes: test.writes}), true, false)
				testkit.OK(t, err)
			})
		})
	}
}

func TestDeclaredOutputIsEscapedLikeAnyOtherFile(t *testing.T) {
	names := []string{"dump-10:30:00.gz", "10:30/a", strings.Repeat("Ж", 27) + ":" + strings.Repeat("я", 27) + ".txt", "é.csv"}
	withOutputLibrary(t, func(t *testing.T, a, b *machine) {
		run := a.beginProgram("documents/*")
		for _, name := range names {
			a.write(name, name)
		}
		_, err := a.endProgram(run, true, false)
		testkit.OK(t, err)

		sleepAndSettle(time.Minute)
		for _, name := range names {
			b.wantFiles(name, name)
		}
		a.wantReport("")
	})
}

func TestOutputWithDecomposedAccentsKeepsTheNameUnderWhichItWasStored(t *testing.T) {
	const name = "é.csv"
	withOutputLibrary(t, func(t *testing.T, a, b *machine) {
		a.change(name, "old")
		run := a.beginProgram("documents/*")
		a.write(name, "new")
		_, err := a.endProgram(run, true, false)
		testkit.OK(t, err)

		sleepAndSettle(time.Minute)
		a.c.wantPaths("f", name)
		b.wantFiles(name, "new")
	})
}

func TestLongNameIsEscapedAndRestored(t *testing.T) {
	name := strings.Repeat("я", 55) + ":"
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 2)
		c.mustApply(&fsm.PutLibrary{Name: "documents", Mode: fsm.ModeFolder, Copies: 2, Least: 1})
		a, b := c.machine(1), c.machine(2)
		a.start(c)
		b.start(c)
		c.awaitReplicas(2)

		a.write(name, "text")
		sleepAndSettle(2 * time.Minute)
		b.wantFiles(name, "text")
		testkit.OK(t, fsm.CheckPath(PathOf("documents", name)))
		a.wantReport("")
	})
}

func TestTypedPathsAreEscapedOnce(t *testing.T) {
	for typed, want := range map[string]string{
		"a/b.txt":           "a/b.txt",
		"Minutes 10:30.txt": "%esc%~%4Dinutes 10%3A30.txt",
		"done/10:30/":       "done/%esc%10%3A30/",
		"10:30/aux":         "%esc%~10%3A30/%esc%aux",
		"é":                 "é",

		// These stay invalid.
		`a\b`: `a\b`, "a\r": "a\r", "../a:": "../a:", "/a": "/a",
	} {
		if got := PathOf("documents", typed); got != want || PathOf("documents", got) != want {
			t.Errorf("PathOf(%q) = %q, and then %q; want %q", typed, got, PathOf("documents", got), want)
		}
	}
}
