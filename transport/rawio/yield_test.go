package rawio

import (
	"slices"
	"testing"
)

func TestYieldBackoff(t *testing.T) {
	always := func(int) bool { return true }
	never := func(int) bool { return false }
	for _, c := range []struct {
		name  string
		found func(wait int) bool
		want  []int // the waits that are preceded by a yield
	}{
		{"always in time", always, []int{0, 1, 2, 3, 4, 5, 6, 7, 8, 9}},
		{"never in time", never, []int{0, 2, 6, 14, 30, 62, 126, 254, 382, 510, 638}}, // The backoff is capped.
		{"in time later", func(wait int) bool { return wait > 10 }, []int{0, 2, 6, 14, 15, 16, 17}},
		{"late once", func(wait int) bool { return wait != 2 }, []int{0, 1, 2, 4, 5, 6}},
	} {
		var h YieldBackoff
		var got []int
		for wait := 0; len(got) < len(c.want); wait++ {
			if wait > 1000 {
				t.Fatalf("%s: none after %v", c.name, got)
			}
			if h.ShouldYield() {
				got = append(got, wait)
				h.Record(c.found(wait))
			}
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: %v, want %v", c.name, got, c.want)
		}
	}
}
