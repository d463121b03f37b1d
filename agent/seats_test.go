package agent

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// TestLostSince covers a new node that is in the state before gossip knows it. It must not count as lost since this agent started,
// or its seats would be reclaimed immediately.
func TestLostSince(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		withAgent(t, func(a *Agent) {
			started := a.running.Load().backend.started
			const other = peer.ID("aaaaaaaaaaaaaaaz")
			time.Sleep(5 * time.Minute)
			for _, c := range []fsm.Command{
				&fsm.CreateJoinToken{ID: "more", Hash: make([]byte, 32), Uses: 1, Expires: fsm.StampOf(a.node.Now().Add(time.Hour))},
				&fsm.AdmitNode{TokenID: "more", Node: fsm.Node{ID: other, Name: "n2", Class: peer.ClassEdge, Weight: 100, FeatureLevel: fsm.FeatureLevel, Addr: "10.0.0.2:14747", KeyHash: make([]byte, 32)}},
			} {
				if _, err := a.node.Propose(t.Context(), c); err != nil {
					t.Fatal(err)
				}
			}
			if since, gone := lostSince(a.View(), a.nodes.Peer(other), started); gone && a.node.Now().Sub(since) > time.Minute {
				t.Errorf("a node that joined now is gone for %v", a.node.Now().Sub(since))
			}
			if since, gone := lostSince(a.View(), a.nodes.Peer("aaaaaaaaaaaaaaay"), started); !gone || a.node.Now().Sub(since) < 5*time.Minute {
				t.Errorf("a node that nobody knows: %v, %t", since, gone)
			}
		})
	})
}
