//go:build linux

package door

import (
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/scripts/kit/report"
)

func TestMedianConfidenceIntervalNeedsSixValues(t *testing.T) {
	for n, want := range map[int][2]float64{5: {}, 6: {1, 6}, 8: {1, 8}, 9: {2, 8}, 15: {4, 12}, 20: {6, 15}} {
		var values []float64
		for i := range n {
			values = append(values, float64(n-i))
		}
		if low, high, ok := interval(values); ok != (n > 5) || [2]float64{low, high} != want {
			t.Errorf("interval(1 to %d) = %v to %v, %t, want %v", n, low, high, ok, want)
		}
	}
}

func TestDoorGoalIsSkippedIfItsProxyWasNotMeasured(t *testing.T) {
	works, err := chooseWorks([]string{getName, "forwarded"}, false)
	testkit.OK(t, err)
	d := &driver{works: works, results: results{}}
	for name, each := range map[string]time.Duration{usherName: 20, haproxyName: 25} {
		d.results.add(name, getName, sample{Requests: 1, Window: time.Second, CPU: each * time.Microsecond})
	}
	d.results.add(usherName, "forwarded", sample{Requests: 1, Window: time.Second, CPU: 50 * time.Microsecond})
	d.results.add(plainName, "forwarded", sample{Requests: 1, Window: time.Second, CPU: 20 * time.Microsecond})
	got := map[string]string{}
	for _, g := range d.goals() {
		got[g.Name] = g.Verdict()
	}
	if len(got) != 4 || got["get-1k against haproxy"] != "reached" ||
		got["get-1k against nginx"] != "skipped" || got["forwarded against get-1k"] != "MISSED" {
		t.Errorf("verdicts = %v, want four, with haproxy reached, nginx skipped and forwarded MISSED", got)
	}
	if report.Judge(d.goals()) == nil {
		t.Error("Judge() = nil, want ErrMissed")
	}
}

func TestImpossibleSampleFailsTheMeasurement(t *testing.T) {
	for name, tc := range map[string]struct {
		kind    kind
		sample  sample
		isValid bool
	}{
		"requests":          {requests, sample{Requests: 9, CPU: time.Second}, true},
		"no requests":       {requests, sample{CPU: time.Second}, false},
		"no CPU time":       {requests, sample{Requests: 9}, false},
		"memory":            {idle, sample{Requests: 9, Bytes: 9000}, true},
		"memory that falls": {idle, sample{Requests: 9, Bytes: -3016}, false},
	} {
		if err := (work{kind: tc.kind}).check(tc.sample); (err == nil) != tc.isValid {
			t.Errorf("%s: check = %v, want valid = %t", name, err, tc.isValid)
		}
	}
}

func TestSharedCoreFailsTheMeasurementUnlessItIsAnOutlier(t *testing.T) {
	for want, shares := range map[string][]float64{"reached": {0.01, 0.6, 0.02}, "MISSED": {0.6, 0.01, 0.3}} {
		r := results{}
		for _, share := range shares {
			r.add(usherName, getName, sample{})
			r.add(nginxName, manyName, sample{Others: share})
		}
		if got := (&driver{results: r}).undisturbed().Verdict(); got != want {
			t.Errorf("with the shares %v, the verdict is %s, want %s", shares, got, want)
		}
	}
}
