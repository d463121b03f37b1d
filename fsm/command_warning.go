package fsm

import "unicode/utf8"

// Limits on acknowledgements.
const (
	maxAcknowledgements = 1_000
	maxWarningID        = 512
	maxWarningNote      = 256
)

// Acknowledge marks a warning as seen. The warning is shown again if its cause recurs.
type Acknowledge struct {
	Warning string // the warning's ID
	Note    string
}

func (*Acknowledge) kind() Kind                       { return KindAcknowledge }
func (c *Acknowledge) auditSummary() (string, string) { return c.Warning, clip(c.Note, maxWarningNote) }

func (c *Acknowledge) apply(t *tx) *Error {
	switch {
	case c.Warning == "" || len(c.Warning) > maxWarningID || !utf8.ValidString(c.Warning):
		return refuse(CodeInvalid, "name the warning in 1 to %d bytes", maxWarningID)
	case len(c.Note) > maxWarningNote || !utf8.ValidString(c.Note):
		return refuse(CodeInvalid, "a note is UTF-8 of at most %d bytes", maxWarningNote)
	}
	old := get[*Acknowledgement](t.txn, tableAcknowledgements, c.Warning)
	var m Meta
	if old != nil {
		m = old.Meta
	} else if count(t.txn, tableAcknowledgements) >= maxAcknowledgements {
		t.forgetOldestAcknowledgement()
	}
	t.put(tableAcknowledgements, &Acknowledgement{Meta: t.changed(m), Warning: c.Warning, By: t.actor.String(), At: t.now, Note: c.Note})
	return nil
}

func (t *tx) forgetOldestAcknowledgement() {
	var oldest *Acknowledgement
	for a := range each[*Acknowledgement](t.txn, tableAcknowledgements) {
		if oldest == nil || a.Modified < oldest.Modified {
			oldest = a
		}
	}
	t.del(tableAcknowledgements, oldest)
}

// redateAcknowledgements caps the times of acknowledgements when the clock is set back. An acknowledgement dated in the future
// would hide every recurrence until then.
func (t *tx) redateAcknowledgements(to Stamp) {
	for _, old := range all[*Acknowledgement](t.txn, tableAcknowledgements) {
		if old.At > to {
			row := *old
			row.Modified, row.At = t.rev, to
			t.put(tableAcknowledgements, &row)
		}
	}
}

// Acknowledged returns the acknowledgement of a warning that began at since, or nil if it has not been acknowledged since then.
func (v View) Acknowledged(warning string, since Stamp) *Acknowledgement {
	if a := get[*Acknowledgement](v.txn, tableAcknowledgements, warning); a != nil && a.At >= since {
		return a
	}
	return nil
}
