//go:build linux

package endurance

import (
	"slices"
	"testing"
)

func TestOnlyGrowthOfAJudgedFigureAfterTheFirstQuarterMissesTheGoal(t *testing.T) {
	for _, c := range []struct {
		name   string
		figure int
		values []float64 // of the rounds; all other figures stay at 100
		missed []string
	}{
		{"caches that fill in the first quarter", heap, []float64{10, 50, 100, 100, 100, 100, 100, 100}, nil},
		{"growth of 9 %", goroutines, []float64{100, 100, 105, 109}, nil},
		{"growth of 11 %", goroutines, []float64{100, 100, 105, 111}, []string{"goroutines"}},
		{"steady growth", heap, []float64{100, 103, 106, 109, 112, 115, 118, 121, 124}, []string{"live heap"}},
		{"one high round", descriptors, []float64{100, 100, 100, 100, 100, 100, 100, 115}, nil},
		{"a late jump", series, []float64{100, 100, 100, 100, 100, 100, 100, 130}, []string{"metric series"}},
		{"shrinking", disk, []float64{100, 100, 70, 50}, nil},
		{"a figure that was not measured", disk, []float64{0, 0, 0, 0}, []string{"disk"}},
		{"growing records", recordsOnDisk, []float64{100, 200, 300, 400}, nil},
	} {
		rounds := make([]sample, len(c.values))
		for i, value := range c.values {
			for f := range rounds[i] {
				rounds[i][f] = 100
			}
			rounds[i][c.figure] = value
		}
		_, goals := judge(rounds)
		var missed []string
		for _, g := range goals {
			if g.Verdict() != "reached" {
				missed = append(missed, g.Name)
			}
		}
		if len(goals) != 5 || !slices.Equal(missed, c.missed) {
			t.Errorf("%s: %q of %d goals are missed, want %q of 5", c.name, missed, len(goals), c.missed)
		}
	}
}
