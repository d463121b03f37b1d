package tasks

import (
	"cmp"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/fsm"
)

// failures records the tasks that need attention, and the tasks that these failures block.
type failures struct {
	failed map[string]bool
	held   map[string][]string // maps a blocked task to the failed tasks that block it
}

func failuresIn(v fsm.View) failures {
	out := failures{map[string]bool{}, map[string][]string{}}
	all := v.AllFailures()
	for _, f := range all {
		out.failed[f.Task] = f.NeedAttention()
	}

	for _, f := range all {
		if len(f.Open) > 0 && len(v.OpenOf(f.Task)) == 0 { // A task with an open run is being retried and blocks nothing.
			out.addBlocked(v, f.Task, f.Open[len(f.Open)-1].Ended)
		}
	}
	return out
}

// addBlocked records the tasks that a failed run would have started, directly or indirectly, if it had succeeded. Tasks that have run
// since then, or that have their own schedule, are not blocked.
func (s *failures) addBlocked(v fsm.View, failed string, at fsm.Stamp) {
	seen := map[string]bool{failed: true}
	for todo := []string{failed}; len(todo) > 0; todo = todo[1:] {
		for _, t := range v.TasksAfter(todo[0]) {
			if last := v.LastOccurrence(t.Name); seen[t.Name] || t.Paused || !needsSuccess(t, todo[0]) ||
				last != nil && last.Due >= at {
				continue
			}
			seen[t.Name] = true
			s.held[t.Name] = append(s.held[t.Name], failed)
			// Continue with this task's successors, unless it has failed too. In that case, its own failure is what blocks them.
			if !s.failed[t.Name] {
				todo = append(todo, t.Name)
			}
		}
	}
}

// needsSuccess reports whether a task runs only if another one succeeds.
func needsSuccess(t *fsm.Task, other string) bool {
	if t.Cron != "" || t.Every != 0 {
		return false
	}
	needs := false
	for i := range t.Triggers {
		switch g := &t.Triggers[i]; {
		case g.Off:
		case g.Timed(), g.Kind == fsm.TriggerContinuous:
			return false
		case slices.Contains(g.Tasks, other):
			needs = needs || g.Kind == fsm.TriggerAllOf || g.On == fsm.OccurrenceSucceeded
		}
	}
	return needs
}

// heldBy returns the failed tasks that block t, omitting those outside the caller's scope.
func heldBy(c *rest.Call, v fsm.View, t *fsm.Task, s failures) []string {
	return rest.InScope(c.Caller.Scope, rest.NonNil(s.held[t.Name]), func(name string) bool {
		return c.Caller.Scope.IncludesTask(v, v.Task(name))
	})
}

// addChain adds the upstream and downstream tasks of t to out.
func addChain(c *rest.Call, v fsm.View, t *fsm.Task, out *api.Task, s failures) {
	before := func(t *fsm.Task) (all []*fsm.Task) {
		for _, name := range t.Upstream() {
			if up := v.Task(name); up != nil {
				all = append(all, up)
			}
		}
		return all
	}
	after := func(t *fsm.Task) []*fsm.Task { return v.TasksAfter(t.Name) }
	out.Chain = append(chainLinks(c, v, t, -1, before, s), chainLinks(c, v, t, 1, after, s)...)
	slices.SortStableFunc(out.Chain, func(a, b api.Link) int { return cmp.Compare(a.Step, b.Step) })
	for _, g := range t.Triggers {
		addRound(out, g)
	}
}

// addRound adds what an all-of trigger holds and remembers. Its text names these tasks anyway, so no scope applies.
func addRound(out *api.Task, g fsm.Trigger) {
	known := make([]fsm.Predecessor, len(g.Tasks))
	copy(known, g.Order.Tasks)
	isStaggered := slices.ContainsFunc(known, func(p fsm.Predecessor) bool { return p.Turn == fsm.TurnEarly })

	for i, at := range g.Met {
		if at != 0 {
			out.Successes = append(out.Successes, api.Success{Trigger: g.String(), Task: g.Tasks[i], At: at.Time(), ByHand: known[i].ByHand})
		}
		if isStaggered && known[i].Turn == fsm.TurnLast {
			out.Follows = append(out.Follows, g.Tasks[i])
		}
	}
}

// chainLinks returns either the upstream or the downstream tasks of t, nearest first.
func chainLinks(c *rest.Call, v fsm.View, t *fsm.Task, step int, next func(*fsm.Task) []*fsm.Task, s failures) []api.Link {
	var out []api.Link
	seen := map[string]bool{t.Name: true}
	for at, level := step, []*fsm.Task{t}; len(level) > 0; at += step {
		var found []*fsm.Task
		for _, from := range level {
			for _, n := range next(from) {
				if seen[n.Name] || !c.Caller.Scope.IncludesTask(v, n) {
					continue
				}
				if len(out) == api.MaxLinks {
					return out
				}
				seen[n.Name] = true
				found, out = append(found, n), append(out, linkOf(c, v, n, at, s))
			}
		}
		level = found
	}
	return out
}

func linkOf(c *rest.Call, v fsm.View, t *fsm.Task, step int, s failures) api.Link {
	out := api.Link{Task: t.Name, Step: step, Paused: t.Paused, HeldBy: heldBy(c, v, t, s)}
	if last := latestRun(v, t.Name); last != nil {
		out.State, out.At = string(last.State), cmp.Or(last.Ended, last.Due).Time()
		out.Error, _, _ = strings.Cut(last.DisplayError(), "\n")
		out.Error = excerpt.Of(out.Error, 256)
	}
	return out
}
