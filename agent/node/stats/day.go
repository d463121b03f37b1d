package stats

import (
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// The indexes of the series in Values, in the same order as in the columns function.
const (
	sessions = iota
	users
	requests
	failures
	half
	most
	processor
	memoryUsed
	running
	failed
	nodesAlive
	series
)

// unknown marks a missing value.
const unknown = api.Unknown

// Values holds one minute's value of each series.
type Values [series]int32

// minutes is the number of minutes that a Day holds.
const minutes = 24 * 60

// Day holds the values of the last 24 hours, in 70 KB. It is safe for concurrent use.
type Day struct {
	mu    sync.Mutex
	slots [minutes]slot
}

// slot is an element of a Day's ring buffer, reused every 24 hours.
type slot struct {
	minute int32 // minutes since the Unix epoch
	values Values
}

// Put stores the values of the minute that contains t.
func (d *Day) Put(t time.Time, v Values) {
	d.mu.Lock()
	defer d.mu.Unlock()
	m := minuteOf(t)
	d.slots[m%minutes] = slot{int32(m), v}
}

// Fill copies the minutes that d lacks from another node's statistics.
func (d *Day) Fill(f api.Figures) {
	if f.Step.D() != time.Minute || f.From.Unix() < 0 || f.From.Year() > 4000 { // the other node's clock may be far off
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	from := minuteOf(f.From)
	for i := range min(len(f.Nodes), minutes) {
		var v Values
		for s, column := range columns(&f) {
			if v[s] = unknown; i < len(*column) {
				v[s] = int32((*column)[i])
			}
		}
		m := from + int64(i)
		if s := &d.slots[m%minutes]; v[nodesAlive] != unknown && int64(s.minute) < m {
			*s = slot{int32(m), v}
		}
	}
}

// Figures returns up to a day of values, from since to the last recorded minute before now. If step spans several minutes, each
// step holds the sum of the counters, the minimum of the live nodes, and the maximum of all other series.
func (d *Day) Figures(since, now time.Time, step time.Duration) api.Figures {
	d.mu.Lock()
	defer d.mu.Unlock()
	end := minuteOf(now) // exclusive
	for range 2 {        // the latest minute may not have been recorded yet
		if int64(d.slots[(end-1)%minutes].minute) != end-1 {
			end--
		}
	}
	size := max(int64(step/time.Minute), 1)
	first := max(minuteOf(since.Add(time.Minute-1)), end-minutes)
	count := max(end-first, 0) / size
	first = end - count*size
	out := api.Figures{From: time.Unix(first*60, 0).UTC(), Step: api.Duration(time.Duration(size) * time.Minute)}
	for _, column := range columns(&out) {
		*column = make([]int, 0, count)
	}
	for ; first < end; first += size {
		v := d.merged(first, size)
		for s, column := range columns(&out) {
			*column = append(*column, int(v[s]))
		}
	}
	return out
}

// merged aggregates size minutes, starting at first.
func (d *Day) merged(first, size int64) Values {
	var out Values
	for s := range out {
		out[s] = unknown
	}
	for m := first; m < first+size; m++ {
		is := d.slots[m%minutes]
		if int64(is.minute) != m {
			continue
		}
		for s, v := range is.values {
			switch {
			case out[s] == unknown:
				out[s] = v
			case v == unknown:
			case s == requests || s == failures || s == failed:
				out[s] += v
			case s == nodesAlive:
				out[s] = min(out[s], v)
			default:
				out[s] = max(out[s], v)
			}
		}
	}
	return out
}

// columns returns pointers to the series of f, in the order of Values.
func columns(f *api.Figures) [series]*[]int {
	return [series]*[]int{
		&f.Sessions, &f.Users, &f.Requests, &f.Failures, &f.AnswerP50, &f.AnswerP95, &f.CPU, &f.Memory, &f.Running, &f.Failed, &f.Nodes,
	}
}
