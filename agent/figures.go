package agent

import (
	"context"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/membership"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/node/stats"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	// maxStatsSources is how many nodes a starting agent queries for the last day's statistics. One is not enough, because that node
	// may have just restarted too.
	maxStatsSources = 3
	statsTimeout    = 5 * time.Second
)

// newStatsKeeper creates the component that collects this node's statistics.
func newStatsKeeper(n *node.Node, gossip *membership.Membership, calls *rpc.Client) *stats.Keeper {
	return stats.NewKeeper(stats.Config{
		Self: n.Self, Now: n.Now, Peers: gossip.Peers,
		Members: func() (out []api.Ref) {
			for _, row := range n.View().Nodes() {
				out = append(out, api.Ref{ID: row.ID, Name: row.Name})
			}
			return out
		},
		Runs: func(on peer.ID, began time.Time) stats.Runs { return countRuns(n.View(), on, began) },
		Others: func(ctx context.Context) []api.Figures {
			var out []api.Figures
			for _, p := range gossip.Peers() {
				if p.ID == n.Self || p.Status != peer.StatusAlive || len(out) == maxStatsSources {
					continue
				}
				ctx, cancel := context.WithTimeout(ctx, statsTimeout)
				// older versions do not support this call
				if f, err := calls.Figures(ctx, p.ID, rpc.FiguresQuery{Nodes: true}); err == nil {
					out = append(out, f)
				}
				cancel()
			}
			return out
		},
	})
}

// countRuns counts the running tasks, and the tasks whose last run failed in the minute starting at began. It counts those on the
// given node, or on all nodes if on is empty.
func countRuns(v fsm.View, on peer.ID, began time.Time) stats.Runs {
	if v.Cached() { // the cached state contains no tasks
		return stats.Runs{Running: api.Unknown, Failed: api.Unknown}
	}
	var out stats.Runs
	for _, o := range v.OpenOccurrences() {
		if o.State != fsm.OccurrencePending && (on == "" || o.Node == on) {
			out.Running++
		}
	}
	for _, o := range v.FailedRuns() {
		if at := o.Ended.Time().Sub(began); at >= 0 && at < time.Minute && (on == "" || o.Node == on) {
			out.Failed++
		}
	}
	return out
}
