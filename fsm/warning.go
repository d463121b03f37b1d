package fsm

import (
	"slices"
	"time"
	"unicode/utf8"

	"github.com/hashicorp/go-msgpack/v2/codec"

	"github.com/ushercluster/usher/fsm/peer"
)

// Acknowledgement records that an operator has seen a warning.
type Acknowledgement struct {
	Meta
	Warning string // the warning's ID
	By      string // the actor that wrote the row
	At      Stamp
	Note    string
}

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
		return refuse(CodeInvalid, "specify a warning ID of 1 to %d bytes", maxWarningID)
	case len(c.Note) > maxWarningNote || !utf8.ValidString(c.Note):
		return refuse(CodeInvalid, "a note must be UTF-8 text of at most %d bytes", maxWarningNote)
	}
	old := get[*Acknowledgement](t.txn, tableAcknowledgements, c.Warning)
	var m Meta
	if old != nil {
		m = old.Meta
	} else if count(t.txn, tableAcknowledgements) >= maxAcknowledgements {
		t.forgetOldestAcknowledgement()
	}
	t.put(tableAcknowledgements, &Acknowledgement{Meta: t.changed(m), Warning: c.Warning, By: t.actor.String(), At: t.now, Note: c.Note})
	t.acknowledgeFailures(c.Warning)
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

// Silence hides a warning from all users, for a period or until the warning clears.
type Silence struct {
	Meta
	Warning string // the warning's ID
	Until   Stamp  // 0 means until the leader sees that the warning has cleared
	Reason  string
	By      string // the actor that wrote the row
	At      Stamp

	// From feature level 16:
	Causes peer.Causes // what the silence covers; empty if it covers everything, because the warning did not exist when it was set
}

// CodecEncodeSelf implements codec.Selfer.
func (s *Silence) CodecEncodeSelf(e *codec.Encoder) { packGrown(e, s, "At") }

// CodecDecodeSelf implements codec.Selfer.
func (s *Silence) CodecDecodeSelf(d *codec.Decoder) {
	type plain Silence
	d.MustDecode((*plain)(s))
}

// Silence returns the silence that a warning's ID has at the given time, or nil. It may not cover the warning's causes.
func (v View) Silence(warning string, at Stamp) *Silence {
	if s := get[*Silence](v.txn, tableSilences, warning); s != nil && !s.over(at) {
		return s
	}
	return nil
}

// Silences returns all silences, including expired ones, sorted by warning.
func (v View) Silences() []*Silence { return all[*Silence](v.txn, tableSilences) }

func (s *Silence) over(at Stamp) bool { return s.Until != 0 && s.Until <= at }

// AlarmTest is the singleton row for a test alarm, which lets operators check that alarms reach them.
type AlarmTest struct {
	Meta
	Until Stamp
	By    string // the actor that wrote the row
	At    Stamp
}

// AlarmTest returns the test alarm that is active at the given time, or nil.
func (v View) AlarmTest(at Stamp) *AlarmTest {
	if t := get[*AlarmTest](v.txn, tableAlarmTest, tableAlarmTest); t != nil && at < t.Until {
		return t
	}
	return nil
}

// Limits on silences and alarm tests.
const (
	maxSilences     = 1_000
	MaxSilence      = 90 * 24 * time.Hour // the longest silence; a warning that is unwanted for longer needs a different remedy
	MaxAlarmTest    = time.Hour
	maxSilenceBytes = 256
)

// SilenceWarning hides a warning from all users, or shows it again.
type SilenceWarning struct {
	Warning string // the warning's ID
	Until   Stamp  // 0 means until the warning clears
	Reason  string
	End     bool // end the silence
	If      Match

	// From feature level 16:
	Causes peer.Causes // as in Silence
}

// CodecEncodeSelf implements codec.Selfer.
func (c *SilenceWarning) CodecEncodeSelf(e *codec.Encoder) { packGrown(e, c, "If") }

// CodecDecodeSelf implements codec.Selfer.
func (c *SilenceWarning) CodecDecodeSelf(d *codec.Decoder) {
	type plain SilenceWarning
	d.MustDecode((*plain)(c))
}

func (*SilenceWarning) kind() Kind { return KindSilenceWarning }
func (c *SilenceWarning) auditSummary() (string, string) {
	switch {
	case c.End:
		return clip(c.Warning, maxWarningID), "end"
	case c.Until != 0:
		return clip(c.Warning, maxWarningID), clip("until "+stampText(c.Until)+" "+c.Reason, maxSilenceBytes)
	}
	return clip(c.Warning, maxWarningID), clip("until it is over "+c.Reason, maxSilenceBytes)
}

func (c *SilenceWarning) apply(t *tx) *Error {
	if c.Warning == "" || len(c.Warning) > maxWarningID || !utf8.ValidString(c.Warning) {
		return refuse(CodeInvalid, "specify a warning ID of 1 to %d bytes", maxWarningID)
	}
	old := get[*Silence](t.txn, tableSilences, c.Warning)
	var m Meta
	if old != nil {
		m = old.Meta
	}
	if err := match(c.If, m, "silence of "+c.Warning); err != nil {
		return err
	}
	switch {
	case c.End && old == nil:
		return refuse(CodeNotFound, "%s is not silenced", c.Warning)
	case c.End:
		t.del(tableSilences, old)
		return nil
	case c.Until != 0 && (c.Until <= t.now || c.Until > t.now.Add(MaxSilence)):
		return refuse(CodeInvalid, "a warning can be silenced for up to %d days from now, or until it is over", MaxSilence/(24*time.Hour))
	case len(c.Reason) > maxSilenceBytes || !utf8.ValidString(c.Reason):
		return refuse(CodeInvalid, "a reason must be UTF-8 text of at most %d bytes", maxSilenceBytes)
	}
	if old == nil {
		if err := t.makeRoomForSilence(); err != nil {
			return err
		}
	}

	row := &Silence{Meta: t.changed(m), Warning: c.Warning, Until: c.Until, Reason: c.Reason, By: t.actor.String(), At: t.now}
	if levelIn(t.txn) >= LevelCauses {
		row.Causes = c.Causes
	}
	t.put(tableSilences, row)
	return nil
}

// makeRoomForSilence deletes expired silences if the table is full.
func (t *tx) makeRoomForSilence() *Error {
	silences := all[*Silence](t.txn, tableSilences)
	if len(silences) < maxSilences {
		return nil
	}
	over := slices.DeleteFunc(silences, func(s *Silence) bool { return !s.over(t.now) })
	if len(over) == 0 {
		return refuse(CodeLimit, "%d warnings are silenced, which is the limit", maxSilences)
	}
	for _, s := range over {
		t.del(tableSilences, s)
	}
	return nil
}

// TestAlarm starts or ends a test alarm.
type TestAlarm struct{ Until Stamp } // 0 ends the test

func (*TestAlarm) kind() Kind { return KindTestAlarm }
func (c *TestAlarm) auditSummary() (string, string) {
	if c.Until == 0 {
		return "cluster", "end"
	}
	return "cluster", "until " + stampText(c.Until)
}

func (c *TestAlarm) apply(t *tx) *Error {
	if c.Until != 0 && (c.Until <= t.now || c.Until > t.now.Add(MaxAlarmTest)) {
		return refuse(CodeInvalid, "a test alarm must end within %d minutes from now", MaxAlarmTest/time.Minute)
	}
	var m Meta
	if old := get[*AlarmTest](t.txn, tableAlarmTest, tableAlarmTest); old != nil {
		m = old.Meta
	}
	t.put(tableAlarmTest, &AlarmTest{Meta: t.changed(m), Until: c.Until, By: t.actor.String(), At: t.now})
	return nil
}

// redateSilences handles silences created after the new time when the clock is set back. They restart at the new time with their
// original duration.
func (t *tx) redateSilences(to Stamp) {
	for _, old := range all[*Silence](t.txn, tableSilences) {
		if old.At > to {
			row := *old
			if row.Until != 0 {
				row.Until = to + old.Until - old.At
			}
			row.Modified, row.At = t.rev, to
			t.put(tableSilences, &row)
		}
	}
	if old := get[*AlarmTest](t.txn, tableAlarmTest, tableAlarmTest); old != nil && old.At > to {
		t.del(tableAlarmTest, old)
	}
}
