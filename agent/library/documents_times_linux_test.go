package library

import (
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestReplicaForgetsWhenADocumentRanOnceThatNoLongerMatters(t *testing.T) {
	withApp(t, func(t *testing.T, a, _ *machine) {
		a.runApp()()
		r, err := a.replicaOf(a.c.library().ID())
		testkit.OK(t, err)
		for forgotten, wait := range []time.Duration{time.Second, recently} {
			sleepAndSettle(wait)
			a.write("app/list", wait.String())
			sleepAndSettle(time.Second)
			r.mu.Lock()
			if len(r.times) != 1-forgotten {
				t.Errorf("after another %s, the replica has the times of %d documents, want %d", wait, len(r.times), 1-forgotten)
			}
			r.mu.Unlock()
		}
	})
}
