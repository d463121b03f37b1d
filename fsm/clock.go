package fsm

import (
	"time"
)

// SetClock makes the state's clock jump. It is needed if the nodes' clocks have jumped, or if a wrong clock has moved the state
// ahead of them. The timestamps of entries never jump by themselves; see docs/adr/0031.
//
// Running timers restart. Anything that expired while the clock was ahead stays expired, so a rejected token does not become valid
// again.
type SetClock struct{ To Stamp }

func (*SetClock) kind() Kind { return KindSetClock }

func (c *SetClock) auditSummary() (string, string) {
	return "cluster", "to " + c.To.Time().Format(time.RFC3339Nano)
}

func (c *SetClock) apply(t *tx) *Error {
	cluster := t.cluster()
	switch {
	case cluster == nil:
		return refuse(CodeNotFound, "there is no cluster yet")
	case c.To < cluster.Born:
		return refuse(CodeInvalid, "%s is before the cluster was made", c.To.Time().Format(time.RFC3339))
	case c.To == t.now:
		return refuse(CodeState, "the cluster's clock is already at that time")
	}
	if c.To < t.now {
		t.endExpired(c.To)
		t.reopenSchedules(c.To)
		t.restartSeats(c.To)
		t.redateAcknowledgements(c.To)
		t.redateSilences(c.To)
		t.redateFailures(c.To)
	}
	t.restartWaits(c.To)
	t.recordJump(c.To)
	t.clock = c.To
	return nil
}

// endExpired makes expirations permanent that setting the clock back would otherwise undo.
func (t *tx) endExpired(to Stamp) {
	revived := func(revoked, expires Stamp) bool { return revoked == 0 && to < expires && expires <= t.now }
	for _, old := range all[*Token](t.txn, tableTokens) {
		if revived(old.Revoked, old.Expires) {
			row := *old
			row.Modified, row.Expires = t.rev, to
			t.put(tableTokens, &row)
		}
	}
	for _, old := range all[*JoinToken](t.txn, tableJoinTokens) {
		if revived(old.Revoked, old.Expires) {
			row := *old
			row.Modified, row.Expires = t.rev, to
			t.put(tableJoinTokens, &row)
		}
	}
	t.expireSeats()
}

// reopenSchedules rewinds schedules, so that due times after the new time are in the future again. Occurrences that already ran do
// not run again.
func (t *tx) reopenSchedules(to Stamp) {
	for _, task := range all[*Task](t.txn, tableTasks) {
		task = t.capSuccessTimes(task, to)
		if task.Cursor <= to {
			continue
		}
		row := *task
		// If the task has never been due, Start is its creation time according to the wrong clock, so it is moved back too.
		if row.Start == row.Cursor && t.occurrence(row.Name, row.Start) == nil {
			row.Start = to
		}
		row.Cursor = to
		t.put(tableTasks, &row)
	}
	for _, old := range all[*Occurrence](t.txn, tableOccurrences) {
		switch {
		case !old.State.Terminal() || old.Ended <= to:
			// A due time that was recorded without running is in the future again. Deleting its row lets it run then.
		case old.Due > to && !old.Manual && old.tries() == 0:
			t.del(tableOccurrences, old)
			*t.ended--
		default:
			row := *old
			row.Modified, row.Ended = t.rev, to
			t.put(tableOccurrences, &row)
		}
	}
}

// capSuccessTimes caps the upstream success times recorded in a task's triggers at the new time.
func (t *tx) capSuccessTimes(task *Task, to Stamp) *Task {
	for i := range task.Triggers {
		if g := &task.Triggers[i]; len(g.Met) > 0 {
			task = t.setTrigger(task, i, g.cappedAt(to))
		}
	}
	return task
}

// restartWaits restarts the timers of open occurrences: their leases and their retry delays.
func (t *tx) restartWaits(to Stamp) {
	for _, old := range collect(scan[*Occurrence](t.txn, tableOccurrences, indexOpen+"_prefix", []byte(nil))) {
		row := *old
		row.Modified = t.rev
		switch {
		case row.State == OccurrenceClaimed:
			row.Claimed = to
		case row.State == OccurrenceStarted:
			if row.Retry != 0 { // The lease keeps its extension.
				row.Retry += to - row.Renewed
			}
			row.Started, row.Renewed = min(row.Started, to), to
		// A continuous task's pause is stored as the next due time, so move that time and keep the rest of the pause.
		case row.Cause == CauseContinuous && row.Attempt == 0 && row.Due > t.now:
			t.del(tableOccurrences, old)
			row.Due = t.newUnscheduled(row.Task, to+row.Due-t.now).Due
		case row.Retry == 0:
			continue
		default:
			longest := retryMax
			if task := get[*Task](t.txn, tableTasks, row.Task); task != nil {
				longest = max(longest, task.RetryDelay)
			}
			row.Retry = to + min(max(row.Retry-t.now, 0), Stamp(longest))
		}
		t.put(tableOccurrences, &row)
	}
}

// Clock is a singleton row that records how far the state's clock has jumped forward. Retention periods do not count that time as
// elapsed.
type Clock struct {
	Meta
	Leapt time.Duration
	At    Stamp // the time to which the clock was last set
}

// ClockSet returns the revision of the last SetClock, or 0 if the clock was never set.
func (v View) ClockSet() uint64 {
	if c := get[*Clock](v.txn, tableClock, tableClock); c != nil {
		return c.Modified
	}
	return 0
}

func (t *tx) recordJump(to Stamp) {
	var row Clock
	old := get[*Clock](t.txn, tableClock, tableClock)
	if old != nil {
		row = *old
	}
	row.Meta, row.Leapt, row.At = t.changed(row.Meta), max(0, row.Leapt+time.Duration(to-t.now)), to
	t.put(tableClock, &row)
}

// before returns the time d ago, not counting clock jumps as elapsed time.
func (t *tx) before(d time.Duration) Stamp {
	at := t.now.Add(-d)
	if c := get[*Clock](t.txn, tableClock, tableClock); c != nil && at < c.At {
		return at.Add(-c.Leapt)
	}
	return at
}

// restartSeats caps the timestamps of seats at the new time when the clock is set back. Otherwise, seats taken while the clock was
// a year ahead would stay taken for a year.
func (t *tx) restartSeats(to Stamp) {
	count := get[*SeatCount](t.txn, tableSeatCount, tableSeatCount)
	if count == nil {
		return
	}
	for _, old := range all[*Seat](t.txn, tableSeats) {
		if old.Since > to {
			row := *old
			row.Modified, row.Since = t.rev, to
			t.put(tableSeats, &row)
		}
	}
	for _, old := range all[*HeldSeat](t.txn, tableHeldSeats) {
		if old.Since > to {
			row := *old
			t.del(tableHeldSeats, old) // Delete the row and store it again, because its key contains the time.
			row.Modified, row.Since, row.Free = t.rev, to, to.Add(sessionMinimum)
			t.put(tableHeldSeats, &row)
		}
	}
	for _, old := range all[*Pass](t.txn, tablePasses) {
		if old.At > to {
			row := *old
			row.Modified, row.At = t.rev, to
			t.put(tablePasses, &row)
		}
	}
	for _, old := range all[*Assignment](t.txn, tableAssignments) {
		t.restartAssignment(old, to)
	}
	for _, old := range all[*SeatLease](t.txn, tableSeatLeases) {
		if latest := to.Add(maxSeatLease); old.Until > latest {
			row := *old
			row.Modified, row.Until = t.rev, latest
			t.put(tableSeatLeases, &row)
		}
	}
	if ends := t.leaseEnds(); ends != count.LeaseEnds {
		c := *count
		c.LeaseEnds = ends
		t.putCount(c)
	}
}

func (t *tx) restartAssignment(old *Assignment, to Stamp) {
	row := *old
	row.Since, row.Used, row.Released = min(row.Since, to), min(row.Used, to), min(row.Released, to)
	if row.Free != 0 {
		row.Free = min(row.Free, to.Add(t.quarantineOf(&row, to)))
	}
	if row != *old {
		row.Modified = t.rev
		t.put(tableAssignments, &row)
	}
}
