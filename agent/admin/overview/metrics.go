package overview

import (
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ushercluster/usher/agent/api"
)

// seriesPerCode bounds the series of usher_warning, because thousands of tasks can fail at once.
const seriesPerCode = 100

func warningDesc() *prometheus.Desc {
	return prometheus.NewDesc("usher_warning", "1 for each warning in this node's status, or 0 if it is silenced or acknowledged. "+
		"After 100 objects with one code, the rest share the object (more). The code test is always present.",
		[]string{"code", "severity", "object"}, nil)
}

func quorumDesc() *prometheus.Desc {
	return prometheus.NewDesc("usher_raft_quorum", "1 if this node is in contact with a central node, and otherwise 0.", nil, nil)
}

// Describe implements prometheus.Collector.
func (*Service) Describe(ch chan<- *prometheus.Desc) {
	ch <- warningDesc()
	ch <- quorumDesc()
}

// Collect implements prometheus.Collector.
func (h *Service) Collect(ch chan<- prometheus.Metric) {
	s, desc := h.State(h.Backend.View()), warningDesc()
	for labels, value := range s.series(s.warnings()) {
		ch <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, value, labels[:]...)
	}

	quorum := 0.0
	if s.Raft.Quorum {
		quorum = 1
	}
	ch <- prometheus.MustNewConstMetric(quorumDesc(), prometheus.GaugeValue, quorum)
}

// series returns the values of usher_warning by labels. It merges warnings with equal labels, since a duplicate would fail the
// whole scrape.
func (s State) series(all []api.Warning) map[[3]string]float64 {
	out, counts := map[[3]string]float64{{api.WarnTest, api.SeverityWarning, ""}: 0}, map[string]int{}
	for _, w := range all {
		labels := [3]string{w.Code, w.Severity, strings.ToValidUTF8(w.Object.Name, "?")}
		if counts[w.Code]++; counts[w.Code] > seriesPerCode {
			labels[2] = "(more)"
		}
		value := out[labels]
		if w.Acknowledged == nil && s.Silence(w) == nil {
			value = 1
		}
		out[labels] = value
	}
	return out
}
