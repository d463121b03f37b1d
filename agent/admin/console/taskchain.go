package console

import (
	"slices"

	"github.com/ushercluster/usher/agent/api"
)

// ChainSteps returns this task with its predecessors and successors, grouped by step in execution order.
func (p *taskPage) ChainSteps() [][]api.Link {
	if len(p.Task.Chain) == 0 {
		return nil
	}
	own := api.Link{Task: p.Task.Name, Paused: p.Task.Paused, HeldBy: p.Task.HeldBy}
	if o := p.latest(); o != nil {
		own.State, own.At = o.State, o.Due
		if !o.Ended.IsZero() {
			own.At = o.Ended
		}
	}
	all := append(slices.Clone(p.Task.Chain), own)
	slices.SortStableFunc(all, func(a, b api.Link) int { return a.Step - b.Step })
	var out [][]api.Link
	for _, l := range all {
		if n := len(out); n == 0 || out[n-1][0].Step != l.Step {
			out = append(out, nil)
		}
		out[len(out)-1] = append(out[len(out)-1], l)
	}
	return out
}

// LinkBadge returns the status badge of a task in a chain.
func (v *request) LinkBadge(l api.Link) badge {
	switch {
	case len(l.HeldBy) > 0 && !isRunning(l.State) && l.State != "pending":
		return badge{"warn", "wait", v.T("waiting")}
	case l.Paused && !isRunning(l.State):
		return badge{"", "pause", v.T("paused")}
	case l.State == "":
		return badge{"", "off", v.T("never run")}
	}
	return v.RunBadge(api.Occurrence{State: l.State, Started: l.At})
}

// Causes returns the failed tasks that block this one.
func (p *taskPage) Causes() []api.Link {
	return slices.DeleteFunc(slices.Clone(p.Task.Chain), func(l api.Link) bool { return !slices.Contains(p.Task.HeldBy, l.Task) })
}

// CauseButtons returns the buttons that open and rerun a failed dependency.
func (p *taskPage) CauseButtons(l api.Link) []button {
	return p.buttons(button{Name: p.T("Details"), Href: at("tasks", l.Task), Page: true}, button{Name: p.T("Run again"), Href: at("tasks", l.Task, "run"), Needs: "runner", Class: "main"})
}
