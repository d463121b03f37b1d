package licenses

import (
	"testing"

	"github.com/ushercluster/usher/agent/admin/internal/statetest"
	"github.com/ushercluster/usher/agent/admin/overview"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestLostNodesGoOnStandbyFirst(t *testing.T) {
	tr := statetest.New()
	tr.Seed(t)
	s := overview.State{View: tr.FSM.View(), Peers: overview.PeersByID{statetest.N1: {Status: peer.StatusFailed}, statetest.N3: {Status: peer.StatusSuspect}}}
	if got, want := nodesOverLimitText(s, 1), "the license allows 1 active node, but there are 3: alpha, then gamma go on standby"; got != want {
		t.Errorf("%q, want %q", got, want)
	}
	if got := nodesOverLimitText(s, 3); got != "" {
		t.Error(got)
	}
}
