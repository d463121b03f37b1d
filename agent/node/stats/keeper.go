package stats

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	sampleEvery = 5 * time.Second
	// settled is how long to wait after the end of a minute for its reports. In clusters of hundreds of nodes, some reports arrive
	// later. For the nodes that sent them, the values of the previous minute are used instead.
	settled = 10 * time.Second
)

// Config holds the dependencies of a Keeper.
type Config struct {
	Self  peer.ID
	Now   func() time.Time
	Peers func() []peer.Peer
	// Members returns the nodes in the replicated state.
	Members func() []api.Ref
	// Runs counts the running tasks and those that failed in the minute starting at began, on one node or, if node is empty, on
	// all.
	Runs func(node peer.ID, began time.Time) Runs
	// Others fetches the cluster's statistics from a few other nodes. The result is empty if none responds.
	Others func(context.Context) []api.Figures
	// Applications counts the responses of this node's door.
	Applications *Applications
}

// Keeper aggregates load reports into the last day's statistics.
type Keeper struct {
	Cluster, Own *Day
	Nodes        NodeDays
	Absences     Absences

	cfg    Config
	minute int64 // the current minute
	lowest int32 // lowest number of live nodes in the current minute
	before int32 // lowest number of live nodes in the previous minute
	done   int64 // the last minute that was recorded
	filled bool  // the history has been copied from other nodes
}

// NewKeeper returns a Keeper without any history.
func NewKeeper(cfg Config) *Keeper {
	cfg.Applications = cmp.Or(cfg.Applications, new(Applications))
	return &Keeper{Cluster: new(Day), Own: new(Day), cfg: cfg}
}

// Run records the statistics until ctx ends.
func (k *Keeper) Run(ctx context.Context) error {
	t := time.NewTicker(sampleEvery)
	defer t.Stop()
	for {
		select {
		case <-t.C:
		case <-ctx.Done():
			return nil
		}
		k.sample(k.cfg.Now())
		if !k.filled {
			others := k.cfg.Others(ctx)
			k.Absences.Fill(others, k.cfg.Now())
			for _, f := range others {
				k.Cluster.Fill(f)
				k.Nodes.Fill(f.OfNodes, k.cfg.Now())
				k.filled = true
			}
		}
	}
}

// sample records which nodes are alive, and aggregates the previous minute once its reports have had time to arrive.
func (k *Keeper) sample(now time.Time) {
	nodes, minute := k.cfg.Peers(), minuteOf(now)
	if members := k.cfg.Members(); len(members) > 0 { // The list is empty until this node has received the replicated state.
		k.Absences.Note(members, nodes, now)
	}
	if k.minute != minute {
		k.cfg.Applications.endMinute(minute - 1)
		// If the agent has just started or was suspended, it has no samples of the previous minute, so that minute is not recorded.
		if k.before = k.lowest; k.minute != minute-1 {
			k.done = minute - 1
		}
		k.minute, k.lowest = minute, -1
	}
	alive := int32(0)
	for _, n := range nodes {
		if n.Status == peer.StatusAlive {
			alive++
		}
	}
	if k.lowest < 0 || alive < k.lowest {
		k.lowest = alive
	}
	if k.done >= minute-1 || now.Sub(time.Unix(minute*60, 0)) < settled {
		return
	}
	k.done = minute - 1
	began := time.Unix(k.done*60, 0)
	all := Sum(nodes, k.cfg.Runs("", began))
	all[nodesAlive] = k.before
	k.Cluster.Put(began, all)
	k.Nodes.Put(began, nodes)
	own := slices.DeleteFunc(slices.Clone(nodes), func(n peer.Peer) bool { return n.ID != k.cfg.Self })
	k.Own.Put(began, Sum(own, k.cfg.Runs(k.cfg.Self, began)))
}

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
		if !n.Status.Running() {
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
	return n.Status.Running() && n.Load.Minute.Requests > 0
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
