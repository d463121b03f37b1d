package fsm

import (
	"fmt"
	"slices"
	"strings"
)

// A task may wait for other tasks: its triggers "after" and "all-of" name them, and "continuous" waits for the
// task's own run. The command that ends a run also creates the runs that waited for it, or records the progress of an all-of trigger
// (see Round), so a change of leader neither loses one nor creates it twice.

// Upstream returns the distinct tasks that trigger this task when they end, sorted by name.
func (t *Task) Upstream() []string {
	var out []string
	for i := range t.Triggers {
		out = append(out, t.Triggers[i].Tasks...)
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// startDependents creates the runs that wait for the end of an occurrence.
func (t *tx) startDependents(o *Occurrence) {
	if task := get[*Task](t.txn, tableTasks, o.Task); task != nil {
		t.scheduleContinuous(task)
	}
	state, over := t.outcome(o)
	if over && state != OccurrenceSucceeded {
		t.disturb(o.Task)
	}

	// Dependent tasks wait for all parts of a spread run, and ignore runs that were skipped or canceled before they started.
	if !over || state != OccurrenceSucceeded && !state.Failed() {
		return
	}
	for _, next := range collect(scan[*Task](t.txn, tableTasks, indexAfter, o.Task)) {
		if levelIn(t.txn) >= levelOrder { // Skipping one of the other tasks may have disturbed this one's trigger.
			next = get[*Task](t.txn, tableTasks, next.Name)
		}
		t.upstreamEnded(next, o, state)
	}
}

// outcome returns the combined result of an occurrence and the others of the same spread run. It is succeeded if all succeeded, o's
// own state if none started, and failed otherwise. over is false while any of them is unfinished.
func (t *tx) outcome(o *Occurrence) (state OccurrenceState, over bool) {
	if o.Of == 0 {
		return countsAs(o), true
	}
	ran, whole := false, true
	for _, other := range occurrencesOf(t.txn, o.Task) {
		if other.Of != o.Of {
			continue
		}
		if !other.State.Terminal() {
			return "", false
		}
		as := countsAs(other)
		ran = ran || as == OccurrenceSucceeded || as == OccurrenceFailed
		whole = whole && as == OccurrenceSucceeded
	}
	switch {
	case !ran:
		return o.State, true
	case !whole:
		return OccurrenceFailed, true
	}
	return OccurrenceSucceeded, true
}

// countsAs returns the occurrence's result as dependent tasks see it. If work started and did not succeed, the result is failed,
// regardless of the final state.
func countsAs(o *Occurrence) OccurrenceState {
	if o.State != OccurrenceSucceeded && o.tries() > 0 {
		return OccurrenceFailed
	}
	return o.State
}

// upstreamEnded updates the triggers of task that wait for the task of o, which has ended with the result state. It creates a run for
// each "after" trigger that is now satisfied. An occurrence that never started satisfies no trigger.
func (t *tx) upstreamEnded(task *Task, o *Occurrence, state OccurrenceState) {
	ran := state == OccurrenceSucceeded || state == OccurrenceFailed
	level := levelIn(t.txn)
	for i, g := range task.Triggers {
		at := slices.Index(g.Tasks, o.Task)
		// A round that was complete in time is still decided after its trigger has expired, so it needs its results.
		applies := task.isActive(&g, t.now) || g.Round.Awaits(o.ChainDue())
		if at < 0 || !applies {
			continue
		}

		switch {
		case g.Kind == TriggerAfter:
			if ran && (g.On == "" || g.On == state) {
				t.startDependent(task, CauseAfter, o.ID().String(), o.ChainDue(), o.IsByHand())
			}
		case g.Kind != TriggerAllOf:
		case state == OccurrenceSucceeded && level >= levelOrder:
			mayBeTest := o.IsByHand() && t.startsByItself(o.Task)
			task = t.setTrigger(task, i, g.withOrderedSuccess(at, o, mayBeTest, t.now))
		case state == OccurrenceSucceeded && level >= levelRounds:
			task = t.setTrigger(task, i, g.withSuccess(at, o.ChainDue(), t.now))
		case state == OccurrenceSucceeded:
			task = t.setTrigger(task, i, t.succeedWithoutRounds(task, g, at))
		case len(g.Met) > 0 && level >= levelSchedules:
			task = t.setTrigger(task, i, g.withFailure(at))
		}
	}
}

// succeedWithoutRounds is withSuccess below levelRounds, where the trigger fires as soon as it has a success of each task.
func (t *tx) succeedWithoutRounds(task *Task, g Trigger, at int) Trigger {
	g.Met = slices.Clone(g.Met)
	if len(g.Met) != len(g.Tasks) {
		g.Met = make([]Stamp, len(g.Tasks))
	}
	g.Met[at] = t.now

	switch first := slices.Min(g.Met); {
	case first == 0:
	case t.now <= first.Add(g.Every):
		t.startDependent(task, CauseAllOf, strings.Join(g.Tasks, ", "), 0, false)
		clear(g.Met)
	case levelIn(t.txn) >= LevelSteadyRuns:
		t.missAllOf(task, &g, t.now)
	}
	return g
}

// missAllOf records a missed run, because the tasks of an all-of trigger have succeeded too far apart. last is when the last did. Those
// successes still count, so that running the earliest task again starts the run. An outdated success is reported only once.
func (t *tx) missAllOf(task *Task, g *Trigger, last Stamp) {
	first := slices.Min(g.Met)
	isReport := func(o *Occurrence) bool {
		return o.Cause == CauseAllOf && o.State == OccurrenceMissed && o.Created >= first
	}
	isPaused := task.Paused || SchedulerPause.In(viewOf(t.txn)) != ""
	if isPaused || slices.ContainsFunc(occurrencesOf(t.txn, task.Name), isReport) {
		return
	}
	o := t.newUnscheduled(task.Name, t.now)
	o.Cause, o.By = CauseAllOf, clip(strings.Join(g.Tasks, ", "), 2*MaxNameBytes)
	t.end(o, OccurrenceMissed, fmt.Sprintf("all-of: task %s succeeded more than %s before task %s; run it again, or run this task manually",
		g.Tasks[slices.Index(g.Met, first)], shortDuration(g.Every), g.Tasks[slices.Index(g.Met, last)]))
}

// setTrigger stores the progress of one of a task's triggers. It returns the task's new row.
func (t *tx) setTrigger(task *Task, i int, g Trigger) *Task {
	row := *task // Modified stays unchanged, so that this does not fail a client's compare-and-set
	row.Triggers = slices.Clone(row.Triggers)
	row.Triggers[i] = g
	t.put(tableTasks, &row)
	return &row
}

// startDependent creates a run triggered by another task, whose chain was due at origin. The run is recorded as skipped if the task is
// paused, or if an earlier run triggered in this way has not started yet.
func (t *tx) startDependent(task *Task, cause Cause, by string, origin Stamp, byHand bool) {
	o := t.newUnscheduled(task.Name, t.now)
	o.Cause, o.By = cause, clip(by, 2*MaxNameBytes)
	if levelIn(t.txn) >= levelRounds {
		o.Origin = origin
	}
	o.ByHand = byHand && levelIn(t.txn) >= levelOrder

	var waiting *Occurrence
	for _, other := range openOf(t.txn, task.Name) {
		isTriggered := other.Cause == CauseAfter || other.Cause == CauseAllOf
		isUntouched := other.State == OccurrencePending && other.Attempt == 0 && other.Of == 0
		if isTriggered && isUntouched {
			waiting = other
		}
	}

	switch paused := SchedulerPause.In(viewOf(t.txn)); {
	case task.Paused:
		t.end(o, OccurrenceSkipped, "the task is paused")
	case paused != "":
		t.end(o, OccurrenceSkipped, "all tasks are paused: "+paused)
	case waiting != nil:
		// The waiting run now does the work of both, so a round that awaits either chain must await it.
		row := *waiting
		if o.Origin != 0 && o.Origin < waiting.ChainDue() {
			row.Origin = o.Origin
		}
		row.ByHand = waiting.ByHand && o.ByHand
		if row.Origin != waiting.Origin || row.ByHand != waiting.ByHand {
			t.put(tableOccurrences, &row)
		}
		t.end(o, OccurrenceSkipped, fmt.Sprintf("the run that %s started has not begun", waiting.By))
	default:
		t.put(tableOccurrences, o)
	}
}

// newUnscheduled returns a new occurrence outside the task's schedule. Task and due time form the key, so it uses the first unused
// nanosecond at or after due.
func (t *tx) newUnscheduled(task string, due Stamp) *Occurrence {
	for t.occurrence(task, due) != nil {
		due++
	}
	return &Occurrence{Meta: t.fresh(), Task: task, Due: due, Manual: true, State: OccurrencePending, Created: t.now, Asked: t.rev}
}

// scheduleContinuous creates the next run of a continuous task, if none is open.
func (t *tx) scheduleContinuous(task *Task) {
	g := task.continuousTrigger()
	if g == nil {
		return
	}
	for _, o := range openOf(t.txn, task.Name) {
		if o.Cause == CauseContinuous {
			return
		}
	}
	due := max(t.now.Add(g.Every), g.Start, task.Start)
	if g.End != 0 && due >= g.End {
		return
	}
	o := t.newUnscheduled(task.Name, due)
	o.Cause = CauseContinuous
	t.put(tableOccurrences, o)
}

// continuousTrigger returns the task's enabled continuous trigger, or nil.
func (t *Task) continuousTrigger() *Trigger {
	i := slices.IndexFunc(t.Triggers, func(g Trigger) bool { return g.Kind == TriggerContinuous && !g.Off })
	if i < 0 {
		return nil
	}
	return &t.Triggers[i]
}

// updateContinuous replaces the next run of a continuous task when its trigger has changed. old is nil for a new task.
func (t *tx) updateContinuous(old, row *Task) {
	var was, is *Trigger
	if old != nil {
		was = old.continuousTrigger()
	}
	if is = row.continuousTrigger(); was != nil && (is == nil || is.String() != was.String()) {
		for _, o := range openOf(t.txn, row.Name) {
			// Only the next run is replaced. One that has been attempted, and waits for a retry, continues.
			if o.Cause == CauseContinuous && o.State == OccurrencePending && o.Attempt == 0 {
				t.end(o, OccurrenceSkipped, "the task was changed")
			}
		}
	}
	t.scheduleContinuous(row)
}

// checkUpstream refuses a task that waits for a missing task or, directly or through others, for itself.
func (t *tx) checkUpstream(row *Task) *Error {
	for _, name := range row.Upstream() {
		if name == row.Name {
			return refuse(CodeInvalid, "task %s cannot depend on itself; use the continuous trigger to run it repeatedly", row.Name)
		}
		if get[*Task](t.txn, tableTasks, name) == nil {
			return refuse(CodeInvalid, "task %s waits for task %q, which does not exist; create it first", row.Name, clip(name, 64))
		}
	}

	// A new cycle needs a new trigger, and a task that waits for this one. Searching for each task of a chain would be quadratic.
	old := get[*Task](t.txn, tableTasks, row.Name)
	if old != nil && slices.Equal(old.Upstream(), row.Upstream()) || len(t.downstream(row.Name)) == 0 {
		return nil
	}

	path := FindCycle(row.Name, func(name string) []string {
		if name == row.Name {
			return row.Upstream()
		}
		if task := get[*Task](t.txn, tableTasks, name); task != nil {
			return task.Upstream()
		}
		return nil
	})
	if path != nil {
		return refuse(CodeInvalid, "%s", CycleMessage(path))
	}
	return nil
}

// FindCycle returns a chain of tasks through which the named task would trigger itself, or nil. The chain starts and ends with that
// task. upstream returns the tasks that trigger a given task.
func FindCycle(name string, upstream func(name string) []string) []string {
	seen := map[string]bool{}
	var search func(path []string, at string) []string
	search = func(path []string, at string) []string {
		path = append(path, at)
		for _, up := range upstream(at) {
			if up == name {
				return append(path, up)
			}
			if seen[up] {
				continue
			}
			seen[up] = true
			if found := search(path, up); found != nil {
				return found
			}
		}
		return nil
	}
	path := search(nil, name)
	slices.Reverse(path) // The search went upstream, so reverse the path to put it in the order of the runs.
	return path
}

// CycleMessage returns the rejection message for a cycle found by FindCycle.
func CycleMessage(path []string) string {
	return "the tasks would start each other for ever: " + strings.Join(path, " -> ")
}

// downstream returns the tasks that depend on the named task.
func (t *tx) downstream(name string) []string {
	var out []string
	for next := range scan[*Task](t.txn, tableTasks, indexAfter, name) {
		out = append(out, next.Name)
	}
	return out
}
