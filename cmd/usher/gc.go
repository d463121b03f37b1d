package main

import (
	"runtime"
	"runtime/metrics"
	"sync/atomic"
)

// minHeapGrowth is how much the heap may always grow between two collections. An agent's heap is
// small, usually a few megabytes, and with Go's default (growth by its own size) it would be
// collected dozens of times a second under load.
const minHeapGrowth = 16 << 20 // bytes

// gcTuner recalculates GOGC after each collection so that the heap may grow by at least minHeapGrowth. If the high percentage for a
// small heap stayed in effect, a fast-growing heap would use several times the memory that it needs.
type gcTuner struct {
	set     func(percent int)
	stopped atomic.Bool
	percent int // the current GOGC value
}

// tuneGC starts the tuner; stop ends it.
func tuneGC(set func(percent int)) *gcTuner {
	p := &gcTuner{set: set}
	p.afterGC(p)
	return p
}

func (p *gcTuner) stop() { p.stopped.Store(true) }

// afterGC is called at the start, and by the runtime after each collection.
func (*gcTuner) afterGC(p *gcTuner) {
	if p.stopped.Load() {
		return
	}
	if n := gcPercent(liveHeapBytes()); worthChanging(n, p.percent) {
		p.set(n)
		p.percent = n
	}
	marker := new([64]byte) // The runtime batches smaller objects, so their cleanup might never run.
	runtime.AddCleanup(marker, p.afterGC, p)
}

// worthChanging reports whether a change from old to p justifies the pause that it costs.
func worthChanging(p, old int) bool { return p > old+old/8 || p < old-old/8 }

// gcPercent returns the GOGC value for a heap with the given number of live bytes.
func gcPercent(live uint64) int {
	return int(max(minHeapGrowth*100/max(live, 1<<20), 100))
}

// liveHeapBytes returns the size of the heap after the last collection.
func liveHeapBytes() uint64 {
	s := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	metrics.Read(s)
	if s[0].Value.Kind() != metrics.KindUint64 {
		return minHeapGrowth // the size is unknown; this value yields Go's default GOGC
	}
	return s[0].Value.Uint64()
}
