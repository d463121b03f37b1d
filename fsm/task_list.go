package fsm

import (
	"slices"
	"strings"
	"sync/atomic"
)

// taskList spares readers of all tasks the walk through their tree, which takes milliseconds for ten thousand: they take the
// list that somebody made last, and look up those that have changed since. It is no part of the state. Its value is immutable;
// as with a journal, only the newest may be added to.
type taskList struct {
	changed []string // names of those that were last stored or deleted, oldest first
	dropped int      // how many came before them
	last    *atomic.Pointer[listedTasks]
}

// listedTasks are all tasks after so many changes.
type listedTasks struct {
	rows    []*Task
	changes int
}

// maxTaskChanges bounds the names that are kept. To look up more takes as long as the walk.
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

// of are the tasks of the view that has this list. Nobody changes the slice.
func (l taskList) of(v View) []*Task {
	last, now := l.last.Load(), &listedTasks{changes: l.dropped + len(l.changed)}
	switch {
	case last == nil || last.changes < l.dropped:
		now.rows = all[*Task](v.txn, tableTasks)
	case last.changes > now.changes: // of a newer view
		return all[*Task](v.txn, tableTasks)
	case last.changes == now.changes:
		return last.rows
	default:
		now.rows = withChanges(last.rows, l.changed[last.changes-l.dropped:], v.Task)
	}
	l.last.CompareAndSwap(last, now)
	return now.rows
}

// withChanges are rows, sorted by name, with those that current gives for some names in place of theirs; it gives nil for one
// that is gone.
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
