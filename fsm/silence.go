package fsm

// Silence hides a warning from all users, for a period or until the warning clears.
type Silence struct {
	Meta
	Warning string // the warning's ID
	Until   Stamp  // 0 means until the leader sees that the warning has cleared
	Reason  string
	By      string // the actor that wrote the row
	At      Stamp
}

// Silence returns the silence that applies to a warning at the given time, or nil.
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
