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

// withOutputLibrary runs a test on two nodes whose library is not writable.
func withOutputLibrary(t *testing.T, test func(t *testing.T, a, b *machine)) {
	inBubble(t, func(t *testing.T) {
		_, all := stampCluster(t, fsm.ModePublish, time.Unix(1e9, 0), map[string]string{"f": "old"})
		test(t, all[0], all[1])
	})
}

// held returns what a node reports to another as held back, as "PATH TASK incoming|local".
func (m *machine) held(asker *machine) (out []string) {
	for _, f := range asker.Held(m.c.t.Context(), m.c.library().ID(), m.c.View().Revision(), []peer.ID{idOfNode(m.i)}) {
		out = append(out, fmt.Sprint(f.Path, " ", f.Task, " ", map[bool]string{true: "local", false: "incoming"}[f.Revision == 0]))
	}
	return out
}

func TestRefusedEditNeverRepeatsAProgram(t *testing.T) {
	for _, hasDependents := range []bool{false, true} {
		withSharedFolders(t, []string{"video", "small"}, func(t *testing.T, a, _ *machine) {
			a.c.mustApply(&fsm.PutLibrary{Name: "documents", Mode: fsm.ModeFolder, Copies: 2, Least: 1, Quota: 8})
			run := a.beginDirect()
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
	withOutputLibrary(t, func(t *testing.T, a, b *machine) {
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
	inBubble(t, func(t *testing.T) {
		_, all := stampCluster(t, fsm.ModePublish, time.Unix(1e9, 0), map[string]string{"r/idle": "old", "r/written": "old", "r/open": "old"})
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
