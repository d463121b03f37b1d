package stats

import (
	"testing"
	"time"
)

// Each duration falls into the bucket that contains it, and that bucket's width is at most a quarter of the duration.
func TestSteps(t *testing.T) {
	for d := time.Microsecond; d < time.Minute; d = d*21/20 + 1 {
		s := stepOf(d)
		if from, to := lowerBound(s), lowerBound(s+1); d < from || d >= to || s >= 4 && to-from > from/4 {
			t.Fatalf("%v is in step %d, from %v to %v", d, s, from, to)
		}
	}
	for _, d := range []time.Duration{time.Hour, 1 << 62} {
		if s := stepOf(d); s != steps-1 {
			t.Errorf("%v is in step %d", d, s)
		}
	}
	if stepOf(-time.Second) != 0 {
		t.Error("a clock that went back counts as more than nothing")
	}
}

func TestAnswers(t *testing.T) {
	var a Answers
	if d := a.Times().percentile(95); d != 0 {
		t.Errorf("without a request %v", d)
	}
	for i := range 100 {
		a.Count(time.Duration(i+1) * time.Millisecond)
	}
	times := a.Times()
	if times.Total() != 100 {
		t.Errorf("%d requests", times.Total())
	}
	for percent, want := range map[uint64]time.Duration{50: 50 * time.Millisecond, 95: 95 * time.Millisecond, 100: 100 * time.Millisecond} {
		if got := times.percentile(percent); got < want*9/10 || got > want*11/10 {
			t.Errorf("%d %% within %v", percent, got)
		}
	}
	if n := testing.AllocsPerRun(100, func() { a.Count(time.Millisecond) }); n != 0 {
		t.Errorf("%v allocations for each request", n)
	}
}
