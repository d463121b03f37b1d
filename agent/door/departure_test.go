package door

import (
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

// TestSessionsTellWhyTheyMoved checks that the new owner knows why a session moved, whichever door moved it.
func TestSessionsTellWhyTheyMoved(t *testing.T) {
	for why, happens := range map[placement.Reason]func(*site, *node){
		placement.NodeLost: func(s *site, n *node) { s.gossip(n, peer.StatusFailed) },
		placement.Dead:     func(_ *site, n *node) { n.engine.die(); time.Sleep(6 * time.Second) },
	} {
		for at := range 3 {
			bubble(t, 3, func(s *site) {
				b, owner := s.bound()
				defer b.leaveConnections()
				if l := owner.door.Sessions(nil); len(l) != 1 || l[0].Moved != nil {
					t.Errorf("before: %+v", l)
				}
				happens(s, owner)
				if s.nodes[at] == owner && why == placement.NodeLost {
					return // users cannot reach that door
				}
				moved := time.Now()
				now := b.ok(s.nodes[at], "/").seen.Engine
				time.Sleep(time.Minute)
				b.ok(s.nodes[at], "/")
				for _, n := range s.nodes {
					if n.name != now {
						continue
					}
					l := n.door.Sessions(nil)
					if len(l) != 1 || l[0].Moved == nil || l[0].Moved.From != owner.engine.id || l[0].Moved.Why != why || l[0].Moved.At.Sub(moved).Abs() > time.Second {
						t.Errorf("%s, by door %d: %+v", why, at, l)
					}
				}
			})
		}
	}
}
