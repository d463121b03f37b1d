package placement

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/ushercluster/usher/fsm"
)

// Duty is something that only some nodes can do: serve an application, or run the tasks that need a tag or a program.
type Duty struct {
	Application  string // "" for the default application, and for tasks
	Tag, Program string
}

func (d Duty) isApplication() bool { return d.Tag == "" && d.Program == "" }

func (d Duty) String() string {
	switch {
	case d.Tag != "":
		return fmt.Sprintf("the tasks with the tag %s", d.Tag)
	case d.Program != "":
		return fmt.Sprintf("the tasks with the program %s", d.Program)
	}
	return "application " + cmp.Or(d.Application, "default")
}

// Ability is how well a node can do a duty.
type Ability int

// The abilities, in ascending order.
const (
	Unable  Ability = iota // it lacks the engine, tag or program
	Failed                 // its agent runs, but has had no healthy engine of the application for node.replace_after
	Unknown                // it is down, or not healthy for a shorter time
	Able                   // it is healthy
	Stable                 // and has been for a few seconds
	Proven                 // and has been for node.replace_after
)

var (
	// nodeOperands matches the operands of a rule's condition that can tell one node from another.
	nodeOperands  = regexp.MustCompile(`\bnode\b(\.\w+)?|\bengine\.id\b`)
	passingTraits = []string{"node.is_central", "node.state", "node.cpu", "node.memory_free"}
)

// TraitsOf returns a text that is equal for two nodes only if no rule can need one of them instead of the other.
func TraitsOf(n *fsm.Node, rules []*fsm.Rule) (traits string) {
	for _, r := range rules {
		// This runs every second, and the regular expression costs far more than this test.
		if !strings.Contains(r.Condition, "node") && !strings.Contains(r.Condition, "engine.id") {
			continue
		}

		for _, operand := range nodeOperands.FindAllString(r.Condition, -1) {
			switch {
			case operand == "node.tags":
				traits = strings.Join(n.Tags, ",")
			case !slices.Contains(passingTraits, operand):
				return string(n.ID)
			}
		}
	}
	return traits
}

// keepsPlace reports whether the node is active, or is being drained by an operator who may activate it again.
func (n EngineNode) keepsPlace() bool {
	return (n.active() || n.drainedByOperator()) && !n.needsReplacement()
}

// hasFailed reports whether all of the node's applications have failed.
func (n EngineNode) hasFailed() (failed bool) {
	for d, ability := range n.Duties {
		if d.isApplication() {
			if failed = ability == Failed; !failed {
				return false
			}
		}
	}
	return failed
}

// successorOf returns the index of the standby that should take the place of a lost, drained or failed node, or -1. It needs the ability
// least for one of that node's applications. That node returns on standby, so it also needs engines of all the others, and
// the same traits, unless the license has no room for both. The standby that can do the most wins.
func successorOf(gone EngineNode, nodes []EngineNode, least Ability, room bool) int {
	best, most := -1, -1
	for i, n := range nodes {
		if !n.Ready || !n.spare() {
			continue
		}
		servesOne, hasAll, able := false, true, 0
		for d := range gone.Duties {
			if n.Duties[d] >= least {
				able++
			}
			if d.isApplication() {
				servesOne = servesOne || n.Duties[d] >= least
				hasAll = hasAll && n.Duties[d] != Unable
			}
		}
		ruleMayNeedIt := gone.active() && n.Traits != gone.Traits // A drained node returns only if an operator says so.
		hasEnough := hasAll && !ruleMayNeedIt || !room
		if servesOne && hasEnough && able > most {
			best, most = i, able
		}
	}
	return best
}

// isDispensable reports whether other nodes could do everything that n still may, if next took its place. With onlyApplications, tasks
// do not count.
func isDispensable(n, next EngineNode, nodes []EngineNode, onlyApplications bool) bool {
	if n.Lost {
		return true
	}
	for d, ability := range n.Duties {
		if ability <= Failed || onlyApplications && !d.isApplication() {
			continue
		}
		if !slices.ContainsFunc(nodes, func(other EngineNode) bool {
			willBeActive := other.ID == next.ID || other.active() && other.ID != n.ID
			return willBeActive && !other.Lost && other.Duties[d] >= Able
		}) {
			return false
		}
	}
	return true
}

// Vacancy is a duty that no active node can do, but a standby could.
type Vacancy struct {
	Duty    Duty
	Standby EngineNode
}

// Vacancies returns the vacancies by the rank of their standbys. One that remains when NextStandbyChange has no change is due to the
// license.
func Vacancies(nodes []EngineNode) (out []Vacancy) {
	best := map[Duty]Ability{} // among the nodes that keep their places
	owed := map[Duty]bool{}    // by a node that is not on standby
	for _, n := range nodes {
		for d, ability := range n.Duties {
			owed[d] = owed[d] || n.active() || n.drainedByOperator()
			if n.keepsPlace() {
				best[d] = max(best[d], ability)
			}
		}
	}
	for _, n := range slices.SortedFunc(slices.Values(nodes), compareNodes) {
		if !n.spare() || n.Lost {
			continue
		}
		byName := func(a, b Duty) int { return cmp.Compare(a.String(), b.String()) }
		for _, d := range slices.SortedFunc(maps.Keys(n.Duties), byName) {
			abandoned := best[d] == Unable && n.Duties[d] >= Stable
			// Without the proof, an application that is broken everywhere would move to whichever node recovers first.
			broken := best[d] == Failed && n.Duties[d] == Proven
			// An operator's standby only stands in for another node. Otherwise usher node standby would be undone at once.
			wanted := n.Waits || owed[d]
			if wanted && (abandoned || broken) {
				out = append(out, Vacancy{d, n})
			}
		}
	}
	return out
}

// fillVacancy returns the change that activates a standby for a duty that no active node can do. room means that the license allows one
// more active node.
func fillVacancy(nodes []EngineNode, room bool) (StandbyChange, bool) {
	for _, v := range Vacancies(nodes) {
		// Swap with a node that has failed at the duty, so that identical nodes keep their number, unless that would take the users of its
		// other applications away from their work. Without room, any node may give way, and users then come before tasks.
		candidates := slices.DeleteFunc(Surplus(nodes, 0), func(n EngineNode) bool {
			useless := n.Duties[v.Duty] == Failed && n.hasFailed() && n.Traits == v.Standby.Traits
			return room && !useless
		})
		for _, n := range candidates {
			if isDispensable(n, v.Standby, nodes, !room && v.Duty.isApplication()) {
				return StandbyChange{Activate: v.Standby.ID, Deactivate: n.ID, Drain: !n.Lost}, true
			}
		}
		if room {
			return StandbyChange{Activate: v.Standby.ID}, true
		}
	}
	return StandbyChange{}, false
}
