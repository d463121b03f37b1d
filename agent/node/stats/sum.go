package stats

import (
	"math"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// Runs holds counts of task runs.
type Runs struct {
	Running int // currently running
	Failed  int // failed during the minute
}

// Sum aggregates the nodes' latest load reports into one minute's values. It ignores nodes that are down.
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
			continue // the node has sent no report yet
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
	v[half], v[most] = milliseconds(percentile(nodes, .5)), milliseconds(percentile(nodes, .95))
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

// milliseconds converts d, rounding up so that a fast response does not appear as zero.
func milliseconds(d time.Duration) int32 {
	return int32(min((d+time.Millisecond-1)/time.Millisecond, math.MaxInt32))
}

// percentile estimates a quantile of the response times across all nodes. Each node reports only its median and 95th percentile, so its
// distribution is interpolated and extrapolated linearly in the logarithm of the time. For a single node, the result is the value
// that it reported.
func percentile(nodes []peer.Peer, share float64) time.Duration {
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
	for high-low > float64(time.Millisecond)/10 { // bisect between the values of the fastest and the slowest node
		middle, done := (low+high)/2, 0.0
		for _, n := range nodes {
			if counts(n) {
				done += float64(n.Load.Minute.Requests) * completedShare(n.Load.Minute, middle)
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

// completedShare estimates the fraction of a node's requests that completed within the given number of nanoseconds.
func completedShare(m peer.Minute, after float64) float64 {
	half, most := max(float64(m.Half), 1), max(float64(m.Most), 1)
	if most <= half {
		if after < half {
			return 0
		}
		return 1
	}
	return min(max(.5+.45*math.Log(after/half)/math.Log(most/half), 0), 1)
}
