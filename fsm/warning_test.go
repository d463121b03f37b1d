package fsm

import (
	"fmt"
	"testing"
	"time"
)

func TestAcknowledgedUntilItHappensAgain(t *testing.T) {
	r := newReplica(t)
	failed := StampOf(r.now)
	r.now = r.now.Add(time.Hour)
	r.must(&Acknowledge{Warning: "w", Note: "known"})
	v := r.f.View()
	if a := v.Acknowledged("w", failed); a == nil || a.Note != "known" {
		t.Errorf("seen after it happened: %+v", a)
	}
	if a := v.Acknowledged("w", StampOf(r.now.Add(time.Second))); a != nil {
		t.Errorf("it happened again since: %+v", a)
	}
	for i := range maxAcknowledgements {
		r.must(&Acknowledge{Warning: fmt.Sprint("other ", i)})
	}
	if v := r.f.View(); v.Acknowledged("w", failed) != nil || v.Acknowledged("other 0", failed) == nil {
		t.Error("beyond the limit not the oldest was forgotten")
	}
}

func TestSilences(t *testing.T) {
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
			t.Errorf("%s after %v: silent %v", c.warning, c.after, got)
		}
	}
	if v.AlarmTest(at(59*time.Second)) == nil || v.AlarmTest(at(time.Minute)) != nil {
		t.Error("the test does not last a minute")
	}
	for i := range maxSilences - 2 {
		r.must(&SilenceWarning{Warning: fmt.Sprint(i)})
	}
	r.refused(CodeLimit, &SilenceWarning{Warning: "one more"})
	r.now = r.now.Add(time.Hour)
	r.must(&SilenceWarning{Warning: "one more"}) // replaces the first silence
}

// TestSilenceByAWrongClock checks that a one-hour silence created while the clock was a year ahead still lasts one hour.
func TestSilenceByAWrongClock(t *testing.T) {
	r := newReplica(t).init()
	right := r.now
	r.after(365 * 24 * time.Hour)
	r.must(&SilenceWarning{Warning: "w", Until: StampOf(r.now.Add(time.Hour))})
	r.must(&TestAlarm{Until: StampOf(r.now.Add(time.Minute))})
	r.must(&SetClock{To: StampOf(right)})
	v := r.f.View()
	if v.Silence("w", StampOf(right.Add(59*time.Minute))) == nil || v.Silence("w", StampOf(right.Add(time.Hour))) != nil || v.AlarmTest(StampOf(right)) != nil {
		t.Errorf("%+v, %+v", v.Silences()[0], v.AlarmTest(StampOf(right)))
	}
}
