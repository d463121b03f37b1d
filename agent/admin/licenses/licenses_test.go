package licenses

import (
	"testing"

	"github.com/ushercluster/usher/agent/admin/internal/statetest"
	"github.com/ushercluster/usher/agent/admin/overview"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestUnreachableNodesGoOnStandbyFirstIfTheLicenseIsExceeded(t *testing.T) {
	tr := statetest.New()
	tr.Seed(t)
	s := overview.State{
		View:  tr.FSM.View(),
		Peers: overview.PeersByID{statetest.N1: {Status: peer.StatusFailed}, statetest.N3: {Status: peer.StatusSuspect}},
	}
	const want = "the license allows 1 active node, but there are 3: alpha, then gamma go on standby"
	if got := nodesOverLimitText(s, 1); got != want {
		t.Errorf("nodesOverLimitText(1) = %q, want %q", got, want)
	}
	if got := nodesOverLimitText(s, 3); got != "" {
		t.Errorf("nodesOverLimitText(3) = %q, want none", got)
	}
}
