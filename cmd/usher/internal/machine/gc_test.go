package machine

import (
	"runtime"
	"testing"
	"time"
)

func TestGCTargetIsRaisedOnlyForASmallHeapUnderLoad(t *testing.T) {
	const mib = 1 << 20
	now, percent := heapSample{at: time.Unix(0, 0)}, 0
	p := &gcTuner{set: func(n int) { percent = n }, since: now}
	for _, step := range []struct {
		name            string
		after           time.Duration
		allocated, live uint64
		want            int
	}{
		{"the start", 50 * time.Millisecond, 10 * mib, 4 * mib, 100},
		{"idle", time.Minute, 4 * mib, 4 * mib, 100},
		{"light load", 2 * time.Second, 4 * mib, 4 * mib, 200},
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

func TestRuntimeReportsTheHeapSizes(t *testing.T) {
	runtime.GC()
	if s := sampleHeap(); s.live == 0 || s.allocated < s.live {
		t.Errorf("sampleHeap() = %+v, want measured sizes", s)
	}
}
