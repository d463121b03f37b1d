package fsm

// CancelOccurrence cancels an unfinished occurrence, without further attempts. It ends immediately if work has not started, and
// otherwise when the worker has stopped.
type CancelOccurrence struct {
	OccurrenceID
	Reason string
	GiveUp bool // abandon a pending retry: the occurrence ends with the outcome of its last attempt
}

func (*CancelOccurrence) kind() Kind { return KindCancelOccurrence }

func (c *CancelOccurrence) apply(t *tx) *Error {
	old := t.occurrence(c.Task, c.Due)
	switch {
	case old == nil:
		return noOccurrence(c.OccurrenceID)
	case old.State.Terminal():
		return refuse(CodeConflict, "task %s: the occurrence is over: %s", c.Task, old.State)
	case c.GiveUp && (old.State != OccurrencePending || len(old.History) == 0):
		return refuse(CodeConflict, "task %s: the occurrence is %s, and waits for no other attempt", c.Task, old.State)
	case len(c.Reason) > 4*MaxNameBytes:
		return refuse(CodeInvalid, "reason: at most %d bytes", 4*MaxNameBytes)
	}
	row := *old
	row.Modified = t.rev
	if row.Cancel = c.Reason; row.Cancel == "" {
		row.Cancel = "cancelled by " + t.actor.String()
	}
	if c.GiveUp {
		t.end(&row, old.History[len(old.History)-1].State, clip(old.Error+"; "+row.Cancel, MaxOutputBytes))
		return nil
	}
	if old.State == OccurrenceStarted {
		t.put(tableOccurrences, &row)
		return nil
	}
	t.end(&row, OccurrenceCancelled, row.Cancel)
	return nil
}
