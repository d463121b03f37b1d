package fsm

import (
	"bytes"
	"testing"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// TestDrainEnds checks that a node enters the requested state when it reports the end of its drain, unless a newer drain has
// replaced it.
func TestDrainEnds(t *testing.T) {
	r := newReplica(t).init()
	r.joinToken("many", func(c *CreateJoinToken) { c.Uses = 9 })
	r.must(&AdmitNode{TokenID: "many", Node: node(2)})
	id := nodeID(2)
	drain := &DrainNode{ID: id, Until: StampOf(r.now.Add(time.Hour)), Reason: "new disk", Then: peer.StateStandby}
	begun := r.must(drain).Revision
	n, d := r.f.View().Node(id), r.f.View().Drain(id)
	if n.State != peer.StateDraining || n.StateUntil == 0 || n.StateReason != "new disk" || d == nil || d.Created != begun || d.Then != peer.StateStandby {
		t.Fatalf("node %+v, drain %+v", n, d)
	}
	r.refused(CodeConflict, &EndDrain{ID: id, Drain: begun - 1})
	r.refused(CodeNotFound, &EndDrain{ID: nodeID(9), Drain: begun})
	again := r.must(drain).Revision
	r.refused(CodeConflict, &EndDrain{ID: id, Drain: begun}) // refers to the first drain
	r.must(&EndDrain{ID: id, Drain: again})
	n = r.f.View().Node(id)
	if n.State != peer.StateStandby || n.StateUntil != 0 || n.StateReason != "new disk" || r.f.View().Drain(id) != nil {
		t.Errorf("after it: %+v", n)
	}
	r.refused(CodeConflict, &EndDrain{ID: id, Drain: again})
}

// TestDrainIsTakenBack checks that setting a node's state, or removing the node, deletes its Drain row.
func TestDrainIsTakenBack(t *testing.T) {
	for name, c := range map[string]Command{
		"activate":        &SetNodeState{ID: nodeID(2), State: peer.StateActive},
		"drain for good":  &SetNodeState{ID: nodeID(2), State: peer.StateDraining},
		"remove the node": &RemoveNode{ID: nodeID(2)},
	} {
		t.Run(name, func(t *testing.T) {
			r := newReplica(t).init()
			r.joinToken("many", func(c *CreateJoinToken) { c.Uses = 9 })
			r.must(&AdmitNode{TokenID: "many", Node: node(2)})
			begun := r.must(&DrainNode{ID: nodeID(2), Then: peer.StateStandby}).Revision
			r.must(c)
			if d := r.f.View().Drain(nodeID(2)); d != nil {
				t.Errorf("left: %+v", d)
			}
			if res := r.do(&EndDrain{ID: nodeID(2), Drain: begun}); res.Code != CodeConflict && res.Code != CodeRemoved {
				t.Errorf("the node's word is taken: %+v", res)
			}
		})
	}
}

// TestDrainRefused checks that a rejected drain changes nothing.
func TestDrainRefused(t *testing.T) {
	r := newReplica(t).init()
	for _, then := range []peer.State{"", peer.StateActive, peer.StateDraining, "gone"} {
		r.refused(CodeInvalid, &DrainNode{ID: nodeID(1), Then: then})
	}
	r.refused(CodeNotFound, &DrainNode{ID: nodeID(7), Then: peer.StateStandby})
	r.refused(CodeConflict, &DrainNode{ID: nodeID(1), If: 999, Then: peer.StateStandby})
	r.refused(CodeInvalid, &DrainNode{ID: nodeID(1), Then: peer.StateStandby, Reason: string(bytes.Repeat([]byte("x"), 5*MaxNameBytes))})
	if v := r.f.View(); v.Drain(nodeID(1)) != nil || v.Node(nodeID(1)).State != peer.StateActive {
		t.Error("something is left")
	}
}

// TestDrainsAreGated checks that the drain commands require feature level 2, so that older versions never have to store Drain rows.
func TestDrainsAreGated(t *testing.T) {
	for _, c := range []Command{&DrainNode{}, &EndDrain{}} {
		if got := c.kind().Level(); got != 2 {
			t.Errorf("%s: level %d", c.kind(), got)
		}
	}
	r := newReplica(t).init()
	r.must(&SetNodeState{ID: nodeID(1), State: peer.StateDraining})
	if n := r.f.View().Rows()[tableDrains]; n != 0 {
		t.Errorf("a plain drain has %d rows", n)
	}
}
