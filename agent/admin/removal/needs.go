package removal

import (
	"fmt"
	"slices"

	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/scheduler"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// maxNamed limits the names in a warning, because thousands of tasks may need one node.
const maxNamed = 5

// needs warns of the tasks, rules and servers that work with today's nodes, but not with those that remain.
func (k Checker) needs(ch change) (out []string) {
	nodes := ch.View.Nodes()
	if slices.EqualFunc(nodes, ch.nodes, func(a, b *fsm.Node) bool { return slices.Equal(a.Tags, b.Tags) }) {
		return nil
	}

	if tasks := k.tasksWithoutNode(ch); len(tasks) > 0 {
		out = append(out, "no node will be able to run these tasks: "+excerpt.List(tasks, maxNamed, ", "))
	}

	if rules := k.RulesLeftEmpty(ch.after, nodes, ch.nodes); len(rules) > 0 {
		out = append(out, "these rules will allow no engine, so new sessions of their documents will be refused: "+
			excerpt.List(rules, maxNamed, ", "))
	}

	for _, e := range ch.after.SharedEngines() {
		if lost := ch.lastRoutes(e); len(lost) > 0 {
			out = append(out, fmt.Sprintf("engine %s at %s is reached only through %s", e.Name, e.Application.EngineURL(e.Name),
				excerpt.List(lost, maxNamed, ", ")))
		}
	}
	return out
}

func (k Checker) tasksWithoutNode(ch change) (names []string) {
	load := func(id peer.ID) peer.Load { return ch.Peers.Of(id).Load }
	before := scheduler.Obstacles(ch.after, ch.View.Nodes(), load, k.TaskRules())
	after := scheduler.Obstacles(ch.after, ch.nodes, load, k.TaskRules())

	for _, t := range ch.after.Tasks() {
		if after(t) != nil && before(t) == nil {
			names = append(names, t.Name)
		}
	}
	return names
}

// lastRoutes returns the nodes that reach a shared engine, if the change leaves none of them.
func (ch change) lastRoutes(e fsm.SharedEngine) (names []string) {
	for _, r := range ch.Routes()[e.Name] {
		if r.Gone() || !r.Works() {
			continue
		}
		if r.Node.ID != ch.removed && e.Application.Selects(ch.after.Node(r.Node.ID)) {
			return nil
		}
		names = append(names, r.Node.Name)
	}
	return names
}
