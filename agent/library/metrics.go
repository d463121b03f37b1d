package library

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/ushercluster/usher/fsm"
)

// metrics describe the cluster's libraries as this node sees them, and the progress of its own replicas.
type metrics struct {
	files, bytes, quota, missing, warnings *prometheus.GaugeVec
	shown                                  map[string]bool
}

func newMetrics(reg prometheus.Registerer) *metrics {
	gauge := func(name, help string) *prometheus.GaugeVec {
		return prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: "usher_library_" + name, Help: help}, []string{"library"})
	}
	m := &metrics{
		files:    gauge("files", "Number of files in the library, according to this node's state."),
		bytes:    gauge("bytes", "Total size of the library's files in bytes, excluding past versions."),
		quota:    gauge("quota_bytes", "The library's quota in bytes. A library without a quota has no series."),
		missing:  gauge("missing_files", "Number of files missing from this node's replica."),
		warnings: gauge("copy_warnings", "Warnings about the library's replicas on all nodes: files that are unpublished, out of date or set aside."),
		shown:    map[string]bool{},
	}
	if reg != nil {
		reg.MustRegister(m.files, m.bytes, m.quota, m.missing, m.warnings)
	}
	return m
}

// show updates the gauges. It is called for each new state and periodically. missing holds the number of missing files for each
// local replica.
func (m *metrics) show(all []*fsm.Library, missing map[uint64]int) {
	gone := m.shown
	m.shown = map[string]bool{}
	for _, l := range all {
		m.shown[l.Name] = true
		delete(gone, l.Name)
		m.files.WithLabelValues(l.Name).Set(float64(l.Files))
		m.bytes.WithLabelValues(l.Name).Set(float64(l.Bytes))
		if l.Quota > 0 {
			m.quota.WithLabelValues(l.Name).Set(float64(l.Quota))
		} else {
			m.quota.DeleteLabelValues(l.Name)
		}
		if n, carried := missing[l.ID()]; carried {
			m.missing.WithLabelValues(l.Name).Set(float64(n))
		} else {
			m.missing.DeleteLabelValues(l.Name)
		}
	}
	for name := range gone {
		for _, v := range []*prometheus.GaugeVec{m.files, m.bytes, m.quota, m.missing, m.warnings} {
			v.DeleteLabelValues(name)
		}
	}
}

// showWarnings counts the warnings that each library's replicas have reported.
func (m *metrics) showWarnings(v fsm.View) {
	for _, l := range v.Libraries() {
		n := 0
		for _, c := range v.Carriers(l.ID()) {
			if n += len(c.Warnings()); c.Stopped() != "" {
				n++
			}
		}
		m.warnings.WithLabelValues(l.Name).Set(float64(n))
	}
}

// countMissing returns the number of missing files for each local replica.
func (l *Libraries) countMissing() map[uint64]int {
	l.mu.Lock()
	defer l.mu.Unlock()
	out := map[uint64]int{}
	for id, r := range l.replicas {
		out[id] = r.countMissing()
	}
	return out
}
