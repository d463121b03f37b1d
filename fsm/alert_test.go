package fsm

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm/peer"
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

// causes opens an alert, changes its causes, and silences its warning.
func (r *recorder) causes(key string, areStored bool) {
	first, second := peer.Causes{"a", "b"}, peer.Causes{"a"}
	r.ok(newReceiver(r.f.View(), "causes"))
	began := r.ok(&RecordAlerts{Changes: []Alert{{Key: key, Since: 1, Causes: first}}}).Revision * MaxAlertChanges
	r.ok(&RecordAlerts{Changes: []Alert{{Key: key, Since: 1, Causes: second}}}, &SilenceWarning{Warning: key, Causes: second})

	if !areStored {
		second = nil
	}
	alerts := slices.DeleteFunc(r.f.View().Alerts(), func(a *Alert) bool { return a.Key != key })
	if len(alerts) != 1 || alerts[0].Began != began || alerts[0].Ended != 0 || !slices.Equal(alerts[0].Causes, second) {
		r.t.Errorf("%s: the alerts are %+v, want the first one with the causes %q", key, alerts, second)
	}
	if got := r.f.View().Silence(key, r.f.View().now).Causes; !slices.Equal(got, second) {
		r.t.Errorf("%s: the silence has the causes %q, want %q", key, got, second)
	}
}

func TestAlertsStayQueuedUntilEveryReceiverHasThem(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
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
