package fsm

import (
	"cmp"
	"slices"
)

// Tasks that are due one after the other can pair with each other in two ways. After a failure or a run by hand, a success of the later
// one is left over, the earlier one completes the next round, and the chain would stay a round behind. So from levelOrder, an all-of
// trigger remembers the order of its last undisturbed round, and returns to it after a disturbance. See ADR 0132.

// TaskOrder is what an all-of trigger knows about the runs of its tasks.
type TaskOrder struct {
	Tasks     []Predecessor // like Trigger.Tasks, or empty
	Disturbed bool          // a run was requested by hand, or a success was lost, since the last round that the schedules completed
}

// Predecessor describes one task of an all-of trigger.
type Predecessor struct {
	Turn    Turn  // in the last undisturbed round
	Due     Stamp // the ChainDue of its latest success
	ByHand  bool  // that run was started by hand, or by a run that was
	Test    bool  // and it neither made up for a lost success, nor replaced one of this round
	Usual   bool  // or the task has no schedule now, so its turn does not apply
	Repeats bool  // it has succeeded more than once in this round
	Lapsed  bool  // it has lost a success since its latest one
}

// Turn says when a task was due within a round.
type Turn uint8

// Tasks that are due together can all be last.
const (
	TurnAny   Turn = iota // unknown, or the task is more frequent than the trigger
	TurnEarly             // before another task
	TurnLast
)

// IsByHand reports whether a person has requested the run, or the first run of its chain.
func (o *Occurrence) IsByHand() bool { return o.ByHand || o.Manual && o.Cause == CauseTime }

func (o TaskOrder) isKnown() bool {
	return slices.ContainsFunc(o.Tasks, func(p Predecessor) bool { return p.Turn == TurnLast })
}

// isLeftOver reports whether a disturbance has left the success of a last task behind that of an early one.
func (o TaskOrder) isLeftOver(p Predecessor) bool {
	overtakes := func(other Predecessor) bool { return other.Turn == TurnEarly && !other.ByHand && other.Due > p.Due }
	isLast := p.Turn == TurnLast && !p.Usual
	return o.Disturbed && isLast && slices.ContainsFunc(o.Tasks, overtakes)
}

// editable returns a copy of the order for a trigger with n tasks.
func (o TaskOrder) editable(n int) TaskOrder {
	tasks := make([]Predecessor, n)
	copy(tasks, o.Tasks)
	return TaskOrder{Tasks: tasks, Disturbed: o.Disturbed}
}

// forget discards the turns, because the tasks or their schedules have changed.
func (o *TaskOrder) forget() {
	for i := range o.Tasks {
		o.Tasks[i].Turn = TurnAny
	}
}

// hasAll reports whether the trigger holds a success of each of its tasks.
func (g *Trigger) hasAll() bool { return len(g.Met) > 0 && !slices.Contains(g.Met, 0) }

// OutOfStep returns the task that must succeed again although the trigger holds a success of each, or "".
func (g *Trigger) OutOfStep() string {
	if !g.hasAll() || g.Round.Waits() {
		return ""
	}

	all, isKnown := g.Order.Tasks, g.Order.isKnown()
	hasScheduled := slices.ContainsFunc(all, func(p Predecessor) bool { return !p.ByHand })
	for i, p := range all {
		// A test run would otherwise decide the order, which then lasts.
		isLoneTest := !isKnown && p.Test && hasScheduled
		if isLoneTest || g.Order.isLeftOver(p) {
			return g.Tasks[i]
		}
	}
	return ""
}

// withOrderedSuccess is withSuccess from levelOrder. mayBeTest means that the task usually starts by itself.
func (g Trigger) withOrderedSuccess(at int, run *Occurrence, mayBeTest bool, now Stamp) Trigger {
	wasWaiting, byHand := g.Round.Waits(), run.IsByHand()
	holdsOne := len(g.Met) > 0 && g.Met[at] != 0

	g.Order = g.Order.editable(len(g.Tasks))
	g.Order.Disturbed = g.Order.Disturbed || byHand
	p := &g.Order.Tasks[at]
	replacesScheduled := holdsOne && !p.ByHand && !wasWaiting
	isRerun := p.Lapsed || holdsOne && !p.Test
	*p = Predecessor{
		Turn: p.Turn, Due: run.ChainDue(), ByHand: byHand,
		Test:    byHand && mayBeTest && !isRerun,
		Usual:   byHand && !mayBeTest,
		Repeats: p.Repeats || replacesScheduled && !byHand,
	}

	// The last task always completes a round, or a task that has become frequent could starve the trigger. So does a rerun.
	g = g.withSuccess(at, run.ChainDue(), now)
	completes := g.Order.isKnown() && (byHand || p.Turn == TurnLast)
	if wasWaiting || completes {
		return g
	}
	return g.inStep()
}

// inStep returns the trigger without the round that it has just completed, if one of its tasks must succeed again first.
func (g Trigger) inStep() Trigger {
	held := g
	held.Round = Round{}
	if held.OutOfStep() != "" {
		return held
	}
	return g
}

// endsByHand reports whether the latest of the successes was requested by hand.
func (o TaskOrder) endsByHand() bool {
	return len(o.Tasks) > 0 && slices.MaxFunc(o.Tasks, func(a, b Predecessor) int { return cmp.Compare(a.Due, b.Due) }).ByHand
}

// afterRound returns the order once a round has been decided. isMissed means that its successes were too far apart, and overlaps that some
// of the next round have already taken their place in o.
func (o TaskOrder) afterRound(isMissed, overlaps bool) TaskOrder {
	if len(o.Tasks) == 0 {
		return o
	}

	next := o.editable(len(o.Tasks))
	hasByHand := slices.ContainsFunc(o.Tasks, func(p Predecessor) bool { return p.ByHand })

	// A second miss in a row ends the disturbance, because the remembered order may no longer fit the trigger's span.
	isFirstMiss := isMissed && !o.Disturbed
	next.Disturbed = hasByHand || isFirstMiss || slices.ContainsFunc(o.Tasks, o.isLeftOver)
	if isMissed {
		for i := range next.Tasks {
			next.Tasks[i].Lapsed = true
		}
		return next
	}

	var last Stamp
	for _, p := range o.Tasks {
		if !p.Repeats {
			last = max(last, p.Due)
		}
	}

	isTypical := !hasByHand && !overlaps && (!o.Disturbed || !o.isKnown())
	for i, p := range o.Tasks {
		next.Tasks[i].Repeats = false
		if isTypical {
			next.Tasks[i].Turn = p.turnBefore(last)
		}
	}
	return next
}

// turnBefore returns the task's turn in a round whose last task was due at a time.
func (p Predecessor) turnBefore(last Stamp) Turn {
	switch {
	case p.Repeats:
		return TurnAny
	case p.Due < last:
		return TurnEarly
	}
	return TurnLast
}

// disturb tells the all-of triggers after some tasks that these have lost a success.
func (t *tx) disturb(tasks ...string) {
	t.editOrders(tasks, func(o *TaskOrder, at int) { o.Disturbed, o.Tasks[at].Lapsed = true, true })
}

// disturbIfFailed is disturb for those tasks whose failures no run has made up for. Their next run by hand is then no test run.
func (t *tx) disturbIfFailed(tasks ...string) {
	t.disturb(slices.DeleteFunc(slices.Clone(tasks), func(name string) bool {
		f := get[*Failures](t.txn, tableFailures, name)
		return f == nil || len(f.Open) == 0
	})...)
}

// noteEdit updates the orders that depend on a task which has just been stored. old is nil for a new task.
func (t *tx) noteEdit(old, row *Task) {
	hasSameChain := old != nil && slices.Equal(old.Upstream(), row.Upstream())
	if !hasSameChain {
		t.disturbIfFailed(row.Upstream()...)
	}
	if old != nil && (!hasSameChain || !sameSchedule(old, row)) {
		t.editOrders([]string{row.Name}, func(o *TaskOrder, _ int) { o.forget() })
	}
}

// editOrders calls edit for each place at which an all-of trigger names one of some tasks, or a task further down their chains.
func (t *tx) editOrders(tasks []string, edit func(o *TaskOrder, at int)) {
	if levelIn(t.txn) < levelOrder {
		return
	}

	names, isAffected := reachable(tasks, t.downstream)
	for _, name := range names {
		task := get[*Task](t.txn, tableTasks, name)
		if task == nil { // The run of a removed task has ended.
			continue
		}

		for i, g := range task.Triggers {
			if g.Kind != TriggerAllOf {
				continue
			}

			was := g.Order
			g.Order = was.editable(len(g.Tasks))
			for at, earlier := range g.Tasks {
				if isAffected[earlier] {
					edit(&g.Order, at)
				}
			}
			if g.Order.Disturbed != was.Disturbed || !slices.Equal(g.Order.Tasks, was.Tasks) {
				task = t.setTrigger(task, i, g)
			}
		}
	}
}

// noteResume disturbs all triggers if the former value of a setting, which may be nil, has paused all tasks.
func (t *tx) noteResume(old *Setting) {
	if old == nil || old.Key != string(SchedulerPause) || old.Value == "" {
		return
	}

	t.disturb(t.taskNames()...)
}

func (t *tx) taskNames() (names []string) {
	for task := range each[*Task](t.txn, tableTasks) {
		names = append(names, task.Name)
	}
	return names
}

// startsByItself reports whether a recurring trigger leads to a task. If none does, a run by hand is its usual way to start, and no test.
func (t *tx) startsByItself(name string) (recurs bool) {
	reachable([]string{name}, func(name string) (earlier []string) {
		task := get[*Task](t.txn, tableTasks, name)
		if task == nil || task.Paused {
			return nil
		}

		recurs = recurs || task.Cron != "" || task.Every != 0
		for _, g := range task.Triggers {
			if hasEnded := g.End != 0 && t.now >= g.End; !g.Off && !hasEnded {
				recurs = recurs || g.Kind == TriggerCron || g.Kind == TriggerEvery || g.Kind == TriggerContinuous
				earlier = append(earlier, g.Tasks...)
			}
		}
		return earlier
	})
	return recurs
}

// reachable returns some tasks and all that next leads to from them, as a list and as a set.
func reachable(from []string, next func(string) []string) (names []string, has map[string]bool) {
	has = map[string]bool{}
	for queue := slices.Clone(from); len(queue) > 0; queue = queue[1:] {
		if name := queue[0]; !has[name] {
			has[name] = true
			names = append(names, name)
			queue = append(queue, next(name)...)
		}
	}
	return names, has
}
