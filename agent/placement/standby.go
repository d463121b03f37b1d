package placement

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// EngineNode is a node with engines, as the central node sees it when it decides which of them are active.
type EngineNode struct {
	ID         peer.ID
	Name       string
	Priority   int // lowest first, then by name
	State      peer.State
	Waits      bool   // the cluster, not an operator, keeps it on standby; see fsm.Node.Waits
	Reason     string // why State was set
	Lost       bool
	Restarting bool             // stopped cleanly a moment ago: it may be back soon
	Drained    bool             // an operator drained it, and no session is left
	Ready      bool             // the node and at least one engine are healthy
	Stable     bool             // Ready for a while
	Duties     map[Duty]Ability // lacks those for which it is Unable
	Traits     string           // see TraitsOf
}

// RestartGrace is how long a planned restart may take, which may include a reboot. Until then, the node keeps its place, and no warning
// reports it.
const RestartGrace = 10 * time.Minute

// StandbyChange is one change of the active nodes.
type StandbyChange struct {
	Activate   peer.ID // gets sessions from now on; "": none
	Deactivate peer.ID // gets none from now on; "": none
	Drain      bool    // Deactivate is alive: it keeps its sessions, and goes on standby after the last one
}

// NextStandbyChange returns the next single change toward the desired set of active nodes, or false if none is needed. limit is the
// maximum number of active nodes, or 0 without a license. Nodes are ranked by priority and then by name. These steps are tried in
// order:
//
//   - Above the limit, lost nodes go on standby, and then the lowest-ranked nodes drain.
//   - A lost or drained node is replaced by the highest-ranked standby node that is ready and has its applications.
//   - A node whose engines have failed is replaced by the highest-ranked standby node whose own have stayed healthy.
//   - A standby is activated for an application or task that no active node can serve; see Vacancies.
//   - Spare license capacity goes to nodes that the cluster put on standby automatically. Without a license, the nodes
//     that an earlier license kept on standby are activated.
//   - With autoReturn, a returning node replaces the lowest-ranked active node if it outranks that node, and nothing depends on that
//     node alone.
//
// A node that an operator drained, and that was then replaced, is never activated automatically.
func NextStandbyChange(nodes []EngineNode, limit int, autoReturn bool) (StandbyChange, bool) {
	nodes = slices.SortedFunc(slices.Values(nodes), compareNodes)
	if !slices.ContainsFunc(nodes, func(n EngineNode) bool { return n.active() && !n.Lost && !n.Restarting }) {
		for i := range nodes { // no active node is left, so treat restarting nodes as lost instead of waiting for them
			nodes[i].Lost = nodes[i].Lost || nodes[i].Restarting
		}
	}
	active := 0
	for _, n := range nodes {
		if n.active() {
			active++
		}
	}
	if allowed := max(limit, 0); limit != 0 && active > allowed {
		last := Surplus(nodes, allowed)[0]
		return StandbyChange{Deactivate: last.ID, Drain: !last.Lost}, true
	}
	room := limit == 0 || active < limit
	if s, ok := replaceLost(nodes, room); ok {
		return s, true
	}
	if s, ok := replaceFailed(nodes, room); ok {
		return s, true
	}
	free := limit == 0 || takenSlots(nodes) < limit
	if s, ok := fillVacancy(nodes, free); ok {
		return s, true
	}
	if s, ok := fillFreeSlot(nodes, limit); ok && free {
		return s, true
	}
	if autoReturn {
		return returnToPreferred(nodes, room)
	}
	return StandbyChange{}, false
}

// RemainingLimit returns the limit for NextStandbyChange if shared servers take some of a license's nodes. It is negative if they take
// all, because 0 means no limit.
func RemainingLimit(licensed, sharedServers int) int {
	if licensed == 0 {
		return 0
	}
	return cmp.Or(licensed-sharedServers, -1)
}

func compareNodes(a, b EngineNode) int {
	return cmp.Or(cmp.Compare(a.Priority, b.Priority), cmp.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID))
}

func (n EngineNode) active() bool { return n.State == peer.StateActive }

// drainedByOperator reports whether an operator is draining the node. The operator may reactivate it, so it keeps its license slot
// until another node replaces it.
func (n EngineNode) drainedByOperator() bool { return n.State == peer.StateDraining && !n.Waits }

// needsReplacement reports whether another node should take the place of n.
func (n EngineNode) needsReplacement() bool {
	return n.active() && n.Lost || n.drainedByOperator() && (n.Lost || n.Drained)
}

// Surplus returns the active nodes beyond limit in the order in which they are deactivated: lost nodes first, then the
// lowest-ranked.
func Surplus(nodes []EngineNode, limit int) []EngineNode {
	active := slices.DeleteFunc(slices.Clone(nodes), func(n EngineNode) bool { return !n.active() })
	slices.SortFunc(active, func(a, b EngineNode) int {
		if a.Lost != b.Lost {
			if a.Lost {
				return -1
			}
			return 1
		}
		return compareNodes(b, a)
	})
	return active[:max(len(active)-limit, 0)]
}

// replaceLost returns the change that replaces a lost or drained node with a standby node, or false if no such change is possible. room
// means that the license allows one more active node. Replacing a draining node needs room, because that node no longer counts as active.
func replaceLost(nodes []EngineNode, room bool) (StandbyChange, bool) {
	for _, gone := range nodes {
		// Replacing an active node needs no room, because it gives up its own slot.
		if !gone.needsReplacement() || !room && !gone.active() {
			continue
		}
		if next := successorOf(gone, nodes, Able, room); next >= 0 {
			return StandbyChange{Activate: nodes[next].ID, Deactivate: gone.ID}, true
		}
	}
	return StandbyChange{}, false
}

// spare reports whether the node may replace another. One that an operator drained may not, although it is on standby.
func (n EngineNode) spare() bool {
	return n.Waits || n.State == peer.StateStandby && n.Reason != fsm.ReasonDrained
}

// replaceFailed returns the change that replaces an active node whose engines have failed, or false if there is none. The standby must
// have served one of that node's applications throughout. Otherwise an application that is broken everywhere would move to whichever
// node recovers first.
func replaceFailed(nodes []EngineNode, room bool) (StandbyChange, bool) {
	for _, failed := range nodes {
		if !failed.active() || !failed.hasFailed() {
			continue
		}
		if next := successorOf(failed, nodes, Proven, room); next >= 0 && isDispensable(failed, nodes[next], nodes, false) {
			return StandbyChange{Activate: nodes[next].ID, Deactivate: failed.ID}, true
		}
	}
	return StandbyChange{}, false
}

// takenSlots returns the number of the license's slots that are in use or reserved.
func takenSlots(nodes []EngineNode) (taken int) {
	for _, n := range nodes {
		if n.active() || n.keepsPlace() {
			taken++
		}
	}
	return taken
}

// fillFreeSlot returns the change that would give a free slot of the license to a waiting node, or false if none waits. Without a license
// (limit is 0), it activates only nodes that an earlier license kept on standby.
func fillFreeSlot(nodes []EngineNode, limit int) (StandbyChange, bool) {
	next := slices.IndexFunc(nodes, func(n EngineNode) bool {
		return n.Ready && n.Waits && (limit > 0 || n.Reason == fsm.ReasonLicense)
	})
	if next < 0 {
		return StandbyChange{}, false
	}
	return StandbyChange{Activate: nodes[next].ID}, true
}

// returnToPreferred replaces the lowest-ranked active node with the highest-ranked stable waiting node, if that node outranks it.
func returnToPreferred(nodes []EngineNode, room bool) (StandbyChange, bool) {
	first := slices.IndexFunc(nodes, func(n EngineNode) bool { return n.Stable && n.Waits })
	last := len(nodes) - 1
	for last >= 0 && !nodes[last].active() {
		last--
	}
	if first < 0 || first > last { // nodes is sorted by rank, so no waiting node outranks an active one
		return StandbyChange{}, false
	}
	recovering := slices.Contains(slices.Collect(maps.Values(nodes[first].Duties)), Able) // One of its engines may crash again.
	ruleMayNeedIt := room && nodes[last].Traits != nodes[first].Traits
	if recovering || ruleMayNeedIt || !isDispensable(nodes[last], nodes[first], nodes, false) {
		return StandbyChange{}, false
	}
	return StandbyChange{Activate: nodes[first].ID, Deactivate: nodes[last].ID, Drain: true}, true
}
