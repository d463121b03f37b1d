package leaky

import (
	"testing"
	"time"
)

func TestBucketDrainsAtItsRate(t *testing.T) {
	var l Bucket
	at := time.Unix(1, 0)
	for i, c := range []struct {
		after time.Duration
		n     float64
		want  float64
	}{
		{0, 1, 1}, {0, 1, 2}, {0, 2, 4}, {0, 0, 4},
		{time.Second, 1, 3}, {500 * time.Millisecond, 0, 2},
		{time.Hour, 1, 1},
		{-time.Hour, 1, 2}, // a clock that goes back empties nothing
	} {
		at = at.Add(c.after)
		if got := l.Add(at, c.n, 2); got != c.want {
			t.Errorf("step %d: Add = %v, want %v", i, got, c.want)
		}
	}
}
