package stats

import (
	"math"
	"math/bits"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// Count holds a door's counters since it started.
type Count struct {
	Answers  Times
	Failures uint64
	Slowest  time.Duration `json:",omitempty"` // the longest response time; 0 if unknown
	Messages uint64        `json:",omitempty"` // those of Answers that are waits on a WebSocket, and no requests
}

// Meter turns a door's cumulative counters into per-minute values. The zero value is ready to use. It is not safe for concurrent
// use.
type Meter struct {
	minute int64
	before Count
	last   peer.Minute
}

// Minute returns the door's statistics for the last complete minute. The first call in each new minute computes them from count and
// users, so Minute must be called every few seconds.
func (m *Meter) Minute(now time.Time, count func() Count, users func() int) peer.Minute {
	minute := minuteOf(now)
	if m.minute == 0 {
		m.minute = minute
	}
	if m.minute == minute {
		return m.last
	}
	is := count()
	took := is.Answers.since(m.before.Answers)
	m.last = peer.Minute{
		Requests: int(min(took.Total(), math.MaxInt32)), Failures: int(min(is.Failures-m.before.Failures, math.MaxInt32)), Users: users(),
		Half: took.percentile(50, 0), Most: took.percentile(95, 0),
	}
	m.minute, m.before = minute, is
	return m.last
}

func minuteOf(t time.Time) int64 { return t.Unix() / 60 }

// steps is the number of buckets in the response time histogram. They have equal widths up to 0.3 ms, and then there are four per
// doubling, up to 69 s.
const steps = 76

// unit is the shift that converts nanoseconds to the width of the smallest bucket, 65.5 µs.
const unit = 16

// Answers is a histogram of response times. It is safe for concurrent use, and counting a request costs one atomic addition.
type Answers struct{ count [steps]atomic.Uint64 }

// Count adds a request.
func (a *Answers) Count(took time.Duration) { a.count[stepOf(took)].Add(1) }

// Times returns a snapshot of the counts.
func (a *Answers) Times() Times {
	var t Times
	for i := range a.count {
		t[i] = a.count[i].Load()
	}
	return t
}

func stepOf(took time.Duration) int {
	n := uint64(max(took, 0)) >> unit
	if n < 4 {
		return int(n)
	}
	doublings := bits.Len64(n) - 3
	return min(4*doublings+int(n>>doublings), steps-1)
}

// lowerBound returns the lower bound of a bucket.
func lowerBound(step int) time.Duration {
	if step < 4 {
		return time.Duration(step) << unit
	}
	return time.Duration(4+step%4) << (step/4 - 1 + unit)
}

// Times holds the number of requests in each response time bucket.
type Times [steps]uint64

// Total returns the total number of requests.
func (t Times) Total() uint64 {
	var n uint64
	for _, c := range t {
		n += c
	}
	return n
}

// since returns the counts that were added after the snapshot before.
func (t Times) since(before Times) Times {
	for i := range t {
		t[i] -= before[i]
	}
	return t
}

// percentile returns the given percentile of the response times, or 0 if there are no requests. slowest is the longest of them, or 0 if
// that is unknown.
func (t Times) percentile(percent uint64, slowest time.Duration) time.Duration {
	total := t.Total()
	rest := (total*percent + 99) / 100
	for step, n := range t {
		if n >= rest && n > 0 {
			from, to := lowerBound(step), lowerBound(step+1)
			if slowest > 0 && stepOf(slowest) == step {
				to = slowest
			}
			return from + time.Duration(float64(to-from)*float64(rest)/float64(n))
		}
		rest -= n
	}
	return 0
}
