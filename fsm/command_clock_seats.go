package fsm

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
			t.del(tableHeldSeats, old) // the row's key contains the time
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
