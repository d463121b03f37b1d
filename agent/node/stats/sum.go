package stats

import (
	"math"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// Runs counts runs of tasks.
type Runs struct {
	Running int // now
	Failed  int // in the minute
}

// Sum makes a minute of what nodes say of themselves. Nodes that are lost say nothing.
func Sum(nodes []peer.Peer, r Runs) Values {
	var v Values
	var cpu, reports int
	var memory, free uint64
	for _, n := range nodes {
		if n.Status != peer.StatusAlive && n.Status != peer.StatusSuspect {
			continue
		}
		v[nodesAlive]++
		l := n.Load
		if l.Seq == 0 {
			continue // it has not said anything yet
		}
		for _, e := range l.Engines {
			v[sessions] += int32(e.Sessions)
		}
		v[users] += int32(l.Minute.Users)
		v[requests] += int32(l.Minute.Requests)
		v[failures] += int32(l.Minute.Failures)
		cpu, reports = cpu+l.CPUPermille, reports+1
		memory, free = memory+l.MemTotalBytes, free+min(l.MemFreeBytes, l.MemTotalBytes)
	}
	v[half], v[most] = milliseconds(within(nodes, .5)), milliseconds(within(nodes, .95))
	v[running], v[failed] = int32(r.Running), int32(r.Failed)
	v[processor], v[memoryUsed] = unknown, unknown
	if reports > 0 {
		v[processor] = int32(cpu / reports)
	}
	if memory > 0 {
		v[memoryUsed] = int32(float64(memory-free) / float64(memory) * 1000)
	}
	return v
}

// milliseconds rounds up: an answer takes some time.
func milliseconds(d time.Duration) int32 {
	return int32(min((d+time.Millisecond-1)/time.Millisecond, math.MaxInt32))
}

// within is the time in which a share of all nodes' requests were answered. Of each node two points are known, and between
// and beyond them the share is taken to grow with the logarithm of the time. Of one node the answer is its own.
func within(nodes []peer.Peer, share float64) time.Duration {
	low, high, total := math.Inf(1), 0.0, 0.0
	for _, n := range nodes {
		if m := n.Load.Minute; counts(n) {
			at := m.Half
			if share > .5 {
				at = m.Most
			}
			low, high, total = min(low, float64(at)), max(high, float64(at)), total+float64(m.Requests)
		}
	}
	if total == 0 {
		return 0
	}
	for high-low > float64(time.Millisecond)/10 { // the time is between those of the quickest and of the slowest node
		middle, done := (low+high)/2, 0.0
		for _, n := range nodes {
			if counts(n) {
				done += float64(n.Load.Minute.Requests) * answered(n.Load.Minute, middle)
			}
		}
		if done < share*total {
			low = middle
		} else {
			high = middle
		}
	}
	return time.Duration(high)
}

func counts(n peer.Peer) bool {
	return (n.Status == peer.StatusAlive || n.Status == peer.StatusSuspect) && n.Load.Minute.Requests > 0
}

// answered is the share of a node's requests that were answered after so many nanoseconds.
func answered(m peer.Minute, after float64) float64 {
	half, most := max(float64(m.Half), 1), max(float64(m.Most), 1)
	if most <= half {
		if after < half {
			return 0
		}
		return 1
	}
	return min(max(.5+.45*math.Log(after/half)/math.Log(most/half), 0), 1)
}
