package agent

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/node"
)

// reportLogDrops reports dropped log lines in the metrics and the node's status, since they cannot be reported in the log. drops
// may be nil.
func reportLogDrops(registry prometheus.Registerer, n *node.Node, drops *logs.Drops) {
	if drops == nil {
		drops = new(logs.Drops)
	}
	registry.MustRegister(prometheus.NewCounterFunc(prometheus.CounterOpts{
		Name: "usher_agent_log_lines_dropped_total", Help: "Log lines that were dropped because standard error or standard output did not accept them.",
	}, func() float64 { return float64(drops.Count()) }))
	drops.Notify(func() {
		n.Notices.Set("log", "this node drops log lines, because the program that reads them has stalled or ended, or their disk is full: "+
			"check where the agent's output goes; usher node log shows the latest lines", n.Now())
	})
}
