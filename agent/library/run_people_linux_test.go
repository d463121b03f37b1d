package library

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func (m *machine) beginProgram(writes ...string) *Run {
	m.c.t.Helper()
	run, err := m.beginRun(RunConfig{Writes: writes, Program: true})
	testkit.OK(m.c.t, err)
	return run
}

// held returns what a node reports to another as held back, as "PATH TASK incoming|local".
func (m *machine) held(asker *machine) (out []string) {
	for _, f := range asker.Held(m.c.t.Context(), m.c.library().ID(), m.c.View().Revision(), []peer.ID{idOfNode(m.i)}) {
		out = append(out, fmt.Sprint(f.Path, " ", f.Task, " ", map[bool]string{true: "local", false: "incoming"}[f.Revision == 0]))
	}
	return out
}

func TestImporterConsumesADeliveryOnlyIfItSucceeds(t *testing.T) {
	for _, end := range []string{"succeeds", "fails", "agent stops"} {
		t.Run(end, func(t *testing.T) {
			withSharedFolders(t, []string{"in/all.csv", "head"}, func(t *testing.T, a, b *machine) {
				run := a.beginProgram("documents/in/*")
				saveAsPerson(t, a.dir, "in/order.csv", "order")
				sleepAndSettle(3 * time.Second)
				a.write("in/all.csv", "head order")
				a.unlink("in/order.csv")
				if end == "agent stops" {
					a.stop()
				}
				saveAsPerson(t, a.dir, "in/late.csv", "late")
				if end == "agent stops" {
					a.start(a.c)
				} else {
					_, err := a.endProgram(run, end == "succeeds", false)
					testkit.OK(t, err)
				}
				sleepAndSettle(time.Minute)
				want := []string{"in/all.csv", "head", "in/order.csv", "order", "in/late.csv", "late"}
				if end == "succeeds" {
					want[1], want[3] = "head order", ""
				}
				a.wantFiles(want...)
				b.wantFiles(want...)
			})
		})
	}
}

func TestDeliveryUnderAConsumedNameIsPublished(t *testing.T) {
	for name, test := range map[string]struct{ published, consumed, succeeds, stops bool }{
		"fails at once":            {},
		"fails later":              {published: true},
		"consumes it and fails":    {published: true, consumed: true},
		"consumes it and succeeds": {published: true, consumed: true, succeeds: true},
		"succeeds":                 {succeeds: true},
		"agent stops":              {stops: true},
	} {
		t.Run(name, func(t *testing.T) {
			skipWithoutCreationTimes(t)
			withSharedFolders(t, nil, func(t *testing.T, a, b *machine) {
				saveAsPerson(t, a.dir, "in/order.csv", "first")
				run := a.beginProgram("documents/in/*")
				a.unlink("in/order.csv")
				if test.stops {
					a.stop()
				}
				a.tick()
				saveAsPerson(t, a.dir, "in/order.csv", "second")
				if test.published {
					sleepAndSettle(10 * time.Second)
					b.wantFiles("in/order.csv", "second")
				}
				if test.consumed {
					a.unlink("in/order.csv")
				}
				var output string
				var err error
				if test.stops {
					a.start(a.c)
				} else {
					output, err = a.endProgram(run, test.succeeds, false)
				}
				testkit.OK(t, err)
				sleepAndSettle(time.Minute)
				want := "second"
				if test.consumed && test.succeeds {
					want = ""
				}
				a.wantFiles("in/order.csv", want)
				b.wantFiles("in/order.csv", want)
				kept := textsAtPlaces(t, output+strings.Join(a.changes.notes, "\n"))
				if slices.Contains(kept, "first") == test.succeeds {
					t.Errorf("the run has set aside %q, want the first order only after a failure", kept)
				}
			})
		})
	}
}

func skipWithoutCreationTimes(t *testing.T) {
	var s unix.Statx_t
	err := unix.Statx(unix.AT_FDCWD, t.TempDir(), 0, unix.STATX_BTIME, &s)
	if err != nil || s.Mask&unix.STATX_BTIME == 0 {
		t.Skip("the file system does not record when a file was created")
	}
}

func TestFileThatAProgramEditsIsItsOutputDespiteItsOwner(t *testing.T) {
	withSharedFolders(t, nil, func(t *testing.T, a, b *machine) {
		saveAsPerson(t, a.dir, "in/all.csv", "head")
		run := a.beginProgram("documents/in/*")
		a.tick()
		testkit.OK(t, os.WriteFile(a.at("in/all.csv"), []byte("head and half a row"), 0))
		sleepAndSettle(time.Minute)
		b.wantFiles("in/all.csv", "head")
		run.Close(false)
		a.wantFiles("in/all.csv", "head")
	})
}

func TestFileThatAProgramMovesIsItsOutputDespiteItsOwner(t *testing.T) {
	withSharedFolders(t, nil, func(t *testing.T, a, b *machine) {
		saveAsPerson(t, a.dir, "in/order.csv", "order")
		run := a.beginProgram("documents/in/*")
		a.move("in/order.csv", "in/order.done")
		sleepAndSettle(time.Minute)
		b.wantFiles("in/order.csv", "order", "in/order.done", "")
		run.Close(false)
		a.wantFiles("in/order.csv", "order", "in/order.done", "")
	})
}

func TestFileOfAnotherOwnerIsTheOutputOfAReload(t *testing.T) {
	for _, writes := range [][]string{nil, {"documents/out/*"}} {
		withSharedFolders(t, nil, func(t *testing.T, a, b *machine) {
			run, err := a.beginRun(RunConfig{Writes: writes})
			testkit.OK(t, err)
			defer run.Close(false)
			saveAsPerson(t, a.dir, "out/half.qvd", "by the engine")
			sleepAndSettle(2 * time.Minute)
			b.wantFiles("out/half.qvd", "")
		})
	}
}

func TestUndeclaredProgramHoldsBackNoDeliveryAndNamesTheRest(t *testing.T) {
	withSharedFolders(t, nil, func(t *testing.T, a, b *machine) {
		run := a.beginProgram()
		a.write("d/dump.sql", "half")
		saveAsPerson(t, a.dir, "d/notes.sql", "saved")
		saveAsPerson(t, a.dir, "d/Notes 10:30.sql", "an invalid name")
		sleepAndSettle(15 * time.Second)
		b.wantFiles("d/notes.sql", "saved", "d/dump.sql", "")
		if got := a.held(b); !slices.Equal(got, []string{"d/dump.sql t local"}) {
			t.Errorf("the node holds back %q, want only the program's file", got)
		}
		if output, err := a.endProgram(run, true, true); err != nil || !strings.Contains(output, "10:30") {
			t.Errorf("a run with dependents ends with %q, %v; want a success that names the person's file", output, err)
		}
		b.wantFiles("d/dump.sql", "half")
	})
}

func TestDeliveryDoesNotWaitForUnrelatedDeletions(t *testing.T) {
	for name, consume := range map[string]func(*machine){
		"an earlier deletion": func(m *machine) { m.unlink("in/1.csv"); sleepAndSettle(70 * time.Second) },
		"another kind":        func(m *machine) { m.unlink("in/1.xml") },
		"a move":              func(m *machine) { m.move("in/1.csv", "in/1.done") },
	} {
		t.Run(name, func(t *testing.T) {
			withSharedFolders(t, []string{"in/1.csv", "first", "in/1.xml", "<first/>"}, func(t *testing.T, a, b *machine) {
				defer a.beginProgram().Close(false)
				outside := t.TempDir() // The file exists first, because a reused inode number would look like a rename.
				saveAsPerson(t, outside, "2.csv", "second")
				consume(a)
				testkit.OK(t, os.Rename(filepath.Join(outside, "2.csv"), a.at("in/2.csv")))
				sleepAndSettle(15 * time.Second)
				b.wantFiles("in/1.csv", "first", "in/1.xml", "<first/>", "in/2.csv", "second")
			})
		})
	}
}

func TestPersonsReplacementOutsideAllFoldersWaitsWholeForAProgram(t *testing.T) {
	withSharedFolders(t, []string{"1.csv", "old"}, func(t *testing.T, a, b *machine) {
		run := a.beginProgram()
		saveAsPerson(t, a.dir, "2.csv", "the new one")
		a.unlink("1.csv")
		sleepAndSettle(2 * time.Minute)
		b.wantFiles("1.csv", "old", "2.csv", "")
		_, err := a.endProgram(run, true, false)
		testkit.OK(t, err)
		sleepAndSettle(time.Second)
		b.wantFiles("1.csv", "", "2.csv", "the new one")
	})
}

func TestRefusedEditNeverRepeatsAProgram(t *testing.T) {
	for _, hasDependents := range []bool{false, true} {
		withSharedFolders(t, []string{"video", "small"}, func(t *testing.T, a, _ *machine) {
			a.c.mustApply(&fsm.PutLibrary{Name: "documents", Mode: fsm.ModeFolder, Copies: 2, Least: 1, Quota: 8})
			run := a.beginProgram()
			a.write("video", "more than the quota")
			output, err := a.endProgram(run, true, hasDependents)
			if (err != nil) != hasDependents || isRetried(err) || !strings.Contains(fmt.Sprint(output, err), `"video"`) {
				t.Errorf("with dependents: %t, the run ends with %q, %v; want the file named, a failure only then, and no retry",
					hasDependents, output, err)
			}
		})
	}
}

func TestProgramsPublicationIsRepeatedInsteadOfItsWork(t *testing.T) {
	withSharedFolders(t, nil, func(t *testing.T, a, b *machine) {
		run := a.beginProgram("documents/out/*")
		defer run.Close(false)
		a.write("out/report", "done")
		back := time.Now().Add(time.Minute)
		testkit.OK(t, run.Publish(t.Context(), func(ctx context.Context, all []fsm.RunFiles) (fsm.Result, error) {
			if time.Now().Before(back) {
				return fsm.Result{}, errors.New("no quorum")
			}
			return a.c.commitRun(ctx, all)
		}))
		sleepAndSettle(time.Second)
		b.wantFiles("out/report", "done")
	})
}

func TestUploadWaitsOnlyForAFileThatTheRunHasChangedOrOpened(t *testing.T) {
	forBothModes(t, func(t *testing.T, mode string) {
		_, all := stampCluster(t, mode, time.Unix(1e9, 0), map[string]string{"r/idle": "old", "r/written": "old", "r/open": "old"})
		a, b := all[0], all[1]
		run := a.beginProgram("documents/r/*")
		a.write("r/written", "of the run")
		open := a.openForWriting("r/open")
		b.change("r/idle", "new")
		b.change("r/open", "new")
		b.change("r/written", "new", "with", "new")
		a.wantFiles("r/idle", "new", "r/written", "of the run", "r/open", "old", "with", "")
		if got, want := a.held(b)[:3], []string{"r/written t incoming", "with t incoming", "r/open t incoming"}; !slices.Equal(got, want) {
			t.Errorf("the node holds back %q, want %q", got, want)
		}
		open.Close()
		output, err := a.endProgram(run, true, false)
		if err == nil || isRetried(err) || !slices.Contains(textsAtPlaces(t, output), "of the run") {
			t.Errorf("the run ends with %q, %v; want a conflict, no retry, and the place of its file", output, err)
		}
		sleepAndSettle(time.Minute)
		a.wantFiles("r/idle", "new", "r/written", "new", "r/open", "new", "with", "new")
	})
}

func TestUploadThatARunOverwritesSurvivesOnASingleNode(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1)
		a := c.machine(1)
		a.start(c)
		c.awaitReplicas(1)
		run := a.beginProgram("documents/r/*")
		a.change("r/rates", "uploaded")
		a.write("r/rates", "of the run")
		run.Close(false)
		a.wantFiles("r/rates", "uploaded")
	})
}

func TestRunWaitsForASlowUploadForAsLongAsItMayBeLate(t *testing.T) {
	for patience, begins := range map[time.Duration]bool{time.Minute: false, time.Hour: true} {
		withSharedFolders(t, []string{"in/a", "old"}, func(t *testing.T, a, _ *machine) {
			upload := a.openForWriting("in/large")
			defer time.AfterFunc(4*time.Minute, func() { upload.Close() }).Stop()
			run, err := a.beginRun(RunConfig{Writes: []string{"documents/in/*"}, Patience: patience})
			if err == nil {
				run.Close(false)
			}
			if (err == nil) != begins {
				t.Errorf("with a patience of %s, BeginRun = %v; want it to begin: %t", patience, err, begins)
			}
		})
	}
}

func TestOutputOfAFailedRunIsKeptForAWeek(t *testing.T) {
	for _, stops := range []bool{false, true} {
		inBubble(t, func(t *testing.T) {
			c := newCluster(t, 1)
			a := c.machine(1)
			a.start(c)
			c.awaitReplicas(1)
			a.change("orders/all", "old")
			run, output := a.beginProgram("documents/orders/*"), ""
			if a.write("orders/all", "the only copy"); stops {
				a.stop()
				a.start(c)
				sleepAndSettle(time.Minute)
				output = strings.Join(a.changes.notes, "\n")
			} else {
				output = run.Close(false)
			}
			a.wantFiles("orders/all", "old")
			for age, want := range []int{1, 0} { // Renaming the directory ages it, which is faster than waiting.
				a.sweepNow()
				sleepAndSettle(time.Second)
				all, _ := filepath.Glob(a.at(".usher/undone/*/orders/all"))
				if len(all) != want || age == 0 && !slices.Equal(textsAtPlaces(t, output), []string{"the only copy"}) {
					t.Fatalf("after %d weeks, %q are kept and the output is %q; want %d, at the place that it names", age, all, output, want)
				}
				if age == 0 {
					weekAgo := time.Now().UTC().Add(-169 * time.Hour).Format("2006-01-02T15.04.05Z")
					testkit.OK(t, os.Rename(filepath.Dir(filepath.Dir(all[0])), a.at(".usher/undone/"+weekAgo)))
				}
			}
		})
	}
}

func TestDeclaredRunNamesItsChangesToAnotherLibrary(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1)
		a := c.machine(1)
		a.start(c)
		c.awaitReplicas(1)
		c.declareOtherOutput("t")
		run := a.beginProgram()
		a.write("second.csv", "stays here")
		if output, err := a.endProgram(run, true, true); err != nil || !strings.Contains(output, "second.csv") {
			t.Errorf("the run ends with %q, %v; want a success that names the file", output, err)
		}
	})
}

func TestAgentMakesItsOwnReadOnlyDirectoryWritable(t *testing.T) {
	withSharedFolders(t, []string{"copied/a", "old"}, func(t *testing.T, a, b *machine) {
		testkit.OK(t, os.Chmod(a.at("copied"), 0o555))
		b.change("copied/a", "new")
		a.wantFiles("copied/a", "new")
		if info, err := os.Stat(a.at("copied")); err != nil || info.Mode().Perm() != 0o755 {
			t.Errorf("the directory is %v, %v; want the mode 755", info, err)
		}
	})
}

func TestTimeAfter2262DoesNotBecomeOneInThePast(t *testing.T) {
	withSharedFolders(t, nil, func(t *testing.T, a, b *machine) {
		a.write("f", "text")
		far := unix.Timespec{Sec: time.Date(2300, 1, 1, 0, 0, 0, 0, time.UTC).Unix()} // os.Chtimes overflows too.
		testkit.OK(t, unix.UtimesNano(a.at("f"), []unix.Timespec{far, far}))
		if info, err := os.Stat(a.at("f")); err != nil || info.ModTime().Year() < 2262 {
			t.Skip("the file system cannot store the time")
		}
		sleepAndSettle(time.Minute)
		if info, err := os.Stat(b.at("f")); err != nil || info.ModTime().Year() != 2262 {
			t.Errorf("the other node has %v, %v; want the latest time that can be replicated", info, err)
		}
	})
}
