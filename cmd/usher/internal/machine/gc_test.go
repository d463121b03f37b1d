package machine

import (
	"runtime"
	"testing"
	"time"
)

func TestGCTargetIsRaisedOnlyForASmallHeapUnderLoad(t *testing.T) {
	const mib = 1 << 20
	now, percent := heapSample{at: time.Unix(0, 0)}, 0
	p := &gcTuner{set: func(n int) { percent = n }, since: now, check: time.NewTimer(time.Hour)}
	for _, step := range []struct {
		name            string
		after           time.Duration
		allocated, live uint64
		want            int
	}{
		{"the start", 50 * time.Millisecond, 10 * mib, 4 * mib, 100},
		{"idle", time.Minute, 4 * mib, 4 * mib, 100},
		{"light load", 5 * time.Second, 4 * mib, 4 * mib, 200},
		{"heavy load", time.Second, 200 * mib, 4 * mib, 400},
		{"a slightly smaller heap", time.Second, 200 * mib, 4*mib - 100_000, 400},
		{"a large heap within the same window", 10 * time.Millisecond, 64 * mib, 64 * mib, 100},
		{"a small heap again", time.Second, 200 * mib, 2 * mib, 800},
		{"idle again", 2 * time.Minute, 8 * mib, 4 * mib, 100},
	} {
		now = heapSample{at: now.at.Add(step.after), live: step.live, allocated: now.allocated + step.allocated}
		if p.adjust(now); percent != step.want {
			t.Errorf("GOGC after %s = %d, want %d", step.name, percent, step.want)
		}
	}
}

func TestIdleAgentReleasesItsMemoryOnceAndReactsToNewLoad(t *testing.T) {
	const mib = 1 << 20
	now, percent, releases := heapSample{at: time.Unix(0, 0), live: 4 * mib}, 0, 0
	p := &gcTuner{set: func(n int) { percent = n }, release: func() { releases++ }, since: now, check: time.NewTimer(time.Hour)}
	for _, step := range []struct {
		name              string
		call              func(heapSample)
		after             time.Duration
		allocated         uint64
		percent, releases int
		checksAgain       bool
	}{
		{"a collection under load", p.adjust, time.Second, 200 * mib, 400, 0, true},
		{"a check that includes the end of the load", p.checkIdle, idleAfter, 5 * mib, 100, 0, true},
		{"a check without load", p.checkIdle, idleAfter, mib, idlePercent, 1, false},
		{"an idle collection", p.adjust, time.Minute, 2 * mib, idlePercent, 1, false},
		{"the start of a burst", p.adjust, 10 * time.Millisecond, 2 * mib, 100, 1, true},
		{"new load", p.adjust, time.Second, 200 * mib, 400, 1, true},
	} {
		now.at, now.allocated = now.at.Add(step.after), now.allocated+step.allocated
		step.call(now)
		if again := p.check.Stop(); percent != step.percent || releases != step.releases || again != step.checksAgain {
			t.Errorf("after %s: GOGC %d, %d releases, another check: %t; want %d, %d, %t", step.name, percent, releases, again,
				step.percent, step.releases, step.checksAgain)
		}
	}
}

func TestRuntimeReportsTheHeapSizes(t *testing.T) {
	runtime.GC()
	if s := sampleHeap(); s.live == 0 || s.allocated < s.live {
		t.Errorf("sampleHeap() = %+v, want measured sizes", s)
	}
}
