package agent

import (
	"slices"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ushercluster/usher/agent/cluster/membership"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// licenseMetrics exports the license and its seats from this node's state. The values are computed at each scrape.
type licenseMetrics struct{ *node.Node }

func licenseDescs() (standing, end, owned, taken, active, limit *prometheus.Desc) {
	one := func(name, help string, labels ...string) *prometheus.Desc {
		return prometheus.NewDesc("usher_license_"+name, help, labels, nil)
	}
	return one("standing", "1 for the license's current status: none, valid, ending (part of it expires within 30 days), expired or not_yet_valid.", "standing"),
		one("end_timestamp_seconds", "Next expiry of anything that the license currently grants, in Unix seconds; 0 if nothing expires or there is no license."),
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
	n, unreachable := 0, peer.Unreachable(peers)
	for _, node := range nodes {
		if slices.Contains(unreachable, node.ID) || !slices.ContainsFunc(peers, func(p peer.Peer) bool {
			return p.ID == node.ID && (p.Status == peer.StatusAlive || p.Status == peer.StatusSuspect)
		}) {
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
			Name: "usher_agent_missing_nodes", Help: "Cluster nodes that are missing from this node's view: failed, stopped, never seen, or unreachable from the central node.",
		}, func() float64 { return float64(countMissing(n.View().Nodes(), gossip.Peers())) }),
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "usher_agent_alarm_test", Help: "1 while a test alert started by usher warning test is active.",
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
