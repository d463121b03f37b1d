package admin

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/fsm"
)

func TestDayRuns(t *testing.T) { synctest.Test(t, testDayRuns) }

func testDayRuns(t *testing.T) {
	r := newTestCluster(t)
	r.tr.failedRun(t, "old")
	r.tr.advance(25 * time.Hour)
	c := r.client(n1, r.tok.viewer)
	expect := func(want string) {
		t.Helper()
		got, err := c.DayRuns(t.Context(), "")
		if err != nil {
			t.Fatal(err)
		}
		text := fmt.Sprintf("%d, %d failed:", got.Ended, got.Failed)
		for _, run := range got.Runs {
			text += " " + run.Task + " " + run.State
		}
		if text != want {
			t.Errorf("%q, not %q", text, want)
		}
	}
	expect("0, 0 failed:")
	r.tr.failedRun(t, "load")
	expect("1, 1 failed: load failed")
	r.tr.run(t, "sales", "") // This run ends at the same time as the previous one.
	expect("2, 1 failed: load failed sales succeeded")
	r.tr.advance(time.Minute)
	r.tr.must(t, &fsm.RequestRun{Task: "sales"})
	expect("2, 1 failed: load failed sales succeeded") // A pending run is not listed.
	id := r.tr.fsm.View().LastOccurrence("sales").ID()
	claim := r.tr.must(t, &fsm.ClaimOccurrence{OccurrenceID: id, Attempt: 1, Node: n2, Engine: "builtin"})
	r.tr.must(t, &fsm.StartOccurrence{OccurrenceID: id, Fence: claim.Revision, Node: n2})
	expect("2, 1 failed: load failed sales succeeded sales started")
	for node, want := range map[string]int{"alpha": 2, "beta": 1} {
		if got, err := c.DayRuns(t.Context(), node); err != nil || len(got.Runs) != want {
			t.Errorf("%s: %+v, %v", node, got, err)
		}
	}
	part := r.client(n1, r.token(fsm.RoleViewer, []string{"sales"}, nil))
	if got, err := part.DayRuns(t.Context(), ""); err != nil || len(got.Runs) != 2 || got.Ended != 1 || got.Failed != 0 {
		t.Errorf("somebody who may see sales alone: %+v, %v", got, err)
	}
	r.tr.advance(24 * time.Hour)
	expect("0, 0 failed: sales started")
}

// If there are too many runs for the chart, it keeps the failed and the longest ones.
func TestFewOfManyRuns(t *testing.T) {
	few := topN[dayRun]{limit: maxDayRuns, compare: dayRun.before}
	for i := range 5000 {
		few.add(dayRun{Occurrence: &fsm.Occurrence{}, began: fsm.Stamp(i), until: fsm.Stamp(i + i*7919%5000), failed: i%500 == 3})
	}
	runs := few.sorted()
	failed, shortest := 0, fsm.Stamp(5000)
	for _, r := range runs {
		if r.failed {
			failed++
		} else {
			shortest = min(shortest, r.until-r.began)
		}
	}
	if len(runs) != maxDayRuns || failed != 10 || shortest < 5000-maxDayRuns {
		t.Errorf("%d runs, %d failed, the shortest took %d", len(runs), failed, shortest)
	}
	if !runs[0].failed {
		t.Error("one that failed comes first")
	}
}
