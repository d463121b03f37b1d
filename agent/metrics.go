package agent

import (
	"context"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/agent/cluster/membership"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/node/stats"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// licenseMetrics exports the license and its seats from this node's state. The values are computed at each scrape.
type licenseMetrics struct{ *node.Node }

func licenseDescs() (standing, end, owned, taken, active, limit *prometheus.Desc) {
	one := func(name, help string, labels ...string) *prometheus.Desc {
		return prometheus.NewDesc("usher_license_"+name, help, labels, nil)
	}
	return one("standing",
			"1 for the license's current status: none, valid, ending (part of it expires within 30 days), expired or not_yet_valid.",
			"standing"),
		one("end_timestamp_seconds",
			"Next expiry of anything that the license currently grants, in Unix seconds; 0 if nothing expires or there is no license."),
		one("seats_owned", "Seats that the license grants; 0 for all kinds if it does not limit seats.", "kind"),
		one("seats_taken", "Seats in use, including quarantined seats and seats that nodes hold in reserve.", "kind"),
		one("nodes_active", "Nodes with engines that accept sessions."),
		one("nodes_limit", "Number of active nodes that the license allows; 0 if unlimited.")
}

// Describe implements prometheus.Collector.
func (m licenseMetrics) Describe(ch chan<- *prometheus.Desc) {
	standing, end, owned, taken, active, limit := licenseDescs()
	for _, d := range []*prometheus.Desc{standing, end, owned, taken, active, limit} {
		ch <- d
	}
}

// Collect implements prometheus.Collector.
func (m licenseMetrics) Collect(ch chan<- prometheus.Metric) {
	standing, end, owned, taken, active, limit := licenseDescs()
	v, now := m.View(), fsm.StampOf(m.Now())
	l := v.License()
	gauge := func(d *prometheus.Desc, n float64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, n, labels...)
	}
	for _, s := range []fsm.Standing{fsm.LicenseNone, fsm.LicenseValid, fsm.LicenseEnding, fsm.LicenseExpired, fsm.LicenseEarly} {
		is := 0.0
		if l.Standing(now) == s {
			is = 1
		}
		gauge(standing, is, string(s))
	}
	ends, has := fsm.Stamp(0), fsm.Owned{}
	if l != nil {
		ends, has = l.Ends(now), l.Owned(now)
	}
	gauge(end, float64(ends/1e9))
	count := v.SeatCount(now)
	leased := map[fsm.SeatKind]int{fsm.SeatSession: count.LeasedSession, fsm.SeatUsage: count.LeasedUsage}
	for _, k := range fsm.SeatKinds() {
		gauge(owned, float64(has.Of(k)), string(k))
		gauge(taken, float64(count.Of(k)+leased[k]), string(k))
	}
	gauge(owned, float64(has.Tokens), string(fsm.CountTokens))
	gauge(active, float64(v.ServingNodes()))
	gauge(limit, float64(v.NodeLimit(now)))
}

// countMissing counts the nodes of the state that are not among the live peers, or that are reported as unreachable.
func countMissing(nodes []*fsm.Node, peers []peer.Peer) int {
	n, live := 0, make(map[peer.ID]bool, len(peers))
	for _, p := range peers {
		live[p.ID] = p.Status.Running()
	}
	for _, id := range peer.Unreachable(peers) {
		delete(live, id)
	}
	for _, node := range nodes {
		if !live[node.ID] {
			n++
		}
	}
	return n
}

// registerGauges registers the cluster-wide gauges that this node computes from its own view.
func registerGauges(registry prometheus.Registerer, n *node.Node, gossip *membership.Membership) {
	registry.MustRegister(
		// Gossip's own counts cannot show how many nodes are missing: they include removed nodes for a day, and omit nodes that
		// have been down for longer than that.
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "usher_agent_missing_nodes",
			Help: "Cluster nodes that are missing from this node's view: failed, stopped, never seen, " +
				"or unreachable from the central node.",
		}, func() float64 { return float64(countMissing(n.View().Nodes(), gossip.Peers())) }),
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "usher_agent_alarm_test", Help: "1 while a test warning started by usher warning test is active.",
		}, func() float64 {
			if n.View().AlarmTest(fsm.StampOf(n.Now())) == nil {
				return 0
			}
			return 1
		}),
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "usher_agent_license_twins", Help: "Other clusters that have proved that they have the same license.",
		}, func() float64 { return float64(len(n.View().Twins(fsm.StampOf(n.Now())))) }),
	)
}

// reportLogDrops reports dropped log lines in the metrics and the node's status, since they cannot be reported in the log. drops
// may be nil.
func reportLogDrops(registry prometheus.Registerer, n *node.Node, drops *logs.Drops) {
	if drops == nil {
		drops = new(logs.Drops)
	}
	registry.MustRegister(prometheus.NewCounterFunc(prometheus.CounterOpts{
		Name: "usher_agent_log_lines_dropped_total",
		Help: "Log lines that were dropped because standard error or standard output did not accept them.",
	}, func() float64 { return float64(drops.Count()) }))
	drops.Notify(func() {
		n.Notices.Set("log", "this node drops log lines, because the program that reads them has stalled or ended, or their disk is full: "+
			"check where the agent's output goes; usher node log shows the latest lines", n.Now())
	})
}

const (
	// maxStatsSources is how many nodes a starting agent queries for the last day's statistics. One is not enough, because that node
	// may have just restarted too.
	maxStatsSources = 3
	statsTimeout    = 5 * time.Second
)

// newStatsKeeper creates the component that collects this node's statistics.
func newStatsKeeper(n *node.Node, gossip *membership.Membership, calls *rpc.Client, answered *stats.Applications) *stats.Keeper {
	return stats.NewKeeper(stats.Config{
		Self: n.Self, Now: n.Now, Peers: gossip.Peers, Applications: answered,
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
				isSource := p.ID != n.Self && p.Status == peer.StatusAlive && !isNewInLargeCluster(n.View(), p.ID, n.Now())
				if !isSource || len(out) == maxStatsSources {
					continue
				}

				ctx, cancel := context.WithTimeout(ctx, statsTimeout)
				// A node that fails is skipped silently, because other warnings report it.
				if f, err := calls.Figures(ctx, p.ID, rpc.FiguresQuery{Nodes: true}); err == nil {
					out = append(out, f)
				}
				cancel()
			}
			return out
		},
	})
}

// isNewInLargeCluster reports whether a node has joined a large cluster within the last minute. It has no statistics of its own yet, and
// would be queried by all the nodes that have joined with it.
func isNewInLargeCluster(v fsm.View, id peer.ID, now time.Time) bool {
	row := v.Node(id)
	isNew := row == nil || now.Sub(row.Joined.Time()).Abs() < time.Minute
	return isNew && consensus.Large(len(v.Nodes()))
}

// countRuns counts the running tasks, and the tasks that need attention for a failure in the minute starting at began. It counts
// those on the given node, or on all nodes if on is empty.
func countRuns(v fsm.View, on peer.ID, began time.Time) stats.Runs {
	if v.Cached() { // The cached state contains no tasks, so the counts are unknown.
		return stats.Runs{Running: api.Unknown, Failed: api.Unknown}
	}
	var out stats.Runs
	for _, o := range v.OpenOccurrences() {
		if o.State != fsm.OccurrencePending && (on == "" || o.Node == on) {
			out.Running++
		}
	}

	for _, f := range v.AllFailures() {
		at := f.Last.Ended.Time().Sub(began)
		isInMinute := at >= 0 && at < time.Minute
		if isInMinute && f.NeedAttention() && (on == "" || f.Last.Node == on) {
			out.Failed++
		}
	}
	return out
}
