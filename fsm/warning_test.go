package fsm

import (
	"fmt"
	"testing"
	"time"
)

func TestAcknowledgmentLastsUntilTheWarningRecurs(t *testing.T) {
	r := newReplica(t)
	failed := StampOf(r.now)
	r.now = r.now.Add(time.Hour)
	r.must(&Acknowledge{Warning: "w", Note: "known"})
	v := r.f.View()
	if a := v.Acknowledged("w", failed); a == nil || a.Note != "known" {
		t.Errorf("Acknowledged() for an earlier failure = %+v, want the note", a)
	}
	if a := v.Acknowledged("w", StampOf(r.now.Add(time.Second))); a != nil {
		t.Errorf("Acknowledged() for a later failure = %+v, want nil", a)
	}
	for i := range maxAcknowledgements {
		r.must(&Acknowledge{Warning: fmt.Sprint("other ", i)})
	}
	if v := r.f.View(); v.Acknowledged("w", failed) != nil || v.Acknowledged("other 0", failed) == nil {
		t.Error("the limit dropped the wrong acknowledgment, want only the oldest gone")
	}
}

func TestSilencesExpireAndAreLimitedInNumber(t *testing.T) {
	r := newReplica(t).init()
	at := func(d time.Duration) Stamp { return StampOf(r.now.Add(d)) }
	r.must(&SilenceWarning{Warning: "hour", Until: at(time.Hour)})
	r.must(&SilenceWarning{Warning: "over"})
	r.must(&TestAlarm{Until: at(time.Minute)})
	v := r.f.View()
	for _, c := range []struct {
		warning string
		after   time.Duration
		silent  bool
	}{{"hour", 59 * time.Minute, true}, {"hour", time.Hour, false}, {"over", 1000 * time.Hour, true}, {"other", 0, false}} {
		if got := v.Silence(c.warning, at(c.after)) != nil; got != c.silent {
			t.Errorf("warning %s is silenced after %v: %v, want %v", c.warning, c.after, got, c.silent)
		}
	}
	if v.AlarmTest(at(59*time.Second)) == nil || v.AlarmTest(at(time.Minute)) != nil {
		t.Error("AlarmTest does not end after exactly one minute, want it to")
	}
	for i := range maxSilences - 2 {
		r.must(&SilenceWarning{Warning: fmt.Sprint(i)})
	}
	r.refused(CodeLimit, &SilenceWarning{Warning: "one more"})
	r.now = r.now.Add(time.Hour)
	r.must(&SilenceWarning{Warning: "one more"}) // The one-hour silence has expired, which makes room for this one.
}

func TestSilenceKeepsItsDurationAfterAClockCorrection(t *testing.T) {
	r := newReplica(t).init()
	right := r.now
	r.after(365 * 24 * time.Hour)
	r.must(&SilenceWarning{Warning: "w", Until: StampOf(r.now.Add(time.Hour))})
	r.must(&TestAlarm{Until: StampOf(r.now.Add(time.Minute))})
	r.must(&SetClock{To: StampOf(right)})
	v := r.f.View()
	if v.Silence("w", StampOf(right.Add(59*time.Minute))) == nil ||
		v.Silence("w", StampOf(right.Add(time.Hour))) != nil || v.AlarmTest(StampOf(right)) != nil {
		t.Errorf("after SetClock: silence %+v, alarm test %+v; want one hour of silence and no test",
			v.Silences()[0], v.AlarmTest(StampOf(right)))
	}
}
