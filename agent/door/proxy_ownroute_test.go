package door

import (
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

func TestUserWithAnOpenTraceDoesNotWaitForASuspectedNode(t *testing.T) {
	const ms, never = time.Millisecond, time.Hour
	for name, tt := range map[string]struct {
		silence, suspectedAfter time.Duration // of the session's node, from the user's request
		lacksTrace              bool

		wait     time.Duration
		requests uint64 // 2 if the history has arrived
	}{
		"the node has lost power":     {silence: never, wait: 50 * ms, requests: 1},
		"gossip notices that late":    {silence: never, suspectedAfter: 420 * ms, wait: 450 * ms, requests: 1},
		"the suspicion is wrong":      {silence: 20 * ms, wait: 20 * ms, requests: 2},
		"the node is only slow":       {silence: 1000 * ms, suspectedAfter: never, wait: 1000 * ms, requests: 2},
		"only that node has a record": {silence: 1000 * ms, lacksTrace: true, wait: 1000 * ms, requests: 2},
	} {
		t.Run(name, func(t *testing.T) {
			affinityBubble(t, 2, func(s *testCluster) {
				first, second := s.nodes[0], s.nodes[1]
				s.mu.Lock()
				s.editDirectory = shareEngine
				s.mu.Unlock()
				if tt.lacksTrace {
					second.agents.Store(new(agentsFunc(refuseTraces)))
				}

				b := s.browser()
				defer b.closeConnections()
				b.ok(first, "/")
				synctest.Wait() // The trace is copied.

				s.net.Cut(first.host, second.host)
				defer s.net.HealAll()
				defer time.AfterFunc(tt.silence, s.net.HealAll).Stop()
				defer time.AfterFunc(tt.suspectedAfter, func() { s.gossip(first, peer.StatusSuspect) }).Stop()

				began := time.Now()
				b.ok(second, "/")
				if waited := time.Since(began); waited != tt.wait {
					t.Errorf("the user waited for %v, want %v", waited, tt.wait)
				}
				if all := second.door.Sessions(nil); len(all) != 1 || all[0].Requests != tt.requests {
					t.Errorf("the second door has the sessions %+v, want one with %d requests", all, tt.requests)
				}
			})
		})
	}
}

func refuseTraces(inner http.Handler, w http.ResponseWriter, r *http.Request) {
	if r.URL.Path == tracesPath {
		w.WriteHeader(http.StatusInternalServerError)
		return
	}
	inner.ServeHTTP(w, r)
}
