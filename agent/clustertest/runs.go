package clustertest

import "github.com/ushercluster/usher/fsm"

// EndHeldRuns cancels the waiting runs of paused tasks, which would otherwise never end. It reports whether no run was open.
func (n *Node) EndHeldRuns() bool {
	v := n.Agent.View()
	open := v.OpenOccurrences()
	for _, o := range open {
		if t := v.Task(o.Task); o.State == fsm.OccurrencePending && t != nil && t.Paused {
			// If canceling fails, the caller's next call tries again.
			_, _ = n.API().CancelOccurrence(n.c.T.Context(), o.ID().String(), "the test ends")
		}
	}
	return len(open) == 0
}
