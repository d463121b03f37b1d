package fsm

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

func newReceiver(v View, name string) *PutReceiver {
	return &PutReceiver{Receiver: Receiver{Name: name, Format: "json"}, KeyID: v.DataKeys()[0].ID, Sealed: []byte("sealed")}
}

func (r *recorder) alerts() {
	for i := range maxReceivers {
		r.ok(newReceiver(r.f.View(), fmt.Sprint("r", i)))
	}
	r.no(newReceiver(r.f.View(), "more"), &PutReceiver{Receiver: Receiver{Name: "no-address"}}, &RemoveReceiver{Name: "none"},
		&PutReceiver{Receiver: Receiver{Name: "r0", Codes: []string{strings.Repeat("x", maxFilterBytes+1)}}},
		&PutReceiver{Receiver: Receiver{Name: "r0"}, KeyID: 99, Sealed: []byte("sealed")},
		&RecordDelivery{Name: "r0"}, &RecordAlerts{Changes: make([]Alert, MaxAlertChanges+1)})
	r.ok(&RecordAlerts{Changes: []Alert{{Key: "a", Since: 1}, {Key: "a", Since: 2}, {Key: "a", Until: 3}}},
		&RecordDelivery{Name: "r0", Created: r.f.View().Receiver("r0").Created, Failure: "down"}, &RemoveReceiver{Name: "r1"})
}

func TestAlertsStayQueuedUntilEveryReceiverHasThem(t *testing.T) {
	r := newRecorder(t, t.TempDir())
	r.dir, r.next = "testdata/level-9", 1<<36
	r.restore("end.snapshot.gz")
	r.now = r.f.View().At()
	r.toLevel(10)
	has := func(want int, after ...Command) {
		t.Helper()
		if r.ok(after...); len(r.f.View().Alerts()) != want {
			t.Fatalf("the queue has %d alerts, want %d", len(r.f.View().Alerts()), want)
		}
	}
	delivery := func(name, failure string) Command {
		v := r.f.View()
		return &RecordDelivery{Name: name, Created: v.Receiver(name).Created, Through: v.Alerts()[0].Ended, Failure: failure}
	}
	begin, end := &RecordAlerts{[]Alert{{Key: "k", Since: 1}}}, &RecordAlerts{[]Alert{{Key: "k", Until: 2}}}
	has(1, newReceiver(r.f.View(), "a"), newReceiver(r.f.View(), "b"), begin, begin, end, end)
	has(1, delivery("a", ""), delivery("b", "down"), newReceiver(r.f.View(), "a"))
	has(0, delivery("b", ""))
	flood := &RecordAlerts{slices.Repeat(slices.Concat(begin.Changes, end.Changes), 500)}
	has(maxAlerts, slices.Repeat([]Command{flood}, maxAlerts/500+1)...)
	if b := r.f.View().Receiver("b"); b.Progress.Dropped != 500 || b.Modified != b.Created {
		t.Errorf("receiver after an overflow = %+v, want 500 dropped alerts and an unchanged revision", b)
	}
	if has(0, begin, &RemoveReceiver{Name: "a"}, &RemoveReceiver{Name: "b"}); r.f.View().Secret(ReceiverSecret("a")) != nil {
		t.Error("RemoveReceiver left the receiver's encrypted address, want it deleted")
	}
}
