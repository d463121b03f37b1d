package machine

import (
	"runtime"
	"runtime/metrics"
	"sync"
	"time"
)

// An agent's heap is usually a few megabytes. With Go's default, which lets it grow by its own size, a busy agent would collect it
// dozens of times a second. A fixed higher GOGC would instead double the memory of an idle agent.
const (
	maxExtraHeap = 16 << 20         // bytes by which a small heap may grow between two collections under load
	gcInterval   = 10 * time.Second // the time between collections that the extra heap aims for
	rateWindow   = time.Second      // a shorter burst of allocations, such as the agent's start, does not count as load
)

// An idle agent would not collect again for two minutes, and would keep the memory of its last busy moment for longer than that.
const (
	idleAfter   = 15 * time.Second // without a collection
	idleRate    = 256 << 10        // bytes allocated per second, below which an agent is idle
	idlePercent = 50
)

// heapSample is the state of the heap after a collection.
type heapSample struct {
	at        time.Time
	live      uint64 // bytes
	allocated uint64 // bytes since the process started
}

// gcTuner recalculates GOGC after each collection. If the high percentage for a small heap stayed in effect, a fast-growing heap
// would use several times the memory that it needs.
type gcTuner struct {
	set     func(percent int)
	release func() // collects, and returns the free memory to the system

	mu      sync.Mutex
	stopped bool
	check   *time.Timer // calls checkIdle; it does not run while the agent is idle
	percent int         // the current GOGC value
	since   heapSample  // the start of the window in which the rate is being measured
	rate    float64     // bytes allocated per second in the previous window
}

// tuneGC starts the tuner; stop ends it.
func tuneGC(set func(percent int), release func()) *gcTuner {
	p := &gcTuner{set: set, release: release, since: sampleHeap()}
	p.check = time.AfterFunc(idleAfter, func() { p.checkIdle(sampleHeap()) })
	p.afterGC(p)
	return p
}

func (p *gcTuner) stop() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.stopped = true
}

// afterGC is called at the start, and by the runtime after each collection.
func (*gcTuner) afterGC(p *gcTuner) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.stopped {
		return
	}
	p.adjust(sampleHeap())
	// The marker has 64 bytes, because the runtime batches tiny objects, whose cleanup might then never run.
	marker := new([64]byte)
	runtime.AddCleanup(marker, p.afterGC, p)
}

// checkIdle releases the free memory once, when the agent has become idle.
func (p *gcTuner) checkIdle(now heapSample) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.stopped {
		return
	}
	p.adjust(now)
	if p.rate < idleRate {
		p.check.Stop()
		p.set(idlePercent)
		p.percent = idlePercent
		p.release()
	}
}

func (p *gcTuner) adjust(now heapSample) {
	if elapsed := now.at.Sub(p.since.at); elapsed >= rateWindow {
		p.rate, p.since = float64(now.allocated-p.since.allocated)/elapsed.Seconds(), now
	}
	// The second collection of a burst ends the idle mode, without waiting for the window to end.
	if p.percent == idlePercent && p.rate < idleRate && now.allocated-p.since.allocated < idleRate {
		return
	}
	p.check.Reset(idleAfter)
	extra := uint64(min(p.rate*gcInterval.Seconds(), maxExtraHeap))
	n := int(max(extra*100/max(now.live, 1<<20), 100))
	// A change stops the world briefly, so a small one is not worth making.
	if n > p.percent+p.percent/8 || n < p.percent-p.percent/8 {
		p.set(n)
		p.percent = n
	}
}

func sampleHeap() heapSample {
	s := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/gc/heap/allocs:bytes"}}
	metrics.Read(s)
	if s[0].Value.Kind() != metrics.KindUint64 || s[1].Value.Kind() != metrics.KindUint64 {
		return heapSample{} // a later runtime has renamed the metrics; GOGC stays at its default
	}
	return heapSample{at: time.Now(), live: s[0].Value.Uint64(), allocated: s[1].Value.Uint64()}
}
