package door

import (
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/door/peers"
)

// TestWarmingStartsNoReachabilityCheck has an agent hang while no user waits for it.
func TestWarmingStartsNoReachabilityCheck(t *testing.T) {
	for name, hang := range map[string]func(*site, *node) (heal func()){
		"its answer is late": func(_ *site, nd *node) func() { return nd.pause() },
		"its dial hangs": func(s *site, nd *node) func() {
			s.net.Isolate(nd.host)
			return s.net.HealAll
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, 3, func(s *site) {
				from, slow := s.nodes[0], s.nodes[1]
				heal := hang(s, slow)
				checked := false
				for end := time.Now().Add(2 * warmFor); time.Now().Before(end); time.Sleep(watchInterval) {
					for _, nd := range s.nodes {
						checked = checked || nd.door.peers.Watching()
					}
				}
				heal()
				if checked {
					t.Error("a door has started a reachability check")
				}
				time.Sleep(2*peers.MaxCheckDelay + sweepEvery)
				if n := from.door.peers.To(slow.id).Idle(); n != 1 {
					t.Errorf("%d idle connections after the agent has recovered, want one", n)
				}
			})
		})
	}
}
