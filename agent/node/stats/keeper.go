package stats

import (
	"context"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	lookEvery = 5 * time.Second
	// settled is how long after a minute its reports have arrived. In clusters of hundreds of nodes some have not: then the
	// minute before stands for it.
	settled = 10 * time.Second
)

// Config is what a Keeper needs of others.
type Config struct {
	Self  peer.ID
	Now   func() time.Time
	Peers func() []peer.Peer
	// Members are the nodes that the state has.
	Members func() []api.Ref
	// Runs counts the runs of tasks on a node, or on all for "", and those that failed in the minute that began then.
	Runs func(node peer.ID, began time.Time) Runs
	// Others asks a few nodes for the cluster's day; none when nobody has answered.
	Others func(context.Context) []api.Figures
}

// Keeper sums up the load reports.
type Keeper struct {
	Cluster, Own *Day
	Nodes        NodeDays
	Absences     Absences

	cfg    Config
	minute int64 // that goes on
	lowest int32 // nodes alive in it
	before int32 // nodes alive in the one before
	done   int64 // the last minute that is in the days
	filled bool  // from others
}

// NewKeeper makes one with empty days.
func NewKeeper(cfg Config) *Keeper { return &Keeper{Cluster: new(Day), Own: new(Day), cfg: cfg} }

// Run keeps both days until ctx ends.
func (k *Keeper) Run(ctx context.Context) error {
	t := time.NewTicker(lookEvery)
	defer t.Stop()
	for {
		select {
		case <-t.C:
		case <-ctx.Done():
			return nil
		}
		k.look(k.cfg.Now())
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

// look notes which nodes are alive, and sums up the minute before once all have told of it.
func (k *Keeper) look(now time.Time) {
	nodes, minute := k.cfg.Peers(), minuteOf(now)
	if members := k.cfg.Members(); len(members) > 0 { // else there is no state yet
		k.Absences.Note(members, nodes, now)
	}
	if k.minute != minute {
		if k.before = k.lowest; k.minute != minute-1 { // the agent has just started, or stood still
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
