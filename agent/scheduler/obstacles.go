package scheduler

import (
	"slices"

	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/agent/placement/document"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Obstacles returns a function that says why none of some nodes could run a task, even if all were up, active and idle. Its result is nil
// if one could. load returns a node's last report, and a nil rule means that there are no rules. The function is not safe for concurrent
// use.
func Obstacles(v fsm.View, nodes []*fsm.Node, load func(peer.ID) peer.Load, rule BlockingRule) func(*fsm.Task) error {
	p := &planner{
		input: input{Names: document.NamesIn(v), BlockedBy: rule},
		nodes: map[peer.ID]*fsm.Node{}, owners: map[string]string{},
	}

	applications := v.Applications()
	for _, n := range nodes {
		w := idleWorker(n, load(n.ID))
		for _, e := range w.Load.Engines {
			if a := fsm.OwnerOf(applications, e.Name); a != nil {
				p.owners[e.Name] = a.Name
			}
		}
		p.nodes[n.ID] = n
		p.workers = append(p.workers, w)
	}

	known := map[placementClass]error{} // Thousands of tasks have the same requirements, but rules tell them apart.
	return func(t *fsm.Task) error {
		err, isKnown := known[classOf(t)]
		if !isKnown || rule != nil {
			err = p.obstacle(t)
			known[classOf(t)] = err
		}
		return err
	}
}

// obstacle tries the nodes one by one, because the first usually suits, and rules are slow to evaluate.
func (p *planner) obstacle(t *fsm.Task) error {
	need := p.requirements(t)
	for i := range p.workers {
		if _, err := placement.PickPlace(need, p.workers[i:i+1]); err == nil {
			return nil
		}
	}

	_, err := placement.PickPlace(need, p.workers)
	return err
}

// idleWorker describes a node at its best, so that neither an outage nor a rule about load excludes it.
func idleWorker(n *fsm.Node, last peer.Load) placement.Worker {
	w := placement.Worker{
		ID: n.ID, Name: n.Name, Class: n.Class, State: peer.StateActive, Status: peer.StatusAlive, Tags: n.Tags, Programs: n.Programs,
		Load: peer.Load{MemFreeBytes: last.MemTotalBytes, MemTotalBytes: last.MemTotalBytes},
	}

	names := slices.Clone(n.Engines) // A node that is down may never have sent a report.
	for _, e := range last.Engines {
		names = append(names, e.Name)
	}
	slices.Sort(names)

	for _, name := range slices.Compact(names) {
		reported, _ := last.Engine(name)
		w.Load.Engines = append(w.Load.Engines, peer.EngineLoad{Name: name, Health: peer.Healthy, Documents: reported.Documents})
	}
	return w
}
