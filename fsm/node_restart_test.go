package fsm

import (
	"testing"

	"github.com/ushercluster/usher/fsm/peer"
)

// restarts plans restarts of two nodes, and completes one of them.
func (r *recorder) restarts(t *testing.T) {
	nodes := r.f.View().Nodes()
	a, b := nodes[0], nodes[1]
	r.ok(&SetNodeState{ID: a.ID, State: peer.StateStandby, Reason: "spare"})
	r.ok(&DrainForRestart{ID: a.ID, Reason: "restart"}, &DrainForRestart{ID: a.ID, Reason: "restart", Exit: true})
	end := &EndRestart{ID: a.ID, Restart: r.f.View().Restart(a.ID).Created}
	r.no(end, &DrainForRestart{ID: b.ID, Exit: true}, &DrainForRestart{ID: "unknown"})
	r.ok(&ReportNode{ID: a.ID, Addr: a.Addr, FeatureLevel: a.FeatureLevel, Boot: a.Boot + 1, Engines: a.Engines}, end)
	r.no(end)
	if got := r.f.View().Node(a.ID); got.State != peer.StateStandby || got.StateReason != "spare" {
		t.Errorf("after its restart, the node is %s (%s), want standby (spare)", got.State, got.StateReason)
	}
	r.ok(&DrainForRestart{ID: b.ID, Exit: true}, &SetNodeState{ID: b.ID, State: peer.StateStandby})
	if r.f.View().Restart(b.ID) != nil {
		t.Error("a restart is still planned after the node's state was set, want it canceled")
	}
}

// restartOfAgent plans a restart that keeps the apps, and replaces it with one that does not.
func (r *recorder) restartOfAgent() {
	id := r.f.View().Nodes()[0].ID
	r.no(&RestartAgent{ID: "unknown"})
	r.ok(&RestartAgent{ID: id, Reason: "upgrade"})
	kept := r.f.View().KeepsApps(id)
	if r.ok(&DrainForRestart{ID: id, Exit: true}); !kept || r.f.View().KeepsApps(id) {
		r.t.Error("want the apps to be kept only while the latest plan says so")
	}
	r.ok(&RestartAgent{ID: id})
}
