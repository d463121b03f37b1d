package library

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/fsm"
)

func TestVersionsDroppedFromHistoryAreRemovedFromDisk(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1)
		m := c.machine(1)
		m.start(c)
		c.awaitReplicas(1)
		id := c.library().ID()
		for _, text := range []string{"uploaded", "downloaded", "current"} {
			_, err := m.publish("a", text)
			testkit.OK(t, err)
		}
		file, err := m.Open(t.Context(), id, sum("downloaded"), 10)
		testkit.OK(t, err)
		file.Close()
		run, err := m.beginRun(RunConfig{Writes: []string{"documents/b"}})
		testkit.OK(t, err)
		m.write("b", "of a failed run")
		_ = run.Publish(t.Context(), func(context.Context, []fsm.RunFiles) (fsm.Result, error) { return fsm.Result{}, errors.New("lost") })
		run.Close(false)
		_, _, err = m.Upload(id, strings.NewReader("not published yet"), -1)
		testkit.OK(t, err)
		time.Sleep(time.Second)
		c.mustApply(&fsm.CleanFiles{Library: "documents", Paths: []string{"a"}, Before: fsm.StampOf(time.Now())})
		time.Sleep(sweepEvery + retryEvery)
		r, _ := m.replicaOf(id)
		for text, want := range map[string]bool{
			"uploaded": false, "downloaded": false, "of a failed run": false, "current": true, "not published yet": true,
		} {
			if got := r.folder.Load().Has(content.ID(sum(text))); got != want {
				t.Errorf("after a clean, %q is on the disk: %v, want %v", text, got, want)
			}
		}
	})
}

func TestFilesDeletedWhileIgnoredAreRestoredAfterward(t *testing.T) {
	for _, restart := range []bool{false, true} {
		t.Run(fmt.Sprint("restart=", restart), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c, all := sharedCluster(t, 2)
				a, b := all[0], all[1]
				ignore := func(patterns ...string) {
					c.mustApply(&fsm.PutLibrary{Name: "documents", Mode: fsm.ModeFolder, Copies: 2, Least: 1, Ignore: patterns})
					time.Sleep(40 * time.Second)
				}
				check := func(when string, m *machine, want string) {
					t.Helper()
					if got := m.file("x.iso") + "," + m.file("y.iso"); got != want {
						t.Fatalf("%s, n%d has %q, want %q", when, m.i, got, want)
					}
				}
				_, err := a.publish("x.iso", "x", "y.iso", "y")
				testkit.OK(t, err)
				ignore("*.iso")
				b.unlink("x.iso")
				b.unlink("y.iso")
				time.Sleep(20 * time.Second)
				b.write("y.iso", "local")
				time.Sleep(20 * time.Second)
				check("while they are ignored", b, ",local")
				if restart {
					b.stop()
				}
				if ignore(); restart {
					b.start(c)
					time.Sleep(40 * time.Second)
				}
				check("without the pattern", a, "x,y")
				check("without the pattern", b, "x,y")
				if got := fmt.Sprint(b.aside()); got != "[y.iso=local]" {
					t.Errorf("set aside %s, want the local y.iso", got)
				}
				b.unlink("x.iso")
				c.eventually(time.Minute, "later deletion", func() bool { return a.file("x.iso") == "" })
			})
		})
	}
}

func TestOutputOfAFailedRunLeavesTheDiskAtOnce(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1)
		m := c.machine(1)
		m.start(c)
		c.awaitReplicas(1)
		_, err := m.publish("a", "good")
		testkit.OK(t, err)
		run, err := m.beginRun(RunConfig{Writes: []string{"documents/*"}})
		testkit.OK(t, err)
		m.write("a", "a fragment")
		run.Close(false)
		time.Sleep(time.Second)
		r, _ := m.replicaOf(c.library().ID())
		if kept := r.folder.Load().Has(content.ID(sum("a fragment"))); kept || m.file("a") != "good" {
			t.Errorf("the file holds %q, and the fragment is on the disk: %v; want only the good version", m.file("a"), kept)
		}
	})
}
