package fsm

import (
	"testing"

	"github.com/ushercluster/usher/fsm/peer"
)

// TestEngineWishes checks that an engine's row exists only while it differs from the defaults, and is deleted with its node.
func TestEngineWishes(t *testing.T) {
	r := newReplica(t).init()
	r.must(&AdmitNode{TokenID: "join", Node: node(2)})
	id := peer.MakeEngineID(nodeID(2), "builtin")
	if w := r.f.View().EngineWish(id); w.State != peer.StateActive || w.Weight != 100 || w.Modified != 0 {
		t.Errorf("at first %+v", w)
	}
	r.must(&SetEngine{ID: id, State: peer.StateDraining, Reason: "upgrade"})
	r.must(&SetEngine{ID: id, Weight: 7})
	if w := r.f.View().EngineWish(id); w.State != peer.StateDraining || w.Weight != 7 || w.Reason != "upgrade" {
		t.Errorf("drained %+v", w)
	}
	r.must(&RemoveNode{ID: nodeID(2)})
	if n := len(r.f.View().EngineWishes()); n != 0 {
		t.Errorf("%d rows outlive their node", n)
	}
}
