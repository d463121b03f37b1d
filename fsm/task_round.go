package fsm

import (
	"cmp"
	"slices"
	"strings"
)

// From levelRounds, an all-of trigger does not fire as soon as it has a success of each task, because some may be left over from an
// earlier round while the next is still being made. It records that moment, and the scheduler proposes EndRound once the work that
// was under way then has ended. See ADR 0132.

// Round is the state of an all-of trigger that has all of its successes, and waits for runs in progress. It is zero at other times.
type Round struct {
	Complete Stamp   // when the last missing success arrived
	Origin   Stamp   // the Occurrence.Origin of the run that the trigger will create
	Next     []Stamp // like Trigger.Met, for the runs that the round does not await; these successes belong to the next round
}

// Waits reports whether the trigger has all of its successes.
func (r *Round) Waits() bool { return r.Complete != 0 }

// Awaits reports whether work whose chain was due at origin belongs to the round. Later work does not, so that a frequent task cannot
// delay the trigger indefinitely.
func (r *Round) Awaits(origin Stamp) bool { return r.Waits() && origin <= r.Complete }

// ChainDue returns when the first run of the chain that led to this one was due. For a run that no task triggered, that is its own.
func (o *Occurrence) ChainDue() Stamp { return cmp.Or(o.Origin, o.Of, o.Due) }

// withSuccess returns the trigger after a run of its task number at has succeeded.
func (g Trigger) withSuccess(at int, origin, now Stamp) Trigger {
	success := make([]Stamp, len(g.Tasks))
	success[at] = now

	switch {
	case !g.Round.Waits():
		g.Met = latestOf(success, g.Met)
		g.Round = roundOf(g.Met, origin, now)
	case g.Round.Awaits(origin):
		g.Met = latestOf(success, g.Met)
		g.Round.Origin = min(g.Round.Origin, origin)
	default:
		g.Round.Next = latestOf(success, g.Round.Next)
	}
	return g
}

// withFailure returns the trigger after a run of its task number at has failed. The task's output may now be incomplete, so none of
// its successes is valid any longer. g.Met must not be empty.
func (g Trigger) withFailure(at int) Trigger {
	g.Met = latestOf(g.Met, g.Round.Next)
	g.Met[at] = 0
	g.Round = Round{}
	return g
}

// roundOf returns the round that begins now if met has a success of each task, and otherwise the zero Round.
func roundOf(met []Stamp, origin, now Stamp) Round {
	if slices.Contains(met, 0) {
		return Round{}
	}
	return Round{Complete: now, Origin: origin}
}

// latestOf returns a copy of times with the later time of both lists at each index. other has the same length, or is empty.
func latestOf(times, other []Stamp) []Stamp {
	out := slices.Clone(times)
	for i, at := range other {
		out[i] = max(out[i], at)
	}
	return out
}

// EndRound decides an all-of trigger whose round awaits nothing more. It creates the task's run, or records it as missed if the
// successes are too far apart.
type EndRound struct {
	Task     string
	Trigger  string // its text
	Complete Stamp  // identifies the round
}

func (*EndRound) kind() Kind                       { return KindEndRound }
func (c *EndRound) auditSummary() (string, string) { return c.Task, clip(c.Trigger, 256) }

func (c *EndRound) apply(t *tx) *Error {
	task := get[*Task](t.txn, tableTasks, c.Task)
	if task == nil {
		return noTask(c.Task)
	}
	i := slices.IndexFunc(task.Triggers, func(g Trigger) bool {
		return g.Round.Waits() && g.Round.Complete == c.Complete && g.String() == c.Trigger
	})
	if i < 0 {
		return refuse(CodeConflict, "task %s: its all-of trigger is no longer waiting in that round", c.Task)
	}

	g := task.Triggers[i]
	round := g.Round
	isMissed := slices.Max(g.Met) > slices.Min(g.Met).Add(g.Every)
	if isMissed {
		t.missAllOf(task, &g, slices.Max(g.Met))
	} else {
		t.startDependent(task, CauseAllOf, strings.Join(g.Tasks, ", "), round.Origin, g.Order.endsByHand())
		g.Met = make([]Stamp, len(g.Tasks))
	}
	g.Order = g.Order.afterRound(isMissed, len(round.Next) > 0)

	// Successes that arrived meanwhile may already complete the next round. Their chains were all due after this one was complete.
	g.Round = Round{}
	if len(round.Next) > 0 {
		g.Met = latestOf(g.Met, round.Next)
		g.Round = roundOf(g.Met, round.Complete+1, t.now)
	}
	t.setTrigger(task, i, g)
	return nil
}

// cappedAt returns the trigger with none of its recorded times after to, for a clock that is set back.
func (g Trigger) cappedAt(to Stamp) Trigger {
	capped := func(times []Stamp) []Stamp {
		out := slices.Clone(times)
		for i := range out {
			out[i] = min(out[i], to)
		}
		return out
	}

	g.Met = capped(g.Met)
	g.Round = Round{Complete: min(g.Round.Complete, to), Origin: min(g.Round.Origin, to), Next: capped(g.Round.Next)}
	g.Order.Tasks = slices.Clone(g.Order.Tasks)
	for i, p := range g.Order.Tasks {
		g.Order.Tasks[i].Due = min(p.Due, to)
	}
	return g
}

// withProgress returns a trigger of a task's new row with what the former row, which may be nil, has recorded for it.
func (t *tx) withProgress(g Trigger, row, old *Task) Trigger {
	g.Met, g.Round, g.Order = nil, Round{}, TaskOrder{}
	if old == nil || g.Kind != TriggerAllOf {
		return g
	}

	if i := slices.IndexFunc(old.Triggers, g.hasText); i >= 0 {
		was := old.Triggers[i]
		g.Met, g.Round, g.Order = was.Met, was.Round, was.Order
		return g
	}

	// An inactive trigger learns of no failure, so its successes could become invalid unnoticed.
	if levelIn(t.txn) < levelOrder || !row.isActive(&g, t.now) {
		return g
	}
	for _, was := range old.Triggers {
		isEdited := was.Kind == TriggerAllOf && !slices.ContainsFunc(row.Triggers, was.hasText)
		sharesTask := slices.ContainsFunc(was.Tasks, func(name string) bool { return slices.Contains(g.Tasks, name) })
		if isEdited && sharesTask && old.isActive(&was, t.now) {
			return g.continuing(was, t.now)
		}
	}
	return g
}

func (g *Trigger) hasText(other Trigger) bool { return g.String() == other.String() }

// continuing returns an edited trigger with what its former version has recorded about the tasks that both name.
func (g Trigger) continuing(was Trigger, now Stamp) Trigger {
	g.Met = rearranged(was.Met, was.Tasks, g.Tasks)
	g.Order = TaskOrder{Tasks: rearranged(was.Order.Tasks, was.Tasks, g.Tasks), Disturbed: was.Order.Disturbed}
	if slices.ContainsFunc(g.Tasks, func(name string) bool { return !slices.Contains(was.Tasks, name) }) {
		g.Order.forget()
	}

	later := rearranged(was.Round.Next, was.Tasks, g.Tasks)
	switch {
	case !g.hasAll():
		g.Met = latestOf(g.Met, later)
	case was.Round.Waits():
		g.Round = Round{Complete: was.Round.Complete, Origin: was.Round.Origin, Next: later}
	case !was.hasAll(), was.OutOfStep() != "": // The edit may have removed all tasks that were awaited.
		g.Round = Round{Complete: now, Origin: now}
		return g.inStep()
	}
	return g
}

// rearranged converts a list with a value for each name in from to one for the names in to. An empty list stays empty.
func rearranged[T any](values []T, from, to []string) []T {
	if len(values) == 0 {
		return nil
	}

	out := make([]T, len(to))
	for i, name := range to {
		if at := slices.Index(from, name); at >= 0 {
			out[i] = values[at]
		}
	}
	return out
}
