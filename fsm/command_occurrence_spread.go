package fsm

import (
	"slices"
)

// SpreadOccurrence creates one occurrence per Place for a task that runs on all nodes or engines. It applies to a due time that has
// no row yet, or replaces a pending occurrence. The first occurrence keeps the due time, and the others follow at intervals of one
// nanosecond.
type SpreadOccurrence struct {
	OccurrenceID
	Places []Place
}

// MaxPlaces is the maximum length of SpreadOccurrence.Places.
const MaxPlaces = 256

func (*SpreadOccurrence) kind() Kind { return KindSpreadOccurrence }

func (c *SpreadOccurrence) apply(t *tx) *Error {
	task := get[*Task](t.txn, tableTasks, c.Task)
	if task == nil {
		return noTask(c.Task)
	}
	if err := t.checkPlaces(task, c.Places); err != nil {
		return err
	}
	base := t.occurrence(c.Task, c.Due)
	if base == nil {
		var err *Error
		if base, err = t.dueNow(task, c.Due); err != nil {
			return err
		}
	} else if base.State != OccurrencePending || base.Attempt > 0 || base.Of != 0 {
		return refuse(CodeConflict, "task %s: the occurrence is %s, and cannot be spread", c.Task, base.State)
	}
	due := c.Due
	for i, place := range c.Places {
		row := *base
		if row.Modified = t.rev; i > 0 {
			row.Created = t.now
			row.Meta = t.fresh()
			for due++; t.occurrence(c.Task, due) != nil; {
				due++
			}
		}
		row.Due, row.Of, row.Only, row.State = due, c.Due, place, OccurrencePending
		t.put(tableOccurrences, &row)
		t.moveCursor(task, &row)
		task = get[*Task](t.txn, tableTasks, c.Task)
	}
	return nil
}

func (t *tx) checkPlaces(task *Task, places []Place) *Error {
	if task.Spread == SpreadOne || len(places) == 0 || len(places) > MaxPlaces {
		return refuse(CodeInvalid, "task %s: it cannot run on %d places together", task.Name, len(places))
	}
	for i, p := range places {
		if get[*Node](t.txn, tableNodes, string(p.Node)) == nil {
			return t.noNode(string(p.Node))
		}
		if slices.Contains(places[:i], p) {
			return refuse(CodeInvalid, "task %s: node %s is named twice", task.Name, p.Node)
		}
	}
	return nil
}
