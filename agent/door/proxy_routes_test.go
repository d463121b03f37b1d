package door

import (
	"fmt"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/agent/placement/routes"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// shareEngine turns the nodes' engines into routes to one shared engine. The first node that has not failed is its owner.
func shareEngine(dir *peers.Directory) {
	var alive, failed []routes.Route
	dir.Shared = map[peer.EngineID]placement.Candidate{}
	for _, c := range dir.Engines {
		c.Shared = true
		dir.Shared[c.Engine] = c

		r := routes.Route{
			Engine: c.Engine, Node: &fsm.Node{ID: c.Engine.Node()}, Status: dir.Nodes[c.Engine.Node()].Status, Active: true,
			Load: peer.EngineLoad{Name: c.Engine.Name(), Health: c.Health},
		}
		if r.Gone() {
			failed = append(failed, r)
		} else {
			alive = append(alive, r)
		}
	}

	owner := alive[0].Engine
	dir.Routes = routes.Table{owner.Name(): append(alive, failed...)}
	dir.Engines = []placement.Candidate{dir.Shared[owner]}
}

// A node that was cut off takes both the server and the other node for lost, and its own report may not say so yet. Gossip can report the
// other node's return at any point of the request, so the test tries each reading of the directory.
func TestReturningUserKeepsSharedServerAtANodeThatWasCutOff(t *testing.T) {
	for returnsAt := range 40 {
		t.Run(fmt.Sprint("reading=", returnsAt), func(t *testing.T) {
			affinityBubble(t, 2, func(s *testCluster) {
				cutOff, other := s.nodes[0], s.nodes[1]
				s.mu.Lock()
				s.editDirectory = shareEngine
				s.mu.Unlock()

				v := &visitor{key: "chosen", program: true}
				v.get(s, cutOff)
				v.get(s, cutOff)
				time.Sleep(4 * testIdle)

				s.freezeReports()
				synctest.Wait() // Periodic jobs read the directory too.
				cutOff.engine.setHealth(peer.Unhealthy)
				readings := 0
				s.mu.Lock()
				s.editDirectory = func(dir *peers.Directory) {
					if info := dir.Nodes[other.id]; readings < returnsAt {
						info.Status = peer.StatusFailed
						dir.Nodes[other.id] = info
					}
					readings++
					shareEngine(dir)
				}
				s.mu.Unlock()

				got := v.get(s, cutOff)
				if got.status != http.StatusOK || got.engine != other.name {
					t.Errorf("the user got %v, want the server's response through %s", got, other.name)
				}
			})
		})
	}
}
