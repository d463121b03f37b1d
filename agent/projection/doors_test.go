package projection

import (
	"testing"

	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestUsersAreKeptFromADoorOnlyIfAnOperatorDrainedItAndAnotherWorks(t *testing.T) {
	const remote, loopback = "10.0.0.1:80", "127.0.0.1:80"
	node := func(state peer.State, reason, door string) fsm.Node {
		return fsm.Node{State: state, StateReason: reason, Door: door}
	}
	active, drained := node(peer.StateActive, "", remote), node(peer.StateDraining, "upgrade", remote)
	alive := peers.NodeInfo{Status: peer.StatusAlive}
	for _, tt := range []struct {
		name        string
		self, other fsm.Node
		info        peers.NodeInfo
		want        bool
	}{
		{"an operator drains", drained, active, alive, true},
		{"replaced during the drain", node(peer.StateStandby, fsm.ReasonDrained, remote), active, alive, true},
		{"drained for the license", node(peer.StateDraining, fsm.ReasonLicense, remote), active, alive, false},
		{"drained for a returning node", node(peer.StateDraining, fsm.ReasonReplaced, remote), active, alive, false},
		{"the other is on standby", drained, node(peer.StateStandby, "", remote), alive, true},
		{"the other is drained too", drained, drained, alive, false},
		{"the other fails its health check", drained, active, peers.NodeInfo{Status: peer.StatusAlive, DoorDown: true}, false},
		{"the other is suspect", drained, active, peers.NodeInfo{Status: peer.StatusSuspect}, false},
		{"the other is on loopback", drained, node(peer.StateActive, "", loopback), alive, false},
		{"both are on loopback", node(peer.StateDraining, "", loopback), node(peer.StateActive, "", loopback), alive, true},
	} {
		tt.self.ID, tt.other.ID = "self", "other"
		infos := map[peer.ID]peers.NodeInfo{"self": alive, "other": tt.info}
		if got, _ := compareDoors([]*fsm.Node{&tt.self, &tt.other}, infos, &tt.self); got != tt.want {
			t.Errorf("%s: avoided is %v, want %v", tt.name, got, tt.want)
		}
	}
}
