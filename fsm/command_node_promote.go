package fsm

import "github.com/ushercluster/usher/fsm/peer"

// Values of Node.StateReason for nodes that the cluster deactivated automatically. With the first two, a node is reactivated when
// the license allows it or to replace another node; see Node.Waits. These texts are stored and compared, so they must not change.
const (
	ReasonLicense  = "the license allows no more active nodes"
	ReasonReplaced = "another node took its place"
	// ReasonDrained marks a node that an operator drained. It is never reactivated automatically.
	ReasonDrained = "it was drained, and another node took its place"
)

// PromoteNode activates a node that is on standby or that the cluster is draining automatically. The node either uses spare
// capacity in the license, or replaces a lost or drained node, which goes on standby.
type PromoteNode struct {
	ID      peer.ID
	Instead peer.ID // the node to replace; empty for none
	Drain   bool    // Instead is still active: drain it first, then put it on standby
}

func (*PromoteNode) kind() Kind { return KindPromoteNode }
func (c *PromoteNode) auditSummary() (string, string) {
	return string(c.ID), "instead of " + string(c.Instead)
}

func (c *PromoteNode) apply(t *tx) *Error {
	node := get[*Node](t.txn, tableNodes, string(c.ID))
	if node == nil {
		return t.noNode(string(c.ID))
	}
	if node.State != peer.StateStandby && !node.Waits() {
		return refuse(CodeConflict, "node %s is %s", node.Name, node.State)
	}
	var place *Node
	if c.Instead != "" {
		if place = get[*Node](t.txn, tableNodes, string(c.Instead)); place == nil {
			return t.noNode(string(c.Instead))
		}
		if place.State == peer.StateStandby || c.Drain && place.State != peer.StateActive {
			return refuse(CodeConflict, "node %s is %s already", place.Name, place.State)
		}
	}
	if err := t.checkNodeLimit(node, place); err != nil {
		return err
	}
	if place != nil {
		t.replace(place, c.Drain)
	}
	t.setState(node, peer.StateActive, "")
	return nil
}

// replace deactivates a node that another node replaces.
func (t *tx) replace(n *Node, drain bool) {
	switch {
	case drain:
		t.setState(n, peer.StateDraining, ReasonReplaced)
		t.put(tableDrains, &Drain{Meta: t.fresh(), ID: n.ID, Then: peer.StateStandby})
	case n.State == peer.StateDraining && !n.Waits():
		t.setState(n, peer.StateStandby, ReasonDrained)
	default:
		t.setState(n, peer.StateStandby, ReasonReplaced)
	}
}

func (t *tx) setState(old *Node, to peer.State, reason string) {
	row := *old
	row.Modified, row.State, row.StateUntil, row.StateReason = t.rev, to, 0, reason
	t.put(tableNodes, &row)
	t.endDrain(row.ID)
}

// checkNodeLimit returns an error if activating n would exceed the license's node limit. leaves is a node that is deactivated at the same
// time, or nil.
func (t *tx) checkNodeLimit(n, leaves *Node) *Error {
	l := licenseOf(t.txn)
	if l == nil || len(n.Engines) == 0 { // a node without engines does not count
		return nil
	}
	limit, active := l.Nodes(t.now), 0
	for other := range each[*Node](t.txn, tableNodes) {
		if other.Serves() && other.ID != n.ID && (leaves == nil || other.ID != leaves.ID) {
			active++
		}
	}
	if active >= limit {
		return refuse(CodeLimit, "node %s cannot be active: the license allows %d, and %d are: put one of them on standby first", n.Name, limit, active)
	}
	return nil
}

// Serves reports whether the node counts toward the license's node limit: it is active and has engines.
func (n *Node) Serves() bool { return n.State == peer.StateActive && len(n.Engines) > 0 }

// ServingNodes returns the number of nodes that count toward the license's node limit.
func (v View) ServingNodes() int {
	serving := 0
	for _, n := range v.Nodes() {
		if n.Serves() {
			serving++
		}
	}
	return serving
}

// Waits reports whether the cluster deactivated the node automatically and will reactivate it when possible.
func (n *Node) Waits() bool {
	return n.State != peer.StateActive && (n.StateReason == ReasonLicense || n.StateReason == ReasonReplaced)
}

// NodeLimit returns how many nodes may be active, or 0 if there is no license.
func (v View) NodeLimit(now Stamp) int {
	if l := v.License(); l != nil {
		return l.Nodes(max(now, v.now))
	}
	return 0
}
