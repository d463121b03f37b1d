package library

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func (m *machine) beginRun(cfg RunConfig) (*Run, error) {
	cfg.Task, cfg.Fence = "t", m.c.View().Revision()
	return m.BeginRun(m.c.t.Context(), cfg)
}

// declareOtherOutput creates a task that writes only to another library.
func (c *cluster) declareOtherOutput(task string) {
	c.mustApply(&fsm.PutLibrary{Name: "other", Mode: fsm.ModePublish, Copies: 1, Least: 1})
	c.mustApply(&fsm.PutWritingTask{Task: fsm.Task{
		Name: task, Document: "sales", Every: time.Hour, Start: fsm.StampOf(time.Now()),
		Attempts: 1, Timeout: time.Hour, CatchUp: time.Hour,
		Overlap: fsm.OverlapSkip, Missed: fsm.MissedSkip,
	}, Writes: []string{"other/*"}})
}

func TestRunWaitsForTheFilesOfEarlierRuns(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for name, test := range map[string]struct {
		dependent bool
		writer    int           // node of the earlier run
		retried   bool          // the earlier run was first attempted on the writer, and retried on node 2
		cut       time.Duration // how long the reader cannot download
		want      string        // the file, or the error
		atMost    time.Duration
	}{
		"it arrives late":           {true, 1, false, 2 * time.Minute, "new", 3 * time.Minute},
		"an earlier attempt's":      {true, 1, true, 2 * time.Minute, "new", 3 * time.Minute},
		"it never arrives":          {true, 1, false, time.Hour, "documents/a.qvd, which changed during task load, is out of date", 7 * time.Minute},
		"another node published it": {true, 2, false, time.Hour, "", time.Minute},
		"an unrelated library":      {true, 1, false, time.Hour, "", time.Minute},
		"not a chain, briefly late": {false, 1, false, 10 * time.Second, "new", time.Minute},
		"not a chain, never":        {false, 1, false, time.Hour, "", time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, 2)
				a, b := c.machine(1), c.machine(2)
				var cut atomic.Bool
				b.dialed = func(_ peer.ID, conn net.Conn) net.Conn {
					if cut.Load() {
						conn.Close()
					}
					return conn
				}
				cut.Store(true)
				a.start(c)
				b.start(c)
				c.awaitReplicas(2)
				if name == "an unrelated library" {
					c.declareOtherOutput("load")
				}
				o := &fsm.Occurrence{Task: "load", Node: idOfNode(test.writer), Fence: c.View().Revision()}
				_, err := a.publish("a.qvd", "new")
				testkit.OK(t, err)
				if o.Modified = c.View().Revision(); test.retried {
					o.History, o.Node, o.Fence = []fsm.Attempt{{Node: o.Node, Fence: o.Fence}}, idOfNode(2), o.Modified
				}
				defer time.AfterFunc(test.cut, func() { cut.Store(false) }).Stop()
				began := time.Now()
				_, err = b.beginRun(RunConfig{Earlier: []*fsm.Occurrence{o}, Dependent: test.dependent})
				got := b.file("a.qvd")
				if err != nil {
					got, _, _ = strings.Cut(err.Error(), " on this node")
				}
				if took := time.Since(began); got != test.want || took > test.atMost {
					t.Errorf("the run began with %q after %s, want %q within %s", got, took, test.want, test.atMost)
				}
			})
		})
	}
}

func TestFlushPublishesUndeclaredOutputOfARun(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for name, test := range map[string]struct {
		work func(a, b *machine)
		want string // a substring of "PUBLISHED TEXT|NOTE|ERROR"
	}{
		"nothing": {func(_, _ *machine) {}, "old||<nil>"},
		"written": {func(a, _ *machine) { a.write("f", "newer") }, "newer||<nil>"},
		"deleted": {func(a, _ *machine) { a.unlink("f") }, "gone||<nil>"},
		"ignored": {func(a, _ *machine) { a.write("f.tmp", "x") }, "old||<nil>"},
		"left open": {func(a, _ *machine) {
			f, err := os.OpenFile(filepath.Join(a.dir, "f"), os.O_WRONLY, 0)
			if err != nil || runtime.GOOS == "windows" {
				a.c.t.Skip("cannot share an open file: ", err)
			}
			a.c.t.Cleanup(func() { f.Close() })
			a.write("f", "newer")
		}, "newer||<nil>"},
		"another program goes on writing": {func(a, _ *machine) {
			a.write("busy", "")
			timer := time.AfterFunc(time.Second, func() { a.write("busy", "x") })
			a.c.t.Cleanup(func() { timer.Stop() })
		}, `old|library documents: "busy" is not published: a program is still writing it|<nil>`},
		"another node was first": {func(a, b *machine) {
			a.write("f", "") // The watcher waits longer before it publishes an empty file, so the other node publishes first.
			_, err := b.publish("f", "newer")
			testkit.OK(a.c.t, err)
		}, `newer||library documents: "f" was set aside`},
		"another node was first with a log": {func(a, b *machine) {
			a.write("app.log", "")
			_, err := b.publish("app.log", "line")
			testkit.OK(a.c.t, err)
		}, "old||<nil>"},
		"refused in an unrelated library": {func(a, _ *machine) {
			a.c.mustApply(&fsm.PutLibrary{Name: "documents", Mode: fsm.ModeFolder, Copies: 2, Least: 1, Quota: 4})
			a.write("f", "newer")
		}, "old||<nil>"},
		"an invalid name": {
			func(a, _ *machine) { a.write(unfitName+"/a", "x") }, `old||library documents: "` + unfitName + `/a" is not published`,
		},
		"a commit to a write-ahead log": {func(a, _ *machine) {
			a.write("a.db", "main")
			a.write("a.db-wal", "commit")
		}, `old||library documents: "a.db" is not published: its journal has changes`},
		"too few disks": {func(a, b *machine) {
			a.c.mustApply(&fsm.PutLibrary{Name: "documents", Mode: fsm.ModeFolder, Copies: 2, Least: 2})
			b.stop()
			a.write("f", "newer")
		}, `old||library documents: "f" is not published: its publication makes no progress`},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c, all := sharedCluster(t, 2)
				_, err := all[0].publish("f", "old")
				testkit.OK(t, err)
				c.eventually(time.Minute, "file on both nodes", func() bool { return all[1].file("f") == "old" })
				if name == "refused in an unrelated library" {
					c.declareOtherOutput("t")
				}
				run, err := all[0].beginRun(RunConfig{})
				testkit.OK(t, err)
				defer run.Close(false)
				test.work(all[0], all[1])
				note, err := run.Flush(t.Context(), true, false)
				if err != nil { // The note repeats it.
					note = ""
				}
				is, _ := c.View().File(c.library().ID(), "f").Present()
				text := map[fsm.Content]string{sum("old"): "old", sum("newer"): "newer", {}: "gone"}[is.Content]
				if got := fmt.Sprint(text, "|", note, "|", err); !strings.HasPrefix(got, test.want) {
					t.Errorf("after Flush: %s\nwant %s", got, test.want)
				}
			})
		})
	}
}

func TestOpenLogDoesNotBlockDependentRun(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("needs leases")
	}
	inBubble(t, func(t *testing.T) {
		c, all := sharedCluster(t, 2)
		log, err := os.Create(filepath.Join(all[1].dir, "app.log"))
		testkit.OK(t, err)
		defer log.Close()
		o := &fsm.Occurrence{Task: "load", Node: idOfNode(1), Fence: c.View().Revision()}
		_, err = all[0].publish("app.log", "line")
		testkit.OK(t, err)
		o.Modified = c.View().Revision()
		run, err := all[1].beginRun(RunConfig{Earlier: []*fsm.Occurrence{o}, Dependent: true})
		if err != nil {
			t.Fatalf("BeginRun: %v, want no error", err)
		}
		run.Close(false)
	})
}
