package consensus

import (
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
)

// TestCacheSavesDoorSettingsSoonerThanTasks reads the cache file while the node is running, because a power failure skips the final
// write.
func TestCacheSavesDoorSettingsSoonerThanTasks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		l := c.leader("")
		path := filepath.Join(c.nodes[l.id].dir, "state.cache")
		apply := func(p fsm.Proposal) uint64 {
			r, err := l.store.Apply(t.Context(), p)
			if err != nil || r.Err() != nil {
				t.Fatalf("Apply = %v, %v, want no error", err, r.Err())
			}
			return r.Revision
		}
		cached := func() fsm.View {
			v, _ := CachedView(path, c.log(l.id))
			return v
		}
		for _, scope := range []string{"document", "browser", "document"} {
			apply(set("session.scope", scope))
			time.Sleep(cacheSoon + cacheFirst)
			if got := fsm.SessionScope.In(cached()); got != scope {
				t.Fatalf("cached scope = %q a second after the change, want %q", got, scope)
			}
		}
		task := fsm.Task{Name: "nightly", Document: "sales", Every: time.Hour, Attempts: 1, Timeout: time.Minute, CatchUp: time.Minute}
		rev := apply(fsm.Proposal{Command: &fsm.PutTask{Task: task}})
		time.Sleep(cacheInterval / 2)
		if got := cached().Revision(); got >= rev {
			t.Errorf("cached revision = %d, want an older one, because a task is not urgent", got)
		}
		time.Sleep(cacheInterval)
		if got := cached().Revision(); got < rev {
			t.Errorf("revision %d is cached, want %d", got, rev)
		}
	})
}

func TestNodeServesCachedStateBeforeThereIsALeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		l := c.leader("")
		_, err := l.store.Apply(t.Context(), set("session.scope", "document"))
		testkit.OK(t, err)
		time.Sleep(12 * time.Second) // the cache is written at most every ten seconds
		c.stopAll()
		c.start(c.ids[2])
		v := c.nodes[c.ids[2]].store.View()
		if !v.Cached() || fsm.SessionScope.In(v) != "document" {
			t.Fatalf("cached %v, scope %q: want the cached state before there is a leader", v.Cached(), fsm.SessionScope.In(v))
		}
		newer := v.Newer()
		c.start(c.ids[0])
		c.leader("")
		_, err = c.nodes[c.ids[2]].store.Read(t.Context())
		testkit.OK(t, err)
		select {
		case <-newer:
		default:
			t.Fatal("Newer() of the cached view is open after a read, want it closed")
		}
		if c.nodes[c.ids[2]].store.View().Cached() {
			t.Fatal("View() is cached after a read, want the live state")
		}
	})
}

// A node that restarts while it is replaying history must not mistake the cache from that replay for the current state.
func TestCacheWrittenDuringLogReplayIsNotTreatedAsCurrent(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		m := c.nodes[c.ids[0]]
		steps := []struct{ report, lose, want bool }{
			{}, {report: true, want: true}, {want: true}, {lose: true}, {}, {report: true, want: true},
		}
		for i, step := range steps {
			if l := c.leader(""); step.report {
				report := &fsm.ReportNode{ID: m.id, Boot: m.boot, FeatureLevel: 2}
				_, err := l.store.Apply(t.Context(), fsm.Proposal{Command: report})
				testkit.OK(t, err)
			}
			time.Sleep(2 * cacheInterval)
			if c.stop(m.id); step.lose {
				_ = os.Remove(filepath.Join(m.dir, "state.cache"))
			}
			if c.start(m.id); m.store.HadCache() != step.want {
				t.Errorf("after step %d: HadCache() = %v, want %v", i, !step.want, step.want)
			}
		}
	})
}
