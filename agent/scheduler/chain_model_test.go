package scheduler

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
)

// chainModel runs a random graph of tasks through the planner and the state. It keeps its own account of each all-of trigger, with
// explicit sets of runs, and compares it with the runs that the state creates.
type chainModel struct {
	*model
	roots   []string
	gates   map[string]*gate // by dependent task
	before  fsm.View         // the state before the latest command
	decided int
}

// gate is the model's account of one all-of trigger.
type gate struct {
	tasks     []string
	ancestors []string        // they include tasks
	succeeded map[string]bool // since the last dependent run
	later     map[string]bool // successes of runs that were not awaited, while the gate was complete
	complete  bool
	awaited   map[fsm.OccurrenceID]bool // a zero due time stands for the run that a complete gate is about to create
}

func runOf(o *fsm.Occurrence) fsm.OccurrenceID {
	return fsm.OccurrenceID{Task: o.Task, Due: cmp.Or(o.Of, o.Due)}
}

// newChainModel builds branches of unequal length below one or two roots, and joins them with all-of triggers, which may be nested.
func newChainModel(t *testing.T, seed uint64, every time.Duration) *chainModel {
	m := &chainModel{model: newModel(t, seed), gates: map[string]*gate{}}
	m.names = nil
	ancestors := map[string][]string{}
	add := func(name string, upstream []string, trigger string) {
		task := fsm.Task{Name: name, Document: name, Attempts: 1 + m.r.IntN(2), Timeout: time.Hour, CatchUp: 24 * time.Hour}
		task.Spread = either(m.r, fsm.SpreadOne, fsm.SpreadOne, fsm.SpreadOne, fsm.SpreadInTurn)
		task.Triggers = triggers(trigger)
		m.must(&fsm.PutTask{Task: task})

		m.names = append(m.names, name)
		for _, up := range upstream {
			ancestors[name] = slices.Concat(ancestors[name], ancestors[up], []string{up})
		}
	}

	for i := range 1 + m.r.IntN(2) {
		m.roots = append(m.roots, fmt.Sprint("root", i))
		add(m.roots[i], nil, "every "+every.String())
	}

	var ends []string
	for i := range 3 {
		end := m.roots[i%len(m.roots)]
		for k := range m.r.IntN(3) + min(i, 1) {
			name := fmt.Sprintf("step%d%d", i, k)
			add(name, []string{end}, "after "+end)
			end = name
		}
		ends = append(ends, end)
	}

	join := func(name string, tasks ...string) {
		add(name, tasks, fmt.Sprintf("all-of %s within 720h", strings.Join(tasks, " ")))
		m.gates[name] = &gate{tasks: tasks, ancestors: ancestors[name], succeeded: map[string]bool{}, later: map[string]bool{}}
	}
	if m.r.IntN(2) == 0 {
		join("report", ends...)
	} else {
		join("inner", ends[:2]...)
		join("report", "inner", ends[2])
	}

	// With one slot, runs that are due together wait for each other before they have a row.
	m.must(&fsm.SetSetting{Key: "scheduler.parallel", Value: either(m.r, "1", "4")})
	m.must(&fsm.SetSetting{Key: "scheduler.queue_limit", Value: "24h"})
	for _, n := range m.nodes[1+m.r.IntN(3):] {
		n.status = "failed"
	}

	m.before = m.truth.View()
	m.after = func(fsm.Command, fsm.Result) { m.observe(m.truth.View()) }
	return m
}

// observe updates the gates from the difference that one command has made.
func (m *chainModel) observe(v fsm.View) {
	var ended *fsm.Occurrence
	var created []*fsm.Occurrence
	for _, name := range m.names {
		for _, o := range v.Occurrences(name) {
			old := m.before.Occurrence(o.ID())
			isTriggered := o.Cause == fsm.CauseAfter || o.Cause == fsm.CauseAllOf
			switch {
			case old == nil && isTriggered && o.Of == 0:
				created = append(created, o)
			case o.State.Terminal() && (old == nil || !old.State.Terminal()):
				ended = o
			}
		}
	}
	m.before = v

	isOpenPart := func(o *fsm.Occurrence) bool { return runOf(o) == runOf(ended) }
	if ended != nil && !slices.ContainsFunc(v.OpenOf(ended.Task), isOpenPart) {
		m.runEnded(v, ended, created)
	}
	for _, o := range created {
		if o.Cause == fsm.CauseAllOf {
			m.gateDecided(v, o)
		}
	}

	// A disagreement would otherwise show only in a few seeds, and rounds later.
	for name, g := range m.gates {
		if waits := v.Task(name).Triggers[0].Round.Waits(); waits != g.complete {
			m.fail("the trigger of task %s has a complete round: %t, want %t", name, waits, g.complete)
		}
	}
}

// resultOf returns whether all parts of a run have succeeded, and whether any has started or was missed.
func resultOf(v fsm.View, run fsm.OccurrenceID) (succeeded, counts bool) {
	succeeded = true
	for _, o := range v.Occurrences(run.Task) {
		if runOf(o) == run {
			succeeded = succeeded && o.State == fsm.OccurrenceSucceeded
			counts = counts || o.Started != 0 || o.State.Failed() || len(o.History) > 0
		}
	}
	return succeeded, counts
}

func (m *chainModel) runEnded(v fsm.View, o *fsm.Occurrence, created []*fsm.Occurrence) {
	run := runOf(o)
	succeeded, counts := resultOf(v, run)
	var next []fsm.OccurrenceID
	for _, child := range created {
		if child.Cause == fsm.CauseAfter {
			next = append(next, doneBy(v, child)...)
		}
	}

	// A gate follows those that it depends on, so that it sees them complete.
	for _, name := range m.names {
		g := m.gates[name]
		if g == nil {
			continue
		}

		isLater := g.complete && !g.awaited[run]
		g.replace(run, next)
		switch {
		case !counts || !slices.Contains(g.tasks, o.Task):
		case !succeeded:
			maps.Copy(g.succeeded, g.later)
			delete(g.succeeded, o.Task)
			g.later, g.complete, g.awaited = map[string]bool{}, false, nil
			m.replaceGate(name, nil)
		case isLater:
			g.later[o.Task] = true
		default:
			g.succeeded[o.Task] = true
			m.completeIfAllPresent(v, name)
			if g.complete {
				next = append(next, fsm.OccurrenceID{Task: name})
			}
		}
	}
}

// doneBy returns the run that does the work of a triggered run. If it was skipped, that is one that has not begun yet, or none.
func doneBy(v fsm.View, o *fsm.Occurrence) []fsm.OccurrenceID {
	if o.State == fsm.OccurrencePending {
		return []fsm.OccurrenceID{o.ID()}
	}
	for _, other := range v.OpenOf(o.Task) {
		if other.Cause == o.Cause && other.Attempt == 0 && other.Of == 0 && !v.Task(o.Task).Paused {
			return []fsm.OccurrenceID{other.ID()}
		}
	}
	return nil
}

// replace makes the gate wait for next instead of run, if it waits for run.
func (g *gate) replace(run fsm.OccurrenceID, next []fsm.OccurrenceID) {
	if !g.awaited[run] {
		return
	}

	delete(g.awaited, run)
	for _, id := range next {
		if slices.Contains(g.ancestors, id.Task) {
			g.awaited[id] = true
		}
	}
}

func (m *chainModel) replaceGate(name string, next []fsm.OccurrenceID) {
	for _, g := range m.gates {
		g.replace(fsm.OccurrenceID{Task: name}, next)
	}
}

func (m *chainModel) completeIfAllPresent(v fsm.View, dependent string) {
	g := m.gates[dependent]
	if g.complete || len(g.succeeded) < len(g.tasks) {
		return
	}

	// The model keeps no order of tasks. The tests in chain_order_test.go check when a trigger may hold back its round for that reason.
	if v.Task(dependent).Triggers[0].OutOfStep() != "" {
		return
	}

	g.complete, g.awaited = true, map[fsm.OccurrenceID]bool{}
	for _, name := range g.ancestors {
		for _, o := range v.OpenOf(name) {
			g.awaited[runOf(o)] = true
		}
		if inner := m.gates[name]; inner != nil && inner.complete {
			g.awaited[fsm.OccurrenceID{Task: name}] = true
		}

		task := v.Task(name)
		for due, err := Due(*task, task.Cursor.Time()); err == nil && !due.After(v.At()); due, err = Due(*task, due) {
			g.awaited[fsm.OccurrenceID{Task: name, Due: fsm.StampOf(due)}] = true
		}
	}
}

// gateDecided checks the record that an all-of trigger has created.
func (m *chainModel) gateDecided(v fsm.View, o *fsm.Occurrence) {
	g := m.gates[o.Task]
	if !g.complete {
		m.fail("task %s was started although only %v have succeeded, want all of %v", o.Task, g.succeeded, g.tasks)
	}
	if len(g.awaited) > 0 {
		m.fail("task %s was started early, want it to wait for %v", o.Task, slices.Collect(maps.Keys(g.awaited)))
	}

	m.decided++
	m.replaceGate(o.Task, doneBy(v, o))
	g.succeeded, g.later, g.complete = g.later, map[string]bool{}, false
	m.completeIfAllPresent(v, o.Task)
}

// step lets a second pass, plans, and advances some runs. A run fails with a probability of one in failEvery, or never if that is 0.
func (m *chainModel) step(failEvery int) {
	time.Sleep(time.Second + time.Duration(m.r.IntN(1000)))
	if m.r.IntN(20) == 0 {
		m.restore()
		m.leader = newLeader(m.leader.Scheduler, m.leader.term+1)
	}
	// A leader that is slow or being elected leaves several results to one round.
	if m.r.IntN(4) > 0 {
		m.plan()
	}

	for _, o := range m.truth.View().OpenOccurrences() {
		var cmd fsm.Command
		switch {
		case o.State == fsm.OccurrenceClaimed:
			cmd = &fsm.StartOccurrence{OccurrenceID: o.ID(), Fence: o.Fence, Node: o.Node}
		case o.State == fsm.OccurrenceStarted && m.r.IntN(3) == 0:
			succeeds := failEvery == 0 || m.r.IntN(failEvery) > 0
			cmd = &fsm.FinishOccurrence{OccurrenceID: o.ID(), Fence: o.Fence, Node: o.Node, Succeeded: succeeds, Error: "e"}
		default:
			continue
		}
		m.note("work %T %+v", cmd, cmd)
		m.must(cmd)
	}
}

// disturb does what an operator might: it reruns or tests a task, or cancels a run.
func (m *chainModel) disturb() {
	time.Sleep(time.Millisecond) // A run that is due in the very instant at which a gate becomes complete counts as awaited.

	name := either(m.r, m.names...)
	var cmd fsm.Command = &fsm.RequestRun{Task: name}
	if open := m.truth.View().OpenOf(name); len(open) > 0 && m.r.IntN(2) == 0 {
		cmd = &fsm.CancelOccurrence{OccurrenceID: open[0].ID()}
	}
	m.note("operate %T %+v", cmd, cmd)
	m.do(cmd)
}

// finish runs everything that is open to its end. No complete gate may then be left undecided.
func (m *chainModel) finish(failEvery int) {
	for m.plan(); len(m.truth.View().OpenOccurrences()) > 0; m.plan() {
		m.step(failEvery)
	}

	for name, g := range m.gates {
		if g.complete {
			m.fail("all tasks before %s have succeeded and nothing is open, but it has no record; want a run", name)
		}
	}
}

// awaitRound sleeps until the roots are due.
func (m *chainModel) awaitRound() {
	root := m.truth.View().Task(m.roots[0])
	due, err := Due(*root, time.Now())
	if err != nil {
		m.fail("the first root is never due: %v", err)
	}
	time.Sleep(time.Until(due))
}

func eachChainSeed(t *testing.T, test func(t *testing.T, seed uint64)) {
	t.Helper()
	for seed := range testtier.Size[uint64](6, 300) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { bubble(t, func(t *testing.T) { test(t, seed) }) })
	}
}

// TestRoundAfterDisturbedOnesStartsOneReportAtItsEnd leaves outdated successes behind, through failures, reruns and test runs. The next
// round must still be in step.
func TestRoundAfterDisturbedOnesStartsOneReportAtItsEnd(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	eachChainSeed(t, func(t *testing.T, seed uint64) {
		m := newChainModel(t, seed, 24*time.Hour)
		for range 4 {
			m.awaitRound()
			m.finish(3)
			for range m.r.IntN(3) {
				m.disturb()
				m.finish(3)
			}

			m.awaitRound()
			began := fsm.StampOf(time.Now())
			m.finish(0)
			m.wantOneReportAtTheEnd(began)
		}
	})
}

// wantOneReportAtTheEnd checks a round without failures from the history alone.
func (m *chainModel) wantOneReportAtTheEnd(began fsm.Stamp) {
	v := m.truth.View()
	isEarlier := func(o *fsm.Occurrence) bool { return o.Created < began || o.ID() != runOf(o) }
	reports := slices.DeleteFunc(v.Occurrences("report"), isEarlier)
	if len(reports) != 1 || reports[0].State != fsm.OccurrenceSucceeded {
		m.fail("the round has %d records of the report, want one that has succeeded", len(reports))
	}

	for _, name := range m.gates["report"].ancestors {
		if last := v.LastOccurrence(name); last.Created < began || last.Modified > reports[0].Asked {
			m.fail("the report was created before task %s had ended in its round", name)
		}
	}
}

// TestNoDependentRunIsCreatedEarlyWhileRoundsOverlap schedules rounds faster than they end. They must not starve the report either.
func TestNoDependentRunIsCreatedEarlyWhileRoundsOverlap(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	eachChainSeed(t, func(t *testing.T, seed uint64) {
		m := newChainModel(t, seed, 20*time.Second)
		for range 200 {
			if m.r.IntN(10) == 0 {
				m.disturb()
			}
			m.step(8)
		}

		m.must(&fsm.SetSetting{Key: "scheduler.parallel", Value: "16"}) // Only the triggers are on trial, not the lack of slots.
		decided := m.decided
		for steps := 0; m.decided < decided+len(m.gates)+1; steps++ {
			if steps == 1000 {
				m.fail("all-of triggers have fired %d times in %d steps without failures, want more", m.decided-decided, steps)
			}
			m.step(0)
		}
	})
}
