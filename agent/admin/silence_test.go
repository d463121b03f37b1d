package admin

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

func TestSilenceWarning(t *testing.T) { synctest.Test(t, testSilenceWarning) }

func testSilenceWarning(t *testing.T) {
	r := newTestCluster(t)
	c := r.client(n2, r.tok.operator)
	r.tr.must(t, &fsm.SetSetting{Key: "scheduler.pause", Value: "we move"})
	const id = api.WarnSchedulePaused
	told := func() (api.Warning, bool) {
		t.Helper()
		s, err := c.Status(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		i := slices.IndexFunc(s.Alarms, func(w api.Warning) bool { return w.ID == id })
		if i < 0 {
			return api.Warning{}, false
		}
		return s.Alarms[i], slices.Contains(s.Warnings, s.Alarms[i].String())
	}
	silence := func(in api.SilenceWarning) api.Warning {
		t.Helper()
		in.ID = id
		w, err := c.SilenceWarning(t.Context(), in)
		if err != nil {
			t.Fatal(err)
		}
		return w
	}
	if w := silence(api.SilenceWarning{For: api.Duration(time.Hour), Reason: "the movers are here"}); w.Silenced == nil || w.Silenced.Reason != "the movers are here" || w.Silenced.Until.IsZero() {
		t.Errorf("%+v", w)
	}
	if w, shown := told(); shown || w.Silenced == nil {
		t.Errorf("silent, and in the status: %+v", w)
	}
	r.tr.now = r.tr.now.Add(2 * time.Hour)
	if w, shown := told(); !shown || w.Silenced != nil {
		t.Errorf("after its time: %+v, %v", w, shown)
	}
	silence(api.SilenceWarning{})
	if w := silence(api.SilenceWarning{End: true}); w.Silenced != nil {
		t.Errorf("ended: %+v", w)
	}
	for _, in := range []api.SilenceWarning{{ID: "nothing"}, {ID: id, End: true}, {ID: id, For: -1}, {ID: id, For: api.Duration(fsm.MaxSilence + time.Hour)}} {
		var p *api.Problem
		if _, err := c.SilenceWarning(t.Context(), in); !errors.As(err, &p) {
			t.Errorf("%+v: %v", in, err)
		}
	}
}

// TestSilentUntilItIsOver checks that the leader ends a silence a minute after the warning is resolved, and not earlier.
func TestSilentUntilItIsOver(t *testing.T) { synctest.Test(t, testSilentUntilItIsOver) }

func testSilentUntilItIsOver(t *testing.T) {
	r := newTestCluster(t)
	s := r.node[n1].s
	r.tr.must(t, &fsm.SetSetting{Key: "scheduler.pause", Value: "we move"})
	r.tr.must(t, &fsm.SilenceWarning{Warning: api.WarnSchedulePaused})
	gone := map[string]time.Time{}
	over := func(after time.Duration) int {
		r.tr.now = r.tr.now.Add(after)
		return len(s.silencesOver(gone))
	}
	if n := over(0) + over(time.Hour); n > 0 {
		t.Error("it is over while its cause stands")
	}
	r.tr.must(t, &fsm.UnsetSetting{Key: "scheduler.pause"})
	if over(0) > 0 || over(silenceGrace-time.Second) > 0 {
		t.Error("it is over before a minute has passed")
	}
	for _, cmd := range s.silencesOver(map[string]time.Time{api.WarnSchedulePaused: r.tr.now.Add(-silenceGrace)}) {
		r.tr.must(t, cmd)
	}
	if left := r.tr.fsm.View().Silences(); len(left) > 0 {
		t.Errorf("%+v", left[0])
	}
}

func TestAlarmTest(t *testing.T) { synctest.Test(t, testAlarmTest) }

func testAlarmTest(t *testing.T) {
	r := newTestCluster(t)
	c := r.client(n2, r.tok.operator)
	got, err := c.TestAlarm(t.Context(), api.TestAlarm{})
	if err != nil || got.Until.Sub(r.tr.now) < testAlarmDuration-time.Second || got.MetricsRead != nil {
		t.Errorf("%+v, %v", got, err)
	}
	stands := func() bool {
		all, err := c.Warnings(t.Context())
		return err == nil && slices.ContainsFunc(all.Items, func(w api.Warning) bool { return w.Code == api.WarnTest })
	}
	if !stands() {
		t.Error("there is no alarm")
	}
	if _, err := c.TestAlarm(t.Context(), api.TestAlarm{End: true}); err != nil || stands() {
		t.Errorf("it goes on: %v", err)
	}
}
