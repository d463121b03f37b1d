package door

import (
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testtier"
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
			Load: peer.EngineLoad{Name: c.Engine.Name(), Health: c.Health, Busy: c.Busy},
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

// A node that was cut off takes both the server and the other node for lost. Gossip can report the other node's return at any point of a
// request, so the test tries each reading of the directory.
func TestUserKeepsSharedServerAtANodeThatWasCutOff(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for name, tt := range map[string]cutOffCase{
		"the node's report lags behind its probes": {health: peer.Unhealthy, idle: 4 * testIdle},
		"the server may be restarting":             {health: peer.Dead, idle: 4 * testIdle},
		"the session is open":                      {health: peer.Dead, idle: time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			for returnsAt, isWithin := 0, true; isWithin && !t.Failed(); returnsAt++ {
				affinityBubble(t, 2, func(s *testCluster) { isWithin = tt.try(s, returnsAt) })
			}
		})
	}
}

type cutOffCase struct {
	health peer.Health   // of the server, according to the node that was cut off
	idle   time.Duration // of the user
}

// try lets gossip report the other node's return at a reading of the directory. It reports whether the request has lasted until then.
func (c cutOffCase) try(s *testCluster, returnsAt int) bool {
	cutOff, other := s.nodes[0], s.nodes[1]
	s.change(func(set *Settings) { set.Place.FailAfter = 250 * time.Millisecond })
	s.mu.Lock()
	s.editDirectory = shareEngine
	s.mu.Unlock()

	v := &visitor{key: "chosen", program: true}
	v.get(s, cutOff)
	v.get(s, cutOff)
	time.Sleep(c.idle)

	s.freezeReports()
	synctest.Wait() // Periodic jobs read the directory too.
	cutOff.engine.setHealth(c.health)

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

	if got := v.get(s, cutOff); got.status != http.StatusOK || got.engine != other.name {
		s.t.Errorf("with the return at reading %d, the user got %v, want the server's response through %s", returnsAt, got, other.name)
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	return returnsAt < readings
}
