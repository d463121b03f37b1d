package consensus

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/fsm"
)

// TestAwaitedCommands sees to it that every server has a command that others act upon after a round or two on the network,
// and not only with the next entry.
func TestAwaitedCommands(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, l := settled(t, 3)
		defer c.stopAll()
		for _, cmd := range []fsm.Command{&fsm.PublishFiles{Library: "documents"}, &fsm.RevokeToken{ID: "t"}} {
			time.Sleep(time.Second) // nothing else is under way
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
