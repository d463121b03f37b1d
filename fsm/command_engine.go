package fsm

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/ushercluster/usher/fsm/peer"
)

// What operators want of one engine of a node is a row of its own, and there only while it is not the usual: nodes are the
// same bytes in every version.

// maxWeight is the most that an engine can weigh.
const maxWeight = 1000

// EngineWish is what operators want of one engine.
type EngineWish struct {
	Meta
	ID     peer.EngineID
	State  peer.State // active or draining; the node's own state comes first
	Weight int        // share beside the node's other engines, 1 to 1000; 100 is normal
	Reason string     // of the state
	By     string     // actor
	At     Stamp
}

// EngineWish is what operators want of an engine; without a row it is active, with the normal weight.
func (v View) EngineWish(id peer.EngineID) EngineWish {
	return engineWish(get[*EngineWish](v.txn, tableEngines, string(id)), id)
}

// EngineWishes are those that are not the usual, sorted by engine.
type EngineWishes []*EngineWish

// EngineWishes are for who asks for those of many engines.
func (v View) EngineWishes() EngineWishes { return all[*EngineWish](v.txn, tableEngines) }

// Of is what View.EngineWish gives.
func (all EngineWishes) Of(id peer.EngineID) EngineWish {
	if at, found := slices.BinarySearchFunc(all, id, func(w *EngineWish, id peer.EngineID) int { return cmp.Compare(w.ID, id) }); found {
		return *all[at]
	}
	return engineWish(nil, id)
}

func engineWish(row *EngineWish, id peer.EngineID) EngineWish {
	if row == nil {
		return EngineWish{ID: id, State: peer.StateActive, Weight: peer.DefaultWeight}
	}
	return *row
}

// SetEngine drains, activates or weights one engine of a node. What is zero stays.
type SetEngine struct {
	ID     peer.EngineID
	If     Match
	State  peer.State
	Reason string
	Weight int
}

func (*SetEngine) kind() Kind { return KindSetEngine }
func (c *SetEngine) about() (string, string) {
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
	if !slices.Contains(n.Engines, c.ID.Name()) {
		return refuse(CodeNotFound, "node %s has no engine %q", n.Name, clip(c.ID.Name(), 64))
	}
	old := get[*EngineWish](t.txn, tableEngines, string(c.ID))
	row := engineWish(old, c.ID)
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

// dropEngines forgets what was wanted of a node's engines.
func (t *tx) dropEngines(n peer.ID) {
	for _, e := range all[*EngineWish](t.txn, tableEngines) {
		if e.ID.Node() == n {
			t.del(tableEngines, e)
		}
	}
}
