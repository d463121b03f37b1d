package stats

import (
	"context"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	sampleEvery = 5 * time.Second
	// settled is how long to wait after the end of a minute for its reports. In clusters of hundreds of nodes some arrive later,
	// and those nodes' previous minute is used instead.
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
func NewKeeper(cfg Config) *Keeper { return &Keeper{Cluster: new(Day), Own: new(Day), cfg: cfg} }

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
	if members := k.cfg.Members(); len(members) > 0 { // the list is empty until there is state
		k.Absences.Note(members, nodes, now)
	}
	if k.minute != minute {
		if k.before = k.lowest; k.minute != minute-1 { // the agent has just started or was suspended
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
