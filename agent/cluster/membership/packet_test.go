package membership

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

func TestTellsOfStates(t *testing.T) {
	const typeUser = 8
	for name, c := range map[string]struct {
		packet []byte
		want   bool
	}{
		"alone":            {[]byte{typeDead, 1}, true},
		"behind an ack":    {[]byte{typeCompound, 2, 0, 2, 0, 1, typeAck, 9, typeSuspect}, true},
		"with a check sum": {[]byte{typeChecked, 1, 2, 3, 4, typeAlive, 1}, true},
		"loads":            {[]byte{typeCompound, 2, 0, 2, 0, 2, typeUser, typeDead, typeUser, typeAlive}, false},
		"cut short":        {[]byte{typeCompound, 2, 0, 1, 0, 2, typeAck, typeSuspect}, false},
		"an empty part":    {[]byte{typeCompound, 1, 0, 0}, false},
		"without lengths":  {[]byte{typeCompound, 255, typeDead}, false},
	} {
		if got := hasStatusChange(c.packet); got != c.want {
			t.Errorf("%s: %v", name, got)
		}
	}
}

// A suspicion must be noticed quickly, although memberlist has no callback for it and is not queried constantly.
func TestSuspicionIsSeenSoon(t *testing.T) {
	for _, n := range []int{2, 3, 5} {
		t.Run(fmt.Sprint(n), func(t *testing.T) {
			bubble(t, n, func(t *testing.T, c *cluster) {
				c.settle(5 * time.Second)
				time.Sleep(time.Minute) // until nothing is left to gossip
				watcher, victim := c.nodes[0], c.nodes[n-1]
				victim.kill()
				c.within(12*time.Second, "suspected by memberlist", func() bool {
					states, err := watcher.m.transport.queryStates(t.Context())
					return err == nil && slices.ContainsFunc(states, func(s nodeState) bool { return statusOf(s.State) == peer.StatusSuspect })
				})
				c.within(2*refreshInterval, "suspect", func() bool { return watcher.status(victim) == peer.StatusSuspect })
			})
		})
	}
}
