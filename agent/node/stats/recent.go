package stats

import (
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

const (
	recentFor = 5 * time.Minute
	markEvery = 10 * time.Second // how much longer than recentFor a request may count
)

// Recent counts the responses of the last five minutes. The zero value is ready to use and safe for concurrent use.
type Recent struct {
	answers  Answers
	failures atomic.Uint64

	mu     sync.Mutex
	before Count  // the counters when the period began
	marks  []mark // the counters since, oldest first
}

type mark struct {
	at time.Time
	Count
}

// Record adds a request. It does not allocate.
func (r *Recent) Record(took time.Duration, failed bool) {
	r.answers.Count(took)
	if failed {
		r.failures.Add(1)
	}
}

// Tick moves the period forward. It must be called every few seconds.
func (r *Recent) Tick(now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if n := len(r.marks); n == 0 || now.Sub(r.marks[n-1].at) >= markEvery {
		r.marks = append(r.marks, mark{now, r.total()})
	}
	for now.Sub(r.marks[0].at) >= recentFor {
		r.before = r.marks[0].Count
		r.marks = slices.Delete(r.marks, 0, 1)
	}
}

// total reads the failures first, so that they never exceed the requests.
func (r *Recent) total() Count { return Count{Failures: r.failures.Load(), Answers: r.answers.Times()} }

// Count returns the requests of the period.
func (r *Recent) Count() Count {
	r.mu.Lock()
	defer r.mu.Unlock()
	is := r.total()
	return Count{is.Answers.since(r.before.Answers), is.Failures - r.before.Failures}
}

// Responses sums up the counts of one or more nodes.
func Responses(counts ...Count) *api.Responses {
	var sum Count
	for _, c := range counts {
		sum.Failures += c.Failures
		for i, n := range c.Answers {
			sum.Answers[i] += n
		}
	}

	took := func(percent uint64) api.Duration {
		return api.Duration(sum.Answers.percentile(percent).Round(100 * time.Microsecond))
	}
	return &api.Responses{
		Requests: int(min(sum.Answers.Total(), math.MaxInt32)), Errors: int(min(sum.Failures, math.MaxInt32)), Median: took(50), P95: took(95),
	}
}
