package scheduler

import (
	"slices"

	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// A planned restart may wait half an hour for one open page. Meanwhile, the node keeps running the tasks that no other node can run. It
// exits when it has no run, and gets no more once its deadline has passed and its earlier runs have ended.

// keepsOwnTasks reports whether a node may get runs during a planned restart, which may be nil. The agent must choose the moment of its
// exit itself, because an operator may reboot a node that looks drained.
func keepsOwnTasks(r *fsm.Restart) bool { return r != nil && r.Exit && r.Then == peer.StateActive }

// stillWaits reports whether a node's planned restart may be waiting for something other than runs that began after it was planned.
func (p *planner) stillWaits(n *fsm.Node, r *fsm.Restart) bool {
	isEarlier := func(o *fsm.Occurrence) bool {
		return o.Node == n.ID && o.State == fsm.OccurrenceStarted && o.Fence < r.Created
	}
	return n.StateUntil == 0 || p.Now.Before(n.StateUntil.Time()) || slices.ContainsFunc(p.Open, isEarlier)
}

// withRestarting returns the workers for a run. If no active node suits it, the nodes that keep their own tasks count as active.
func (p *planner) withRestarting(need placement.TaskNeeds) []placement.Worker {
	if len(p.restarting) == 0 {
		return p.workers
	}
	if _, err := placement.PickPlace(need, p.workers); err == nil {
		return p.workers
	}
	return withActive(p.workers, p.restarting)
}

// withActive returns workers in which some nodes count as active.
func withActive(workers []placement.Worker, nodes []peer.ID) []placement.Worker {
	if len(nodes) == 0 {
		return workers
	}

	workers = slices.Clone(workers)
	for i := range workers {
		if slices.Contains(nodes, workers[i].ID) {
			workers[i].State = peer.StateActive
		}
	}
	return workers
}
