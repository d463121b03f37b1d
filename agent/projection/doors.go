package projection

import (
	"net/netip"

	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// The ranks of doors, best first. DNS and edges send users to the doors with the lowest rank.
const (
	rankActive   = iota
	rankInactive // the node is on standby, or the cluster itself has drained it
	rankDrained  // an operator has drained the node, and may stop it soon
	rankCutOff   // the node seems down, but the observing node has lost half of the cluster and may be the one that is cut off
	rankDown     // the door's status page returns 503
	rankLost
)

func doorRank(n *fsm.Node, info peers.NodeInfo, cutOff bool) int {
	switch {
	case info.Status != peer.StatusAlive && info.Status != peer.StatusLeft && cutOff:
		return rankCutOff
	case info.Status != peer.StatusAlive:
		return rankLost
	case info.DoorDown:
		return rankDown
	case n.DrainedByOperator():
		return rankDrained
	case n.State != peer.StateActive:
		return rankInactive
	}
	return rankActive
}

// compareDoors returns the values of Directory.Avoided and Directory.BestAtEdges for the node self.
func compareDoors(nodes []*fsm.Node, infos map[peer.ID]peers.NodeInfo, self *fsm.Node) (avoided, bestAtEdges bool) {
	if self == nil {
		return false, false
	}
	own, bestAtEdges := doorRank(self, infos[self.ID], false), true
	for _, n := range nodes {
		rank := doorRank(n, infos[n.ID], false)
		if rank < own && infos[n.ID].AtEdge {
			bestAtEdges = false
		}
		// A drained door is avoided only if a better one can replace it. A door on loopback cannot replace one that a load balancer
		// reaches over the network.
		if rank < rankDrained && self.DrainedByOperator() && (!onLoopback(n) || onLoopback(self)) {
			avoided = true
		}
	}
	return avoided, bestAtEdges
}

func onLoopback(n *fsm.Node) bool {
	at, _ := netip.ParseAddrPort(n.Door)
	return at.Addr().IsLoopback()
}
