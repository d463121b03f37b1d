package fsm

import (
	"slices"
	"time"
	"unicode/utf8"
)

// Limits on silences and alarm tests.
const (
	maxSilences     = 1_000
	MaxSilence      = 90 * 24 * time.Hour // a warning that is unwanted for longer needs a different remedy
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
		return refuse(CodeInvalid, "name the warning in 1 to %d bytes", maxWarningID)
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
		return refuse(CodeNotFound, "%s is not silent", c.Warning)
	case c.End:
		t.del(tableSilences, old)
		return nil
	case c.Until != 0 && (c.Until <= t.now || c.Until > t.now.Add(MaxSilence)):
		return refuse(CodeInvalid, "a warning can be silent for up to %d days from now, or until it is over", MaxSilence/(24*time.Hour))
	case len(c.Reason) > maxSilenceBytes || !utf8.ValidString(c.Reason):
		return refuse(CodeInvalid, "a reason is UTF-8 of at most %d bytes", maxSilenceBytes)
	}
	if old == nil {
		if err := t.makeRoomForSilence(); err != nil {
			return err
		}
	}
	t.put(tableSilences, &Silence{Meta: t.changed(m), Warning: c.Warning, Until: c.Until, Reason: c.Reason, By: t.actor.String(), At: t.now})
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
		return refuse(CodeLimit, "%d warnings are silent, the limit", maxSilences)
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
		return refuse(CodeInvalid, "a test of alarms ends within %d minutes from now", MaxAlarmTest/time.Minute)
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
