package clustertest

import "github.com/ushercluster/usher/fsm"

// EndHeldRuns cancels the waiting runs of paused tasks, which would otherwise never end. It returns true if the runs of all
// tasks had already ended before the call.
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
