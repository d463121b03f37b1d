package fsm

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/ushercluster/usher/fsm/peer"
)

// Drain records the state that a draining node enters when its last session ends. It requires feature level 2.
type Drain struct {
	Meta
	ID   peer.ID
	Then peer.State
}

// If a node should change to another state after draining, a Drain row records this. The row stays until the node reports that its
// last session has ended, or until an operator sets the node's state. It is separate from the Node row, so that a state without
// such drains has the same encoding in every version.

// DrainNode drains a node and sets the state that it enters when no sessions are left.
type DrainNode struct {
	ID     peer.ID
	If     Match
	Until  Stamp // deadline at which the remaining sessions are moved; zero for none
	Reason string
	Then   peer.State // must be standby
}

func (*DrainNode) kind() Kind { return KindDrainNode }
func (c *DrainNode) auditSummary() (string, string) {
	return string(c.ID), fmt.Sprintf("%s, then %s", peer.StateDraining, clip(string(c.Then), 32))
}

func (c *DrainNode) apply(t *tx) *Error {
	if c.Then != peer.StateStandby {
		return refuse(CodeInvalid, "the state after a drain must be standby, not %q", clip(string(c.Then), 32))
	}
	set := SetNodeState{ID: c.ID, If: c.If, State: peer.StateDraining, Until: c.Until, Reason: c.Reason}
	if err := set.apply(t); err != nil {
		return err
	}
	t.put(tableDrains, &Drain{Meta: t.fresh(), ID: c.ID, Then: c.Then})
	return nil
}

// EndDrain is sent by a draining node when its last session has ended. Drain is the revision that started the drain, so that the
// command cannot end a later one.
type EndDrain struct {
	ID    peer.ID
	Drain uint64
}

func (*EndDrain) kind() Kind                       { return KindEndDrain }
func (c *EndDrain) auditSummary() (string, string) { return string(c.ID), "no session is left" }

// Sender implements NodeCommand.
func (c *EndDrain) Sender() string { return string(c.ID) }

func (c *EndDrain) apply(t *tx) *Error {
	old := get[*Node](t.txn, tableNodes, string(c.ID))
	if old == nil {
		return t.noNode(string(c.ID))
	}
	d := get[*Drain](t.txn, tableDrains, string(c.ID))
	if d == nil || d.Created != c.Drain {
		return refuse(CodeConflict, "node %s: the drain of revision %d is no longer in effect", old.Name, c.Drain)
	}
	row := *old
	row.Modified, row.State, row.StateUntil = t.rev, d.Then, 0
	t.put(tableNodes, &row)
	t.del(tableDrains, d)
	return nil
}

// endDrain deletes the node's Drain or Restart row, if any.
func (t *tx) endDrain(id peer.ID) {
	if r := get[*Restart](t.txn, tableRestarts, string(id)); r != nil {
		t.del(tableRestarts, r)
	}
	if d := get[*Drain](t.txn, tableDrains, string(id)); d != nil {
		t.del(tableDrains, d)
	}
}

// Drain returns the state change that follows a node's drain, or nil if none is scheduled.
func (v View) Drain(id peer.ID) *Drain { return get[*Drain](v.txn, tableDrains, string(id)) }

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
	case n.State == peer.StateDraining && !n.Waits() && get[*Restart](t.txn, tableRestarts, string(n.ID)) == nil:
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
	if l == nil || len(n.Engines) == 0 { // There is no limit without a license, and a node without engines does not count toward it.
		return nil
	}
	limit, active := l.Nodes(t.now), len(sharedServers(applicationsIn(t.txn)))
	for other := range each[*Node](t.txn, tableNodes) {
		if other.Serves() && other.ID != n.ID && (leaves == nil || other.ID != leaves.ID) {
			active++
		}
	}
	if active >= limit {
		return refuse(CodeLimit, "node %s cannot be active: the license allows %d, and %d are already active; put one of them on standby first",
			n.Name, limit, active)
	}
	return nil
}

// Serves reports whether the node counts toward the license's node limit: it is active and has engines.
func (n *Node) Serves() bool { return n.State == peer.StateActive && len(n.Engines) > 0 }

// ServingNodes returns the number of nodes and shared servers that count toward the license's node limit.
func (v View) ServingNodes() int {
	serving := v.SharedServers()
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

// DrainedByOperator reports whether an operator is draining the node, or was doing so when another node replaced it.
func (n *Node) DrainedByOperator() bool {
	return n.State == peer.StateDraining && !n.Waits() || n.State == peer.StateStandby && n.StateReason == ReasonDrained
}

// NodeLimit returns how many nodes may be active, or 0 if there is no license.
func (v View) NodeLimit(now Stamp) int {
	if l := v.License(); l != nil {
		return l.Nodes(max(now, v.now))
	}
	return 0
}

// Operators' overrides for an engine have their own row, which exists only while they differ from the defaults. They are not part
// of Node, whose encoding must be the same in every version.

const maxWeight = 1000

// EngineWish holds the state and weight that operators have set for one engine.
type EngineWish struct {
	Meta
	ID     peer.EngineID
	State  peer.State // active or draining; the node's state takes precedence
	Weight int        // share relative to the node's other engines, 1 to 1000; the default is 100
	Reason string     // why the state was set
	By     string     // the actor that wrote the row
	At     Stamp
}

// EngineWish returns the state and weight set for an engine. The default is active with the default weight.
func (v View) EngineWish(id peer.EngineID) EngineWish {
	shared := get[*EngineWish](v.txn, tableEngines, string(sharedWishID(id.Name())))
	return engineWish(cmp.Or(shared, get[*EngineWish](v.txn, tableEngines, string(id))), id)
}

// EngineWishes lists the engines with a non-default state or weight, sorted by ID.
type EngineWishes []*EngineWish

// EngineWishes returns all stored rows, for callers that look up many engines.
func (v View) EngineWishes() EngineWishes { return all[*EngineWish](v.txn, tableEngines) }

// Of returns the same result as View.EngineWish.
func (all EngineWishes) Of(id peer.EngineID) EngineWish {
	if len(all) == 0 {
		return engineWish(nil, id)
	}
	for _, key := range []peer.EngineID{sharedWishID(id.Name()), id} {
		if at, found := slices.BinarySearchFunc(all, key, func(w *EngineWish, id peer.EngineID) int { return cmp.Compare(w.ID, id) }); found {
			return *all[at]
		}
	}
	return engineWish(nil, id)
}

func engineWish(row *EngineWish, id peer.EngineID) EngineWish {
	if row == nil {
		return EngineWish{ID: id, State: peer.StateActive, Weight: peer.DefaultWeight}
	}
	return *row
}

// SetEngine drains or activates one engine, or sets its weight. A zero State or Weight leaves that value unchanged.
type SetEngine struct {
	ID     peer.EngineID
	If     Match
	State  peer.State
	Reason string
	Weight int
}

func (*SetEngine) kind() Kind { return KindSetEngine }
func (c *SetEngine) auditSummary() (string, string) {
	if c.State == "" {
		return string(c.ID), fmt.Sprintf("weight %d", c.Weight)
	}
	return string(c.ID), clip(string(c.State), 32)
}

func (c *SetEngine) apply(t *tx) *Error {
	switch {
	case c.State != "" && c.State != peer.StateActive && c.State != peer.StateDraining:
		return refuse(CodeInvalid, "state %q of an engine: use active or draining", clip(string(c.State), 32))
	case c.Weight < 0 || c.Weight > maxWeight, c.State == "" && c.Weight == 0:
		return refuse(CodeInvalid, "weight %d of an engine: use 1 to %d", c.Weight, maxWeight)
	case len(c.Reason) > 4*MaxNameBytes:
		return refuse(CodeInvalid, "reason: at most %d bytes", 4*MaxNameBytes)
	}
	n := get[*Node](t.txn, tableNodes, string(c.ID.Node()))
	if n == nil {
		return t.noNode(string(c.ID.Node()))
	}
	id := c.ID
	if isShared(applicationsIn(t.txn), id.Name()) {
		id = sharedWishID(id.Name())
	} else if !slices.Contains(n.Engines, c.ID.Name()) {
		return refuse(CodeNotFound, "node %s has no engine %q", n.Name, clip(c.ID.Name(), 64))
	}
	old := get[*EngineWish](t.txn, tableEngines, string(id))
	row := engineWish(old, id)
	if err := match(c.If, row.Meta, "engine "+string(c.ID)); err != nil {
		return err
	}
	if c.State != "" {
		row.State, row.Reason = c.State, c.Reason
	}
	if c.Weight != 0 {
		row.Weight = c.Weight
	}
	if row.State == peer.StateActive && row.Weight == peer.DefaultWeight {
		if old != nil {
			t.del(tableEngines, old)
		}
		return nil
	}
	row.Meta, row.By, row.At = t.changed(row.Meta), t.actor.String(), t.now
	t.put(tableEngines, &row)
	return nil
}

// dropEngines deletes the EngineWish rows of a node.
func (t *tx) dropEngines(n peer.ID) {
	for _, e := range all[*EngineWish](t.txn, tableEngines) {
		if e.ID.Node() == n {
			t.del(tableEngines, e)
		}
	}
}
