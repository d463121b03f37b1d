package door

import (
	"net/http"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestIdleConnectionsCloseOnceTheirEngineStopsListening(t *testing.T) {
	bubble(t, 1, func(s *testCluster) {
		nd, b := s.nodes[0], s.browser()
		defer b.closeConnections()
		b.ok(nd, "/")

		for _, step := range []struct {
			health peer.Health
			idle   int
		}{{peer.Unhealthy, 1}, {peer.Dead, 0}} {
			nd.engine.setHealth(step.health)
			time.Sleep(2 * sweepEvery)
			if got := nd.door.owner.Engines()["app"].Pool.Idle(); got != step.idle {
				t.Errorf("an engine that is %s has %d idle connections, want %d", step.health, got, step.idle)
			}
		}
	})
}

func TestQueuedRequestOpensItsSessionBeforeTheRestartedEngineIsHealthy(t *testing.T) {
	bubble(t, 1, func(s *testCluster) {
		nd := s.nodes[0]
		nd.engine.setHealth(peer.Unhealthy)

		for i, wasQueued := range []bool{false, true} {
			claim := session.Claim{Session: session.ID{byte(i + 1)}, Engine: "app", Open: session.OpenNew, WasClosed: wasQueued}
			l, f := nd.door.owner.BeginRequest(s.t.Context(), claim)
			if (f == nil) != wasQueued {
				t.Errorf("a request that was queued (%t) gets the failure %+v", wasQueued, f)
			}
			if l != nil {
				l.End()
			}
		}
	})
}

func TestBusyEngineEndsTheWaitOfNewUsersAndTheOutage(t *testing.T) {
	bubble(t, 1, func(s *testCluster) {
		nd := s.nodes[0]
		become := func(health peer.Health, isBusy bool) {
			nd.engine.set(func() { nd.engine.busy = isBusy })
			nd.engine.setHealth(health)
			s.report()
		}

		// The second wait would get no time if it counted from the first.
		for _, next := range []peer.Health{peer.Unhealthy, peer.Healthy} {
			become(peer.Unhealthy, false)
			time.AfterFunc(3*time.Second, func() { become(next, next == peer.Unhealthy) })

			b := s.browser()
			if a := b.get(nd, "/"); a.status != http.StatusOK {
				t.Errorf("a new user of an engine that becomes %s gets %d %s, want 200", next, a.status, a.code)
			}
			b.closeConnections()
			time.Sleep(10 * time.Second)
		}
	})
}
