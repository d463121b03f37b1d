//go:build linux

package abuse

import (
	"slices"
	"time"

	"github.com/ushercluster/usher/scripts/report"
)

// sample is one honest request.
type sample struct {
	due  time.Duration // relative to the start
	took time.Duration // measured from the due time
	fail string        // the error; empty on success
}

// latencies summarizes the honest requests of a phase. A failed request's latency is the time until it failed.
type latencies struct {
	Requests int
	Failed   int
	Failure  string // the first error
	P50      time.Duration
	P99      time.Duration
	P999     time.Duration
	Max      time.Duration
}

// within summarizes the samples that were due in the interval [from, to).
func within(all []sample, from, to time.Duration) latencies {
	var l latencies
	var took []time.Duration
	for _, s := range all {
		if s.due < from || s.due >= to {
			continue
		}
		took = append(took, s.took)
		if s.fail == "" {
			continue
		}
		if l.Failed++; l.Failure == "" {
			l.Failure = s.fail
		}
	}
	slices.Sort(took)
	l.Requests = len(took)
	l.P50, l.P99, l.P999 = report.Percentile(took, 0.5), report.Percentile(took, 0.99), report.Percentile(took, 0.999)
	l.Max = report.Percentile(took, 1)
	return l
}

// due returns the time at which a user's nth request is due. The users take turns at even intervals.
func due(n, user, users int, rate float64) time.Duration {
	return time.Duration((float64(n)*float64(users) + float64(user)) / rate * float64(time.Second))
}
