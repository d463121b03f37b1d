package fsm

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/ushercluster/usher/fsm/peer"
)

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
	return engineWish(get[*EngineWish](v.txn, tableEngines, string(id)), id)
}

// EngineWishes lists the engines with a non-default state or weight, sorted by ID.
type EngineWishes []*EngineWish

// EngineWishes returns all stored rows, for callers that look up many engines.
func (v View) EngineWishes() EngineWishes { return all[*EngineWish](v.txn, tableEngines) }

// Of returns the same result as View.EngineWish.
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

// dropEngines deletes the EngineWish rows of a node.
func (t *tx) dropEngines(n peer.ID) {
	for _, e := range all[*EngineWish](t.txn, tableEngines) {
		if e.ID.Node() == n {
			t.del(tableEngines, e)
		}
	}
}
