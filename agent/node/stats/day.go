package stats

import (
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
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
	// Ignore statistics with another step or an absurd date, which a node with a wrong clock may send.
	if f.Step.D() != time.Minute || f.From.Unix() < 0 || f.From.Year() > 4000 {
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
		// Copy only minutes that the other node has recorded, and never replace one of this node's own, or a later one.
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
	for range 2 {        // Leave out up to two minutes at the end that have not been recorded yet, so that they do not appear as gaps.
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

// NodeDays holds each node's peak session count per ten minutes over the last 24 hours, which is enough for a small chart next to
// the node's name. The zero value is ready to use and safe for concurrent use.
type NodeDays struct {
	mu sync.Mutex
	of map[peer.ID]*nodeDay
}

const (
	stepOfNode  = 10 * time.Minute
	stepsOfNode = int64(24 * time.Hour / stepOfNode)
)

// nodeDay is a ring buffer with one element for each ten minutes of a day.
type nodeDay [stepsOfNode]struct{ step, most int32 } // step counts ten-minute periods since the Unix epoch

func tenMinutesOf(t time.Time) int64 { return t.Unix() / int64(stepOfNode/time.Second) }

// Put records the session counts that the nodes report at time t, and forgets nodes that are no longer listed.
func (d *NodeDays) Put(t time.Time, nodes []peer.Peer) {
	d.mu.Lock()
	defer d.mu.Unlock()
	before := d.of
	d.of = make(map[peer.ID]*nodeDay, len(nodes))
	for _, n := range nodes {
		day := before[n.ID]
		if day == nil {
			day = new(nodeDay)
		}
		// A node that is down or has not reported yet leaves a gap, which is different from zero sessions.
		if d.of[n.ID] = day; n.Status != peer.StatusAlive || n.Load.Seq == 0 {
			continue
		}
		sessions := 0
		for _, e := range n.Load.Engines {
			sessions += e.Sessions
		}
		day.put(tenMinutesOf(t), int32(sessions)) //nolint:gosec // session counts fit in an int32
	}
}

func (d *nodeDay) put(step int64, sessions int32) {
	at := &d[step%stepsOfNode]
	if int64(at.step) != step {
		at.step, at.most = int32(step), 0 //nolint:gosec // it fits for 40,000 years
	}
	at.most = max(at.most, sessions)
}

// Of returns a node's values up to now, oldest first, with api.Unknown for gaps. It returns nil if there are no values at all.
func (d *NodeDays) Of(id peer.ID, now time.Time) []int {
	d.mu.Lock()
	defer d.mu.Unlock()
	day := d.of[id]
	if day == nil {
		return nil
	}
	out, known := make([]int, stepsOfNode), false
	for i := range out {
		step := tenMinutesOf(now) - stepsOfNode + 1 + int64(i)
		if out[i] = api.Unknown; int64(day[step%stepsOfNode].step) == step {
			out[i], known = int(day[step%stepsOfNode].most), true
		}
	}
	if !known {
		return nil
	}
	return out
}

// All returns the values of all nodes.
func (d *NodeDays) All(now time.Time) map[peer.ID][]int {
	d.mu.Lock()
	var all []peer.ID
	for id := range d.of {
		all = append(all, id)
	}
	d.mu.Unlock()
	out := map[peer.ID][]int{}
	for _, id := range all {
		if values := d.Of(id, now); values != nil {
			out[id] = values
		}
	}
	return out
}

// Fill fills gaps with the result of another node's All. The imported values may be shifted by one step.
func (d *NodeDays) Fill(all map[peer.ID][]int, now time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.of == nil {
		d.of = map[peer.ID]*nodeDay{}
	}
	for id, values := range all {
		if int64(len(values)) != stepsOfNode {
			continue
		}
		if d.of[id] == nil {
			d.of[id] = new(nodeDay)
		}
		for i, n := range values {
			if step := tenMinutesOf(now) - stepsOfNode + 1 + int64(i); n >= 0 && int64(d.of[id][step%stepsOfNode].step) != step {
				d.of[id].put(step, int32(n)) //nolint:gosec // as in Put
			}
		}
	}
}
