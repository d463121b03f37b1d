package fsm

import (
	"cmp"
	"slices"
	"strings"

	"github.com/hashicorp/go-memdb"

	"github.com/ushercluster/usher/fsm/peer"
)

// The command that ends a run also records what that means for its task. Warnings, alerts, metrics and lists all read this record,
// because the history cannot answer the question: runs end out of order, and old ones are evicted. See ADR 0118.

// Failures records the failed runs of a task that no later run has made up for.
type Failures struct {
	Meta
	Task     string
	Open     []Failure // at most one for each set of values, in the order in which they ended
	Omitted  int       // failures that were dropped from Open at its limit; only an acknowledgment resets it
	Last     Failure   // the latest failure, even if it is over; zero if there was none
	Replaced Stamp     // the first due time of the latest run that was canceled for its successor, unless one has succeeded since
}

// Failure describes a run that failed, was lost or missed, or was the second in a row to be canceled for its successor.
type Failure struct {
	Due     Stamp // identifies the occurrence; for a spread run, the part that failed last
	Of      Stamp // see Occurrence.Of
	State   OccurrenceState
	Node    peer.ID
	Nodes   []string // for a spread run, the sorted names of the nodes on which it has failed
	Values  []Pair   // of an external run, sorted; other runs all count as the same work
	Error   string
	Ended   Stamp
	First   Stamp  // when runs with these values began to fail
	Created uint64 // the revision that created the run; only an attempt that was claimed later makes up for it
}

const (
	// MaxFailures limits Failures.Open.
	MaxFailures     = 16
	maxFailureError = 512

	// ReasonSuperseded begins the reason with which the scheduler cancels a run for its successor.
	ReasonSuperseded = "replaced by the next run"

	taskFailedPrefix = "task_failed/" // the ID of the warning api.WarnTaskFailed, without the task's name
)

// NeedAttention reports whether the task has a failure that is not over. f may be nil.
func (f *Failures) NeedAttention() bool { return f != nil && len(f.Open)+f.Omitted > 0 }

// Failures returns the record of a task's failures, or nil. Below LevelFailures, it has only the task's last run.
func (v View) Failures(task string) *Failures {
	if levelIn(v.txn) < LevelFailures {
		return v.failuresOfLastRun(task)
	}
	return get[*Failures](v.txn, tableFailures, task)
}

// AllFailures returns the records of all tasks that have one, sorted by task. Some may need no attention.
func (v View) AllFailures() []*Failures {
	if levelIn(v.txn) < LevelFailures {
		return v.failuresOfLastRuns()
	}
	return all[*Failures](v.txn, tableFailures)
}

// failuresOfLastRuns derives the records from the history, for a cluster that has not stored them yet.
func (v View) failuresOfLastRuns() (out []*Failures) {
	previous := ""
	for o := range scan[*Occurrence](v.txn, tableOccurrences, indexFailed+"_prefix", []byte(nil)) {
		if o.Task == previous { // The index is sorted by task.
			continue
		}

		previous = o.Task
		if f := v.failuresOfLastRun(o.Task); f != nil {
			out = append(out, f)
		}
	}
	return out
}

func (v View) failuresOfLastRun(task string) *Failures {
	last := v.LastRun(task)
	if last == nil || !last.State.Failed() || v.Task(task) == nil {
		return nil
	}

	f := &Failures{Task: task}
	f.add(failureOf(v.txn, last))
	return f
}

// storeFailures stores the derived records when the cluster reaches LevelFailures, so that its warnings continue.
func (t *tx) storeFailures() {
	for _, f := range viewOf(t.txn).failuresOfLastRuns() {
		f.Meta = t.fresh()
		t.put(tableFailures, f)
	}
}

// recordResult updates a task's failures after one of its occurrences has ended.
func (t *tx) recordResult(o *Occurrence) {
	if levelIn(t.txn) < LevelFailures || get[*Task](t.txn, tableTasks, o.Task) == nil {
		return
	}

	row := Failures{Task: o.Task}
	if old := get[*Failures](t.txn, tableFailures, o.Task); old != nil {
		row = *old
		row.Open = slices.Clone(old.Open)
	}

	switch {
	// One failed part is enough. Waiting for the others would hide it for as long as they take.
	case o.State.Failed():
		failure := failureOf(t.txn, o)
		values := sortedValues(o.Values)
		isRepetition := slices.ContainsFunc(row.Open, func(old Failure) bool { return slices.Equal(old.Values, values) })
		if isRepetition { // A person who repeats an external run by hand has not broken the task's own schedule.
			failure.Values = values
		}
		row.add(failure)

	// A single slow run is what the policy is for. A second one shows that the task no longer finishes.
	case o.isSuperseded():
		run := cmp.Or(o.Of, o.Due)
		isSecond := row.Replaced != 0 && row.Replaced != run
		isFurtherPart := o.Of != 0 && row.Last.Of == o.Of
		row.Replaced = run
		if isSecond || isFurtherPart {
			row.add(failureOf(t.txn, o))
		}

	case len(row.Open) == 0 && row.Replaced == 0: // There is nothing that a success could end.
		return

	default:
		// Skipped runs, those that a person has canceled, and single parts say nothing about whether the task works.
		if state, _ := t.outcome(o); state != OccurrenceSucceeded {
			return
		}
		row.resolve(o)
	}

	row.Meta = t.changed(row.Meta)
	t.put(tableFailures, &row)
}

func (o *Occurrence) isSuperseded() bool {
	return o.State == OccurrenceCancelled && strings.HasPrefix(o.Cancel, ReasonSuperseded)
}

// failedNodes returns the names of the nodes on which a spread run has failed so far. It returns nil for other runs.
func failedNodes(txn *memdb.Txn, o *Occurrence) (names []string) {
	if o.Of == 0 {
		return nil
	}

	for _, part := range occurrencesOf(txn, o.Task) {
		hasFailed := part.State.Failed() || part.isSuperseded()
		if part.Of == o.Of && hasFailed {
			names = append(names, nodeName(txn, part.Only.Node))
		}
	}
	return sortedUnique(names)
}

func failureOf(txn *memdb.Txn, o *Occurrence) Failure {
	f := Failure{
		Due: o.Due, Of: o.Of, State: o.State, Node: cmp.Or(o.Node, o.Only.Node), Nodes: failedNodes(txn, o),
		Error: clip(o.Error, maxFailureError), Ended: o.Ended, First: o.Ended, Created: o.Meta.Created,
	}
	if o.Cause == CauseExternal {
		f.Values = sortedValues(o.Values)
	}

	// Snapshots lose an occurrence's Meta.Created, because its own field Created hides that. Nodes would disagree about it.
	if levelIn(txn) >= levelOrdered {
		f.Created = o.firstRevision()
	}
	return f
}

// firstRevision returns the revision at which the run was requested or triggered, or else first claimed, or else recorded as missed.
func (o *Occurrence) firstRevision() uint64 {
	claimed := o.Fence
	if len(o.History) > 0 {
		claimed = o.History[0].Fence
	}
	return cmp.Or(o.Asked, claimed, o.Modified)
}

func sortedValues(values []Pair) []Pair {
	return slices.SortedFunc(slices.Values(values), func(a, b Pair) int { return strings.Compare(a.Key, b.Key) })
}

// add records a failure in place of an earlier one with the same values.
func (f *Failures) add(next Failure) {
	isSameWork := func(old Failure) bool { return slices.Equal(old.Values, next.Values) }

	if i := slices.IndexFunc(f.Open, isSameWork); i >= 0 {
		next.First = f.Open[i].First
		next.Created = max(next.Created, f.Open[i].Created)
		f.Open = slices.Delete(f.Open, i, i+1)
	} else if f.Last.Ended != 0 && isSameWork(f.Last) { // Work that alternates between success and failure is not news each time.
		next.First = f.Last.First
	}

	// The failure without values stays, because it is about the task's own schedule.
	if len(f.Open) == MaxFailures {
		oldest := slices.IndexFunc(f.Open, Failure.hasValues)
		f.Open = slices.Delete(f.Open, oldest, oldest+1)
		f.Omitted++
	}

	f.Open = append(f.Open, next)
	f.Last = next
}

func (f Failure) hasValues() bool { return len(f.Values) > 0 }

// resolve drops the failures that a successful run makes up for.
func (f *Failures) resolve(success *Occurrence) {
	values := sortedValues(success.Values)
	isOtherWork := success.Cause == CauseExternal && len(values) > 0
	if !isOtherWork {
		f.Replaced = 0
	}

	f.Open = slices.DeleteFunc(f.Open, func(old Failure) bool {
		// A person may repeat an external run by hand, so the same values are enough.
		isSameWork := slices.Equal(old.Values, values) || !old.hasValues() && !isOtherWork
		return isSameWork && success.Fence > old.Created
	})
}

// acknowledgeFailures drops the failures of external runs that an acknowledged warning is about, because no run with their values may
// ever follow. A failure without values stays, as an acknowledged warning, until the task succeeds.
func (t *tx) acknowledgeFailures(warning string) {
	task, isAboutTask := strings.CutPrefix(warning, taskFailedPrefix)
	old := get[*Failures](t.txn, tableFailures, task)
	if !isAboutTask || old == nil {
		return
	}

	row := *old
	row.Modified = t.rev
	row.Open = slices.DeleteFunc(slices.Clone(old.Open), Failure.hasValues)
	row.Omitted = 0
	t.put(tableFailures, &row)
}

// redateFailures caps the times of failures when the clock is set back. Otherwise no acknowledgment would be later than they are.
func (t *tx) redateFailures(to Stamp) {
	capped := func(f Failure) Failure {
		f.Ended = min(f.Ended, to)
		f.First = min(f.First, to)
		return f
	}

	for _, old := range all[*Failures](t.txn, tableFailures) {
		row := *old
		row.Modified = t.rev
		row.Last = capped(old.Last)
		row.Open = nil
		for _, f := range old.Open {
			row.Open = append(row.Open, capped(f))
		}
		t.put(tableFailures, &row)
	}
}
