package door

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/ushercluster/usher/agent/door/circuit"
	"github.com/ushercluster/usher/agent/door/session"
)

// outcome returns f's outcome, or Unclear if the client failed to send the request body.
func (p *reply) outcome(f *session.Failure) circuit.Outcome {
	if p.clientFailed() {
		return circuit.Unclear
	}
	return f.Outcome()
}

// clientFailed reports whether the request body was too large, too slow or malformed.
func (p *reply) clientFailed() bool { return p.body != nil && p.body.clientProblem() != nil }

// Circuit returns the status of a local engine's circuit breaker.
func (d *Door) Circuit(engine string) circuit.Status {
	e := d.owner.Engines[engine]
	if e == nil {
		return circuit.Status{State: circuit.Closed}
	}
	return e.Circuit.Status(d.cfg.Now(), d.settings().Place.Circuit)
}

// circuitStates collects the metrics of the circuit breakers at scrape time.
type circuitStates struct{ d *Door }

func (circuitStates) descs() (open, opens *prometheus.Desc) {
	return prometheus.NewDesc("usher_door_circuit_open", "1 while the circuit breaker of a local engine is open or half-open.", []string{"engine"}, nil),
		prometheus.NewDesc("usher_door_circuit_opened_total", "Times that the circuit breaker of a local engine opened, including after failed probes.", []string{"engine"}, nil)
}

// Describe implements prometheus.Collector.
func (c circuitStates) Describe(ch chan<- *prometheus.Desc) {
	open, opens := c.descs()
	ch <- open
	ch <- opens
}

// Collect implements prometheus.Collector.
func (c circuitStates) Collect(ch chan<- prometheus.Metric) {
	open, opens := c.descs()
	for name := range c.d.owner.Engines {
		st, v := c.d.Circuit(name), 0.0
		if st.State != circuit.Closed {
			v = 1
		}
		ch <- prometheus.MustNewConstMetric(open, prometheus.GaugeValue, v, name)
		ch <- prometheus.MustNewConstMetric(opens, prometheus.CounterValue, float64(st.Opens), name)
	}
}
