package fsm

import (
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/fsm/unicode15"
)

// FormerNode keeps the configuration of a node that a recovery or a restore has removed, for the next node that joins with its name.
type FormerNode struct {
	Meta
	Name      string // in lowercase
	Node      Node
	Inherited bool   // a node has taken the configuration
	Cluster   string // after a restore, the UUID of the old cluster, which may still run at Node.Addr
	At        Stamp
}

// FormerNodes returns the nodes that recoveries and restores have removed, sorted by name.
func (v View) FormerNodes() []*FormerNode { return all[*FormerNode](v.txn, tableFormerNodes) }

// keepFormer records nodes that are being removed. cluster is the UUID of their cluster, if the state moves to another one.
func (t *tx) keepFormer(nodes []Node, cluster string) {
	if levelIn(t.txn) < levelRestarts {
		return
	}
	for _, n := range nodes {
		t.put(tableFormerNodes, &FormerNode{Meta: t.fresh(), Name: unicode15.ToLower(n.Name), Node: n, Cluster: cluster, At: t.now})
	}
}

// atRest returns a node's row with the state that it has once its planned restart or its drain to standby is over.
func (t *tx) atRest(n *Node) Node {
	row := *n
	if r := get[*Restart](t.txn, tableRestarts, string(n.ID)); r != nil {
		row.State, row.StateReason = r.Then, r.Reason
	} else if d := get[*Drain](t.txn, tableDrains, string(n.ID)); d != nil {
		row.State = d.Then
	}
	return row
}

// inheritFormer gives a new node the configuration of the former node with its name, if there is one.
func (t *tx) inheritFormer(n *Node) {
	old := get[*FormerNode](t.txn, tableFormerNodes, unicode15.ToLower(n.Name))
	if old == nil || old.Inherited {
		return
	}
	n.Weight, n.Priority, n.Tags, n.PublicName = old.Node.Weight, old.Node.Priority, old.Node.Tags, old.Node.PublicName
	t.inheritStandby(n, old.Node)
	row := *old
	row.Modified, row.Inherited = t.rev, true
	t.put(tableFormerNodes, &row)
}

// inheritStandby puts n on standby if its predecessor was. A drain is not inherited, because it concerned the old machine.
func (t *tx) inheritStandby(n *Node, from Node) {
	if from.State != peer.StateStandby || levelIn(t.txn) < levelRestarts {
		return
	}
	n.State, n.StateReason = peer.StateStandby, from.StateReason
	if from.StateReason == ReasonDrained {
		n.StateReason = ReasonReplaced
	}
}
