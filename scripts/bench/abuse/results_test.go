//go:build linux

package abuse

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/scripts/kit/report"
)

// Each case modifies a result that is just within all limits.
func TestResultBeyondAnyLimitMissesItsGoal(t *testing.T) {
	for name, tc := range map[string]struct {
		change func(*result)
		broken bool
	}{
		"just kept":                {func(*result) {}, false},
		"slower":                   {func(r *result) { r.During.Latencies.P99++ }, true},
		"slow in the control, too": {func(r *result) { r.During.Latencies.P99, r.Control.Latencies.P99 = time.Second, time.Second }, false},
		"no baseline":              {func(r *result) { r.Alone.Latencies.P99, r.Control.Latencies.P99 = 0, 0 }, true},
		"nothing measured":         {func(r *result) { *r = result{Kind: r.Kind} }, true},
		"more memory afterwards":   {func(r *result) { r.After.RSS = 251 << 20 }, true},
		"one failed afterwards":    {func(r *result) { r.After.Latencies.Failed = 1 }, true},
		"the abuse did not happen": {func(r *result) { r.Outcome.Acts = 8 }, true},
		"the abuse was not let in": {func(r *result) { r.Outcome = outcome{Refused: 10} }, false},
	} {
		r := result{Kind: kinds[0], Needed: 10, Outcome: outcome{Acts: 9, Refused: 1}}
		for _, p := range []*phase{&r.Alone, &r.During, &r.After, &r.Control} {
			p.Latencies, p.RSS = latencies{Requests: 100, P99: time.Millisecond}, 50<<20
		}
		r.During.Latencies.P99, r.Control.Latencies.P99, r.During.RSS = 4*time.Millisecond, 2*time.Millisecond, 250<<20
		tc.change(&r)
		if err := report.Judge(goals([]result{r})); errors.Is(err, report.ErrMissed) != tc.broken {
			t.Errorf("%s: Judge() = %v, want a missed goal: %t", name, err, tc.broken)
		}
	}
}

func TestLatenciesCoverOnlyRequestsDueInPeriod(t *testing.T) {
	var all []sample
	for i := range 200 { // due at 0 to 199 ms, the n-th took n ms
		all = append(all, sample{due: time.Duration(i) * time.Millisecond, took: time.Duration(i) * time.Millisecond})
	}
	all[50].fail, all[60].fail = "first", "second"
	const ms = time.Millisecond
	for name, tc := range map[string]struct {
		from, to time.Duration
		want     latencies
	}{
		"nothing":  {300 * ms, 400 * ms, latencies{}},
		"the half": {0, 100 * ms, latencies{Requests: 100, Failed: 2, Failure: "first", P50: 49 * ms, P99: 98 * ms, P999: 99 * ms, Max: 99 * ms}},
		"the rest": {100 * ms, time.Hour, latencies{Requests: 100, P50: 149 * ms, P99: 198 * ms, P999: 199 * ms, Max: 199 * ms}},
		"one":      {60 * ms, 61 * ms, latencies{Requests: 1, Failed: 1, Failure: "second", P50: 60 * ms, P99: 60 * ms, P999: 60 * ms, Max: 60 * ms}},
	} {
		if diff := cmp.Diff(tc.want, within(all, tc.from, tc.to)); diff != "" {
			t.Errorf("%s: within(%s, %s) (-want +got):\n%s", name, tc.from, tc.to, diff)
		}
	}
}

func TestUsersRequestsAreEvenlySpaced(t *testing.T) {
	var last time.Duration = -2 * time.Millisecond
	for n := range 3 {
		for user := range 50 {
			at := due(n, user, 50, 500)
			if at-last != 2*time.Millisecond {
				t.Fatalf("request %d of user %d is due at %v, want 2ms after %v", n, user, at, last)
			}
			last = at
		}
	}
}

func TestGovernorLimitsRateAndCPUShare(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		var cpu time.Duration
		g := &governor{rate: 1000, share: 0.25, cpu: func() time.Duration { return cpu }, began: began}
		for range 1000 {
			testkit.OK(t, g.take(t.Context(), 2))
		}
		if took := time.Since(began); took < 1900*time.Millisecond || took > 2*time.Second {
			t.Errorf("2000 actions at 1000 a second took %v, want 1.9s to 2s", took)
		}
		cpu = 2 * time.Second // at a share of a quarter of a core, 2 s of CPU time must be spread over 8 s
		if err := g.take(t.Context(), 1); err != nil || time.Since(began) != 8*time.Second {
			t.Errorf("take() after 2s of CPU time returned after %v with %v, want 8s", time.Since(began), err)
		}
		time.Sleep(time.Minute)
		began = time.Now()
		for range 100 {
			_ = g.take(t.Context(), 10)
		}
		if took := time.Since(began); took < 900*time.Millisecond {
			t.Errorf("1000 actions after a pause took %v, want at least 900ms, without a burst", took)
		}
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if err := g.take(ctx, 1); !errors.Is(err, context.Canceled) {
			t.Errorf("take() with a canceled context = %v, want Canceled", err)
		}
	})
}

func TestTallySummarizesHowAbusersConnectionsEnded(t *testing.T) {
	var y tally
	y.did(3)
	y.hold(5)
	y.hold(-4)
	y.hold(2)
	y.opened()
	y.refused(errors.New("first"))
	y.refused(errors.New("second"))
	y.answered("408")
	y.answered("408")
	y.ended("closed", 3*time.Second)
	y.ended("closed", time.Second)
	y.ended("closed", 2*time.Second)
	y.ended(held, time.Minute)
	want := outcome{
		Acts: 3, Most: 5, Opened: 1, Refused: 2, Failure: "first", Answers: map[string]int{"408": 2},
		Ends: []end{{"closed", 3, 2 * time.Second, 3 * time.Second}, {held, 1, time.Minute, time.Minute}},
	}
	got := y.outcome()
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("outcome() (-want +got):\n%s", diff)
	}
	const wantLine = "3 closed after 2s, 1 held to the end after 1m0s, 2 refused, 2× 408"
	if line := got.line(); line != wantLine {
		t.Errorf("line() = %q, want %q", line, wantLine)
	}
}
