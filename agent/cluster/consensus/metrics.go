package consensus

import (
	"github.com/prometheus/client_golang/prometheus"
)

type metrics struct {
	reg           prometheus.Registerer
	all           []prometheus.Collector
	proposals     *prometheus.CounterVec
	applySeconds  prometheus.Histogram
	entryCommands prometheus.Histogram
	leaderChanges prometheus.Counter
}

// newMetrics returns metrics that must not be registered before Raft runs.
func newMetrics(local *replica, states *agreement) *metrics {
	gauge := func(name, help string, f func() float64) prometheus.Collector {
		return prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, f)
	}

	st := &metrics{
		proposals: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "usher_raft_proposals_total", Help: "Commands proposed by this node as leader, by result.",
		}, []string{"result"}),
		applySeconds: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name: "usher_raft_apply_seconds", Help: "Time from proposing a command to its being applied, on the leader.",
			Buckets: prometheus.ExponentialBuckets(0.00025, 2, 15),
		}),
		entryCommands: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name: "usher_raft_entry_commands", Help: "Commands that were packed into one Raft entry, on the leader.",
			Buckets: prometheus.ExponentialBuckets(1, 2, 9),
		}),
		leaderChanges: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "usher_raft_leadership_changes_total", Help: "Times this node won or lost leadership.",
		}),
	}

	st.all = []prometheus.Collector{
		st.proposals, st.applySeconds, st.entryCommands, st.leaderChanges,
		gauge("usher_raft_term", "Raft term.", func() float64 { return float64(local.raft.CurrentTerm()) }),
		gauge("usher_raft_last_index", "Index of the last log entry on this node.",
			func() float64 { return float64(local.raft.LastIndex()) }),
		gauge("usher_raft_commit_index", "Commit index known to this node.",
			func() float64 { return float64(local.raft.CommitIndex()) }),
		gauge("usher_raft_leader", "1 while this node is the leader (the central node).", func() float64 {
			if local.isLeader() {
				return 1
			}
			return 0
		}),
		gauge("usher_raft_snapshot_limit_bytes", "Rate limit for writing, sending and receiving snapshots, in bytes per second.",
			func() float64 { return float64(local.snapshots.Rate()) }),
		gauge("usher_state_differs", "Nodes whose replicated state differs from this node's at the same revision; should always be 0.",
			func() float64 { return float64(len(states.Differing())) }),
		gauge("usher_state_revision", "Revision of the replicated state on this node.",
			func() float64 { return float64(local.View().Revision()) }),
	}
	return st
}

// register exposes the metrics. reg may be nil.
func (st *metrics) register(reg prometheus.Registerer) {
	st.reg = reg
	if reg != nil {
		reg.MustRegister(st.all...)
	}
}

func (st *metrics) close() {
	if st.reg == nil {
		return
	}
	for _, c := range st.all {
		st.reg.Unregister(c)
	}
}
