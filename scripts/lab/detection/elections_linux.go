package detection

import (
	"slices"
	"time"

	"github.com/ushercluster/usher/scripts/lab/world"
)

// damping is the minimum time between two elections that a node triggers through crash detection.
const damping = 10 * time.Second

// elections summarizes the leadership events in the logs.
type elections struct {
	All      int         // number of terms that had a leader
	Detected []time.Time // sorted times at which a majority reported a leader as crashed
}

// electionsOf counts the elections after the given time. Each term's crash is counted once.
func electionsOf(lines []world.Line, voters int, after time.Time) elections {
	lines = slices.Clone(lines)
	slices.SortStableFunc(lines, func(a, b world.Line) int { return a.At.Compare(b.At) })
	led, said := map[uint64]bool{}, map[uint64]map[string]bool{}
	var e elections
	for _, l := range lines {
		switch {
		case l.At.Before(after):
		case l.Message == world.Leads && !led[l.Term]:
			led[l.Term] = true
			e.All++
		case l.Message == world.Gone && !said[l.Term][l.Node]:
			if said[l.Term] == nil {
				said[l.Term] = map[string]bool{}
			}
			said[l.Term][l.Node] = true
			if len(said[l.Term]) == voters/2+1 {
				e.Detected = append(e.Detected, l.At)
			}
		}
	}
	return e
}

// mostWithin returns the largest number of the sorted times that fall within any window of length d.
func mostWithin(times []time.Time, d time.Duration) int {
	most := 0
	for i, first := range times {
		n := 1
		for _, t := range times[i+1:] {
			if t.Sub(first) < d {
				n++
			}
		}
		most = max(most, n)
	}
	return most
}
