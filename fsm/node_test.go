package fsm

import (
	"bytes"
	"testing"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

func (r *replica) joinToken(id string, change ...func(*CreateJoinToken)) {
	r.t.Helper()
	c := &CreateJoinToken{ID: id, Hash: make([]byte, 32), Uses: 1, Expires: StampOf(r.now.Add(time.Hour))}
	for _, f := range change {
		f(c)
	}
	r.must(c)
}

func TestJoinTokenAdmitsOnlyItsNumberOfNodes(t *testing.T) {
	r := newReplica(t).init()
	r.joinToken("once")
	r.must(&AdmitNode{TokenID: "once", Node: node(2)})
	r.refused(CodeExhausted, &AdmitNode{TokenID: "once", Node: node(3)})
	r.must(&AdmitNode{TokenID: "once", Node: node(2)}) // a retry after a lost response
	if tok := r.f.View().JoinToken("once"); len(tok.UsedBy) != 1 {
		t.Errorf("%d uses are counted, want 1", len(tok.UsedBy))
	}
	r.joinToken("twice", func(c *CreateJoinToken) { c.Uses = 2 })
	r.must(&AdmitNode{TokenID: "twice", Node: node(3)})
	r.must(&AdmitNode{TokenID: "twice", Node: node(4)})
	r.refused(CodeExhausted, &AdmitNode{TokenID: "twice", Node: node(5)})
	r = &replica{t: t, f: restored(t, r.f), now: r.now, next: r.next} // after a restart
	r.refused(CodeExhausted, &AdmitNode{TokenID: "once", Node: node(5)})
}

func TestUnknownRevokedOrExpiredJoinTokenIsRejected(t *testing.T) {
	r := newReplica(t).init()
	r.refused(CodeNotFound, &AdmitNode{TokenID: "unknown", Node: node(2)})
	r.joinToken("revoked", func(c *CreateJoinToken) { c.Uses = 2 })
	r.must(&AdmitNode{TokenID: "revoked", Node: node(2)})
	r.must(&RevokeJoinToken{ID: "revoked"})
	r.refused(CodeRevoked, &AdmitNode{TokenID: "revoked", Node: node(3)})
	r.refused(CodeRevoked, &AdmitNode{TokenID: "revoked", Node: node(2)})
	r.joinToken("expires")
	r.now = r.now.Add(time.Hour)
	r.refused(CodeExpired, &AdmitNode{TokenID: "expires", Node: node(3)})
}

func TestAdmitNodeRejectsDuplicatesUnlessItReplaces(t *testing.T) {
	r := newReplica(t).init()
	r.joinToken("many", func(c *CreateJoinToken) { c.Uses = 9 })
	as := func(i int, change func(*Node)) *AdmitNode {
		n := node(i)
		change(&n)
		return &AdmitNode{TokenID: "many", Node: n}
	}
	r.refused(CodeExists, as(2, func(n *Node) { n.Name = "n1" }))
	r.refused(CodeExists, as(2, func(n *Node) { n.ID = nodeID(1) }))
	r.refused(CodeInvalid, as(2, func(n *Node) { n.Class = "king" }))
	r.must(as(2, func(*Node) {}))
	r.must(&RemoveNode{ID: nodeID(2)})
	r.refused(CodeRemoved, as(2, func(*Node) {}))
	r.joinToken("replace", func(c *CreateJoinToken) { c.Replace = "n1" })
	r.must(&AdmitNode{TokenID: "many", Node: node(3)})
	heir := as(4, func(n *Node) { n.Name = "n1" })
	heir.TokenID = "replace"
	r.must(heir)
	v := r.f.View()
	if v.Node(nodeID(1)) != nil || !v.Removed(nodeID(1)) || v.Node(nodeID(4)) == nil {
		t.Error("AdmitNode with a replacing token kept the old node or lacks the new one, want it replaced")
	}
}

func TestFeatureLevelRisesOnlyWhenAllNodesSupportIt(t *testing.T) {
	r := newReplica(t).init()
	r.joinToken("many", func(c *CreateJoinToken) { c.Uses = 9 })
	const next = FeatureLevel + 1
	r.must(&ReportNode{ID: nodeID(1), Addr: "10.0.0.1:1", FeatureLevel: next, Boot: 1, Nonce: []byte{1}})
	last := node(2)
	last.FeatureLevel = FeatureLevel // This node does not support the next level yet.
	r.must(&AdmitNode{TokenID: "many", Node: last})
	edge := node(3)
	edge.Class = peer.ClassEdge
	r.must(&AdmitNode{TokenID: "many", Node: edge})
	r.refused(CodeFeature, &RaiseFeatureLevel{To: next})
	r.must(&ReportNode{ID: nodeID(2), Addr: "10.0.0.2:1", FeatureLevel: next, Boot: 1, Nonce: []byte{1}})
	r.must(&RaiseFeatureLevel{To: next})
	if got := r.f.View().Cluster().FeatureLevel; got != next {
		t.Errorf("FeatureLevel = %d, want %d", got, next)
	}
}

func TestNodeReportFromAnEarlierAgentStartIsRejected(t *testing.T) {
	r := newReplica(t).init()
	report := func(boot uint64, nonce string) *ReportNode {
		return &ReportNode{ID: nodeID(1), Addr: "10.0.0.1:1", FeatureLevel: 1, Boot: boot, Nonce: []byte(nonce)}
	}
	r.must(report(5, "a"))
	r.must(report(5, "a"))
	r.refused(CodeConflict, report(4, "a"))
	r.refused(CodeConflict, report(5, "b"))
	r.must(report(6, "b"))
}

func TestMachineCannotReuseItsTokenUnderAnotherID(t *testing.T) {
	r := newReplica(t).init()
	r.joinToken("once")
	r.must(&AdmitNode{TokenID: "once", Node: node(2)})
	again := node(3)
	again.KeyHash = node(2).KeyHash
	r.refused(CodeExhausted, &AdmitNode{TokenID: "once", Node: again}) // a second ID for one machine
	r.must(&RemoveNode{ID: nodeID(2)})
	r.refused(CodeExhausted, &AdmitNode{TokenID: "once", Node: again})
	r.now = r.now.Add(24 * time.Hour)
	r.refused(CodeExpired, &AdmitNode{TokenID: "once", Node: again})

	r.joinToken("twice", func(c *CreateJoinToken) { c.Uses = 2 })
	r.must(&AdmitNode{TokenID: "twice", Node: again})
	again.ID, again.Name = nodeID(4), "n4"
	r.must(&AdmitNode{TokenID: "twice", Node: again})
	again.ID, again.Name = nodeID(5), "n5"
	r.refused(CodeExhausted, &AdmitNode{TokenID: "twice", Node: again})
}

// TestEndedDrainSetsTheRequestedState checks that a node enters the requested state when it reports the end of its drain, unless a newer
// drain has replaced it.
func TestEndedDrainSetsTheRequestedState(t *testing.T) {
	r := newReplica(t).init()
	r.joinToken("many", func(c *CreateJoinToken) { c.Uses = 9 })
	r.must(&AdmitNode{TokenID: "many", Node: node(2)})
	id := nodeID(2)
	drain := &DrainNode{ID: id, Until: StampOf(r.now.Add(time.Hour)), Reason: "new disk", Then: peer.StateStandby}
	begun := r.must(drain).Revision
	n, d := r.f.View().Node(id), r.f.View().Drain(id)
	if n.State != peer.StateDraining || n.StateUntil == 0 || n.StateReason != "new disk" ||
		d == nil || d.Created != begun || d.Then != peer.StateStandby {
		t.Fatalf("after DrainNode: node %+v, drain %+v; want it draining with a deadline and a reason, then standby", n, d)
	}
	r.refused(CodeConflict, &EndDrain{ID: id, Drain: begun - 1})
	r.refused(CodeNotFound, &EndDrain{ID: nodeID(9), Drain: begun})
	again := r.must(drain).Revision
	r.refused(CodeConflict, &EndDrain{ID: id, Drain: begun}) // This command is rejected, because it refers to the first drain.
	r.must(&EndDrain{ID: id, Drain: again})
	n = r.f.View().Node(id)
	if n.State != peer.StateStandby || n.StateUntil != 0 || n.StateReason != "new disk" || r.f.View().Drain(id) != nil {
		t.Errorf("node after EndDrain = %+v, want standby with its reason, and no drain", n)
	}
	r.refused(CodeConflict, &EndDrain{ID: id, Drain: again})
}

func TestStateChangeOrRemovalCancelsADrain(t *testing.T) {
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
				t.Errorf("Drain() = %+v, want none", d)
			}
			if res := r.do(&EndDrain{ID: nodeID(2), Drain: begun}); res.Code != CodeConflict && res.Code != CodeRemoved {
				t.Errorf("EndDrain of a canceled drain = %+v, want a rejection", res)
			}
		})
	}
}

func TestRejectedDrainChangesNothing(t *testing.T) {
	r := newReplica(t).init()
	for _, then := range []peer.State{"", peer.StateActive, peer.StateDraining, "gone"} {
		r.refused(CodeInvalid, &DrainNode{ID: nodeID(1), Then: then})
	}
	r.refused(CodeNotFound, &DrainNode{ID: nodeID(7), Then: peer.StateStandby})
	r.refused(CodeConflict, &DrainNode{ID: nodeID(1), If: 999, Then: peer.StateStandby})
	r.refused(CodeInvalid, &DrainNode{ID: nodeID(1), Then: peer.StateStandby, Reason: string(bytes.Repeat([]byte("x"), 5*MaxNameBytes))})
	if v := r.f.View(); v.Drain(nodeID(1)) != nil || v.Node(nodeID(1)).State != peer.StateActive {
		t.Error("rejected drains changed the node, want it active and without a drain")
	}
}

// Nodes at feature level 1 do not know Drain rows. So the commands that use those rows require level 2, and SetNodeState stores none.
func TestDrainCommandsRequireLevel2(t *testing.T) {
	for _, c := range []Command{&DrainNode{}, &EndDrain{}} {
		if got := c.kind().Level(); got != 2 {
			t.Errorf("%s needs level %d, want 2", c.kind(), got)
		}
	}
	r := newReplica(t).init()
	r.must(&SetNodeState{ID: nodeID(1), State: peer.StateDraining})
	if n := r.f.View().Rows()[tableDrains]; n != 0 {
		t.Errorf("SetNodeState(draining) stored %d drain rows, want 0", n)
	}
}

func TestEngineStateIsStoredAndRemovedWithItsNode(t *testing.T) {
	r := newReplica(t).init()
	r.must(&AdmitNode{TokenID: "join", Node: node(2)})
	id := peer.MakeEngineID(nodeID(2), "builtin")
	if w := r.f.View().EngineWish(id); w.State != peer.StateActive || w.Weight != 100 || w.Modified != 0 {
		t.Errorf("initial EngineWish() = %+v, want active with weight 100 and no row", w)
	}
	r.must(&SetEngine{ID: id, State: peer.StateDraining, Reason: "upgrade"})
	r.must(&SetEngine{ID: id, Weight: 7})
	if w := r.f.View().EngineWish(id); w.State != peer.StateDraining || w.Weight != 7 || w.Reason != "upgrade" {
		t.Errorf("EngineWish() = %+v, want draining with its reason and weight 7", w)
	}
	r.must(&RemoveNode{ID: nodeID(2)})
	if n := len(r.f.View().EngineWishes()); n != 0 {
		t.Errorf("%d engine rows remain after RemoveNode, want 0", n)
	}
}
