package consensus

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/fsm"
)

// TestAwaitedCommands checks that every node applies an urgent command within one or two round trips, without waiting for the next
// entry.
func TestAwaitedCommands(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, l := settled(t, 3)
		defer c.stopAll()
		for _, cmd := range []fsm.Command{&fsm.PublishFiles{Library: "documents"}, &fsm.RevokeToken{ID: "t"}} {
			time.Sleep(time.Second) // wait until nothing is in flight
			r, err := l.store.Propose(t.Context(), fsm.Proposal{Command: cmd})
			if err != nil {
				t.Fatal(err)
			}
			time.Sleep(10 * time.Millisecond)
			for _, m := range c.others(l) {
				if has := m.store.View().Revision(); has < r.Revision {
					t.Errorf("%T: %s is at revision %d, not at %d", cmd, m.id, has, r.Revision)
				}
			}
		}
	})
}
