package scheduler

import (
	"slices"

	"github.com/ushercluster/usher/fsm"
)

// This file decides when an all-of trigger has waited long enough; see fsm.Round. The state cannot, because a run that waits for a
// node has no row yet, and only the scheduler can compute due times.

// hasRound reports whether an all-of trigger of the task has all of its successes.
func hasRound(t *fsm.Task) bool {
	return slices.ContainsFunc(t.Triggers, func(g fsm.Trigger) bool { return g.Round.Waits() })
}

// endRound ends the first round of the task's all-of triggers that awaits nothing more, and reports whether there was one.
func (r *taskRound) endRound() bool {
	for i := range r.task.Triggers {
		g := &r.task.Triggers[i]
		if g.Round.Waits() && r.awaitedBy(g) == nil {
			r.cmds = append(r.cmds, &fsm.EndRound{Task: r.task.Name, Trigger: g.String(), Complete: g.Round.Complete})
			return true
		}
	}
	return false
}

// roundReason returns what an all-of trigger of the task is waiting for, or "".
func (r *taskRound) roundReason() string {
	for i := range r.task.Triggers {
		g := &r.task.Triggers[i]
		if name := g.OutOfStep(); name != "" {
			return "all-of: the success of task " + name + " is from a test run or an earlier round, so its next one is awaited"
		}
		if !g.Round.Waits() {
			continue
		}
		if other := r.awaitedBy(g); other != nil {
			return "all-of: task " + other.Name + " has not finished the current round"
		}
	}
	return ""
}

// awaitedBy returns the nearest of a trigger's tasks and their ancestors that has unfinished work of its round, or nil.
func (p *planner) awaitedBy(g *fsm.Trigger) *fsm.Task {
	seen := map[string]bool{}
	for queue := slices.Clone(g.Tasks); len(queue) > 0; queue = queue[1:] {
		t := p.taskNamed(queue[0])
		if t == nil || seen[t.Name] {
			continue
		}
		seen[t.Name] = true

		if p.hasWorkOf(g, t) {
			return t
		}
		for i := range t.Triggers {
			if !t.Triggers[i].Off {
				queue = append(queue, t.Triggers[i].Tasks...)
			}
		}
	}
	return nil
}

// hasWorkOf reports whether a task has unfinished work that belongs to a trigger's round.
//
// Work that the task's own pause holds back is ignored, because it may never run. A pause of all tasks is different: the dependent task
// could not run either, so ending its round would only skip it.
func (p *planner) hasWorkOf(g *fsm.Trigger, t *fsm.Task) bool {
	round := &g.Round
	for _, o := range p.open[t.Name] {
		isPaused := o.State == fsm.OccurrencePending && pauseHolds(t, o, false, 0)
		// After a failed attempt, the input may be incomplete. The trigger would not fire after a failed run either.
		hasSpoiledInput := o.Started != 0 && slices.Contains(g.Tasks, t.Name)
		if round.Awaits(o.ChainDue()) && (!isPaused || hasSpoiledInput) {
			return true
		}
	}
	if t.Paused {
		return false
	}

	// The task's own all-of trigger may be about to create a run.
	for i := range t.Triggers {
		if own := &t.Triggers[i].Round; own.Waits() && round.Awaits(own.Origin) {
			return true
		}
	}

	due, err := p.Times(t).due(t.Cursor.Time())
	// A manual run at exactly a due time takes its place, and does not move the cursor.
	for err == nil && p.Recorded(fsm.OccurrenceID{Task: t.Name, Due: fsm.StampOf(due)}) {
		due, err = p.Times(t).due(due)
	}
	return err == nil && round.Awaits(fsm.StampOf(due))
}
