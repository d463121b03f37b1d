package fsm

import (
	"slices"
	"strings"
	"sync/atomic"
)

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
	case last.changes > now.changes: // the cached list belongs to a newer view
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
