package door

import (
	"errors"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/door/circuit"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm/peer"
)

// enterCircuit asks the engine's circuit breaker for a permit for a request of an open session.
func (o *owner) enterCircuit(e *ownedEngine) (circuit.Permit, *failure) {
	t, wait := e.circuit.Enter(true, o.now(), o.settings().Place.Circuit)
	if wait > 0 {
		return t, &failure{refused: refusedBusy, circuitOpenFor: wait}
	}
	return t, nil
}

// enterCircuitToOpen is enterCircuit for a request that opens a session. That request may become the breaker's probe.
func (o *owner) enterCircuitToOpen(e *ownedEngine) (circuit.Permit, *failure) {
	t, wait := e.circuit.Enter(false, o.now(), o.settings().Place.Circuit)
	if wait > 0 {
		return t, refused(refusedUnhealthy) // makes the door try another engine immediately
	}
	return t, nil
}

// circuitOpen reports whether the engine's circuit breaker refuses new sessions.
func (o *owner) circuitOpen(e *ownedEngine) bool {
	return !e.circuit.Opens(o.now(), o.settings().Place.Circuit)
}

// recordOutcome reports the outcome of a permitted request to the engine's circuit breaker.
func (d *Door) recordOutcome(e *ownedEngine, t circuit.Permit, who SessionID, out circuit.Outcome) {
	if out == circuit.Answered && e.circuit.UnchangedByAnswer(t) {
		return
	}
	now, set := d.cfg.Now(), d.settings().Place.Circuit
	change := e.circuit.Done(t, out, circuit.Session(who), now, set)
	if change == circuit.None {
		return
	}
	st := e.circuit.Status(now, set)
	ev := d.log.Warn()
	if change == circuit.Recovered {
		ev = d.log.Info()
	}
	ev.Str(logs.Engine, string(e.id)).Str(fieldCircuit, string(st.State)).Bool("holds_sessions", st.Holds).
		Dur("pause", st.Wait).Msg("engine circuit changed")
}

// outcome classifies a failure for the circuit breaker. It returns Unclear for failures that the client may have caused, and for
// refused connections, which the health check handles.
func (f *failure) outcome() circuit.Outcome {
	var limit *upstream.TimeoutError
	late := errors.As(f.err, &limit)
	switch {
	case f.gone, errors.Is(f.err, upstream.ErrEnded):
	case f.refused == refusedLost:
		return circuit.Lost
	case f.final == page.EngineTimeout && (!late || limit.Phase == upstream.PhaseHead),
		f.refused == refusedBusy && late && limit.Phase == upstream.PhaseDial:
		return circuit.Late
	}
	return circuit.Unclear
}

// outcome returns f's outcome, or Unclear if the client failed to send the request body.
func (p *reply) outcome(f *failure) circuit.Outcome {
	if p.clientFailed() {
		return circuit.Unclear
	}
	return f.outcome()
}

// clientFailed reports whether the request body was too large, too slow or malformed.
func (p *reply) clientFailed() bool { return p.body != nil && p.body.clientProblem() != nil }

// Circuit returns the status of a local engine's circuit breaker.
func (d *Door) Circuit(engine string) circuit.Status {
	e := d.owner.engines[engine]
	if e == nil {
		return circuit.Status{State: circuit.Closed}
	}
	return e.circuit.Status(d.cfg.Now(), d.settings().Place.Circuit)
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
	for name := range c.d.owner.engines {
		st, v := c.d.Circuit(name), 0.0
		if st.State != circuit.Closed {
			v = 1
		}
		ch <- prometheus.MustNewConstMetric(open, prometheus.GaugeValue, v, name)
		ch <- prometheus.MustNewConstMetric(opens, prometheus.CounterValue, float64(st.Opens), name)
	}
}

// reportedHealth returns the engine's health for load reports. An engine whose circuit breaker refuses new sessions is reported as
// unhealthy, which every version understands.
func (o *owner) reportedHealth(e *ownedEngine) peer.Health {
	health, _ := e.Health()
	if health == peer.Healthy && o.circuitOpen(e) {
		return peer.Unhealthy
	}
	return health
}
