package fsm

import (
	"iter"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// Task returns a task, or nil.
func (v View) Task(name string) *Task { return get[*Task](v.txn, tableTasks, name) }

// Tasks returns all tasks, sorted by name.
func (v View) Tasks() []*Task { return slices.Clone(v.tasks.of(v)) }

// TasksAfter returns the tasks that depend on the named task, sorted by name.
func (v View) TasksAfter(name string) []*Task {
	return collect(scan[*Task](v.txn, tableTasks, indexAfter, name))
}

// Occurrence returns one occurrence, or nil.
func (v View) Occurrence(id OccurrenceID) *Occurrence {
	return get[*Occurrence](v.txn, tableOccurrences, dueKey(id.Task, id.Due))
}

// Occurrences returns a task's occurrences, sorted by due time.
func (v View) Occurrences(task string) []*Occurrence { return occurrencesOf(v.txn, task) }

// LatestOccurrences iterates over a task's occurrences, latest due time first.
func (v View) LatestOccurrences(task string) iter.Seq[*Occurrence] {
	return v.reversed(indexID, append([]byte(task), 0))
}

// reversed iterates backward over the occurrences whose keys in an index have a prefix.
func (v View) reversed(index string, prefix []byte) iter.Seq[*Occurrence] {
	return func(yield func(*Occurrence) bool) {
		it, err := v.txn.GetReverse(tableOccurrences, index+"_prefix", prefix)
		if err != nil {
			panic(err)
		}
		for raw := it.Next(); raw != nil && yield(raw.(*Occurrence)); raw = it.Next() { //nolint:revive // the condition does the work
		}
	}
}

// EndedSince iterates over the occurrences of all tasks that ended at or after t, earliest first.
func (v View) EndedSince(t time.Time) iter.Seq[*Occurrence] {
	return func(yield func(*Occurrence) bool) {
		it, err := v.txn.LowerBound(tableOccurrences, indexEnded, uint64(max(0, StampOf(t)))) //nolint:gosec // it is not negative
		if err != nil {
			panic(err)
		}
		for raw := it.Next(); raw != nil && yield(raw.(*Occurrence)); raw = it.Next() { //nolint:revive // the condition does the work
		}
	}
}

// LatestEnded iterates over the occurrences of all tasks that have ended, latest first.
func (v View) LatestEnded() iter.Seq[*Occurrence] { return v.reversed(indexEnded, nil) }

// OpenOf returns a task's unfinished occurrences, sorted by due time.
func (v View) OpenOf(task string) []*Occurrence { return openOf(v.txn, task) }

// LastOccurrence returns the task's occurrence with the latest due time, or nil.
func (v View) LastOccurrence(task string) *Occurrence {
	raw, err := v.txn.Last(tableOccurrences, indexID+"_prefix", append([]byte(task), 0))
	if err != nil {
		panic(err)
	}
	o, _ := raw.(*Occurrence)
	return o
}

// LastRun returns the task's latest occurrence that succeeded, failed, was lost or was missed, or nil. It ignores skipped and
// canceled occurrences, which say nothing about whether the task works.
func (v View) LastRun(task string) *Occurrence {
	ran := func(o *Occurrence) bool { return o.State == OccurrenceSucceeded || o.State.Failed() }
	if last := v.LastOccurrence(task); last == nil || ran(last) { // the common case, which is faster than iterating
		return last
	}
	for o := range v.LatestOccurrences(task) {
		if ran(o) {
			return o
		}
	}
	return nil
}

// OpenOccurrences returns the unfinished occurrences of all tasks.
func (v View) OpenOccurrences() []*Occurrence {
	return collect(scan[*Occurrence](v.txn, tableOccurrences, indexOpen+"_prefix", []byte(nil)))
}

// RunsOn returns the unfinished occurrences that are assigned to a node.
func (v View) RunsOn(node peer.ID) []*Occurrence {
	return slices.DeleteFunc(v.OpenOccurrences(), func(o *Occurrence) bool { return o.Node != node || o.State == OccurrencePending })
}

// taskList caches the sorted list of all tasks, because walking a tree of 10,000 tasks takes milliseconds. A reader takes the most
// recently built list and looks up only the tasks that have changed since. The cache is not replicated. A taskList value is
// immutable, and as with journal, only the newest value may be appended to.
type taskList struct {
	changed []string // names of recently stored or deleted tasks, oldest first
	dropped int      // number of earlier changes that are no longer in changed
	last    *atomic.Pointer[listedTasks]
}

// listedTasks is the list of all tasks as of a given number of changes.
type listedTasks struct {
	rows    []*Task
	changes int
}

// maxTaskChanges limits taskList.changed. Looking up more names would take as long as walking the tree.
const maxTaskChanges = 512

func newTaskList() taskList { return taskList{last: new(atomic.Pointer[listedTasks])} }

// note adds a change.
func (l taskList) note(name string) taskList {
	if len(l.changed) == maxTaskChanges {
		l.changed, l.dropped = l.changed[1:], l.dropped+1
	}
	l.changed = append(l.changed, name)
	return l
}

// of returns the tasks of v, which must be the view that holds l. The caller must not modify the slice.
func (l taskList) of(v View) []*Task {
	last, now := l.last.Load(), &listedTasks{changes: l.dropped + len(l.changed)}
	switch {
	case last == nil || last.changes < l.dropped:
		now.rows = all[*Task](v.txn, tableTasks)
	case last.changes > now.changes: // The cached list belongs to a newer view, so read the table and leave the cache alone.
		return all[*Task](v.txn, tableTasks)
	case last.changes == now.changes:
		return last.rows
	default:
		now.rows = withChanges(last.rows, l.changed[last.changes-l.dropped:], v.Task)
	}
	l.last.CompareAndSwap(last, now)
	return now.rows
}

// withChanges returns a copy of the sorted rows in which the named tasks are updated. current returns a task's new row, or nil if
// the task was deleted.
func withChanges(rows []*Task, names []string, current func(string) *Task) []*Task {
	out := make([]*Task, 0, len(rows)+len(names))
	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
		at, found := slices.BinarySearchFunc(rows, name, func(t *Task, name string) int { return strings.Compare(t.Name, name) })
		if out, rows = append(out, rows[:at]...), rows[at:]; found {
			rows = rows[1:]
		}
		if t := current(name); t != nil {
			out = append(out, t)
		}
	}
	return append(out, rows...)
}
