package library

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/library/folder"
)

func TestRunsAndUsersAvoidAFolderThatIsStillOpening(t *testing.T) {
	for _, recovers := range []bool{false, true} {
		inBubble(t, func(t *testing.T) {
			c := newCluster(t, 1)
			m := c.machine(1)
			m.start(c)
			c.awaitReplicas(1)
			m.stop()
			var opened atomic.Bool
			m.opening = func(cfg folder.Config) {
				if recovers {
					cfg.Recovering()
				}
				time.Sleep(time.Minute)
				opened.Store(true)
			}
			m.start(c)
			time.Sleep(time.Second)
			if stuck := c.View().StuckNodes()[idOfNode(1)]; stuck != recovers {
				t.Errorf("the node counts as stuck: %t, want that only during a recovery (%t)", stuck, recovers)
			}
			run, err := m.beginRun(RunConfig{})
			testkit.OK(t, err)
			if !opened.Load() {
				t.Error("a run began before the folder was open, want it to wait")
			}
			if run != nil {
				run.Close(false)
			}
			c.eventually(time.Minute, "end of the recovery", func() bool { return len(c.View().StuckNodes()) == 0 })
		})
	}
}
