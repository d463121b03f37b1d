package fsm

import (
	"fmt"

	"github.com/ushercluster/usher/fsm/peer"
)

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
		return refuse(CodeInvalid, "after a drain a node can be on standby, not %q", clip(string(c.Then), 32))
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
		return refuse(CodeConflict, "node %s: the drain of revision %d is not in force any more", old.Name, c.Drain)
	}
	row := *old
	row.Modified, row.State, row.StateUntil = t.rev, d.Then, 0
	t.put(tableNodes, &row)
	t.del(tableDrains, d)
	return nil
}

// endDrain deletes the node's Drain row, if any.
func (t *tx) endDrain(id peer.ID) {
	if d := get[*Drain](t.txn, tableDrains, string(id)); d != nil {
		t.del(tableDrains, d)
	}
}

// Drain returns the state change that follows a node's drain, or nil if none is scheduled.
func (v View) Drain(id peer.ID) *Drain { return get[*Drain](v.txn, tableDrains, string(id)) }
