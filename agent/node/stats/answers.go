package stats

import (
	"math/bits"
	"sync/atomic"
	"time"
)

// steps is how many lengths of an answer are told apart: up to 0.3 ms in equal ones, and from there on four for each
// doubling, up to 69 s.
const steps = 76

// unit is the shift from nanoseconds to the shortest step, 65.5 µs.
const unit = 16

// Answers counts requests by how long their answers took. It is safe for concurrent use: a request costs one atomic addition.
type Answers struct{ count [steps]atomic.Uint64 }

// Count adds a request.
func (a *Answers) Count(took time.Duration) { a.count[stepOf(took)].Add(1) }

// Times are the counts at one moment.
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

// begins is the shortest time of a step.
func begins(step int) time.Duration {
	if step < 4 {
		return time.Duration(step) << unit
	}
	return time.Duration(4+step%4) << (step/4 - 1 + unit)
}

// Times are numbers of requests, by how long their answers took.
type Times [steps]uint64

// Total is the number of all requests.
func (t Times) Total() uint64 {
	var n uint64
	for _, c := range t {
		n += c
	}
	return n
}

// since is what has come after before.
func (t Times) since(before Times) Times {
	for i := range t {
		t[i] -= before[i]
	}
	return t
}

// within is the time in which a share of the requests, in percent, were answered; 0 without any.
func (t Times) within(percent uint64) time.Duration {
	total := t.Total()
	rest := (total*percent + 99) / 100
	for step, n := range t {
		if n >= rest && n > 0 {
			from, to := begins(step), begins(step+1)
			return from + time.Duration(float64(to-from)*float64(rest)/float64(n))
		}
		rest -= n
	}
	return 0
}
