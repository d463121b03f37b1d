package main

import (
	"runtime"
	"testing"
)

func TestGCPercent(t *testing.T) {
	for _, c := range []struct {
		live uint64
		want int
	}{
		{1 << 20, 1600},
		{4 << 20, 400},
		{16 << 20, 100},
		{1 << 40, 100}, // Go's default
		{0, 1600},
	} {
		if got := gcPercent(c.live); got != c.want {
			t.Errorf("%d bytes: %d %%, want %d", c.live, got, c.want)
		}
	}
	runtime.GC()
	if n := liveHeapBytes(); n == 0 || n == minHeapGrowth {
		t.Errorf("%d bytes are in use", n)
	}
}

func TestTuneGC(t *testing.T) {
	runtime.GC() // collect the garbage of other tests
	set := make(chan int, 100)
	p := tuneGC(func(percent int) { set <- percent })
	defer p.stop()
	if got := <-set; got <= 100 {
		t.Errorf("a small heap is collected at %d %%", got)
	}
	grown := make([]byte, 2*minHeapGrowth)                    // large enough that GOGC must drop to its default
	for got, collections := 0, 0; got != 100; collections++ { // the tuner misses a collection that runs while it allocates its marker
		if collections == 1000 {
			t.Fatalf("a heap of %d MiB is collected at %d %%", len(grown)>>20, got)
		}
		runtime.GC()
		select {
		case got = <-set:
		default:
		}
	}
	runtime.KeepAlive(grown)
}
