package door

import (
	"errors"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/door/circuit"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm/peer"
)

// enterCircuit asks the engine's circuit whether a request of an open session may go to it.
func (o *owner) enterCircuit(e *ownedEngine) (circuit.Permit, *failure) {
	t, wait := e.circuit.Enter(true, o.now(), o.settings().Place.Circuit)
	if wait > 0 {
		return t, &failure{refused: refusedBusy, circuitOpenFor: wait}
	}
	return t, nil
}

// enterCircuitToOpen is enterCircuit for the request that opens a session. It may be the probe.
func (o *owner) enterCircuitToOpen(e *ownedEngine) (circuit.Permit, *failure) {
	t, wait := e.circuit.Enter(false, o.now(), o.settings().Place.Circuit)
	if wait > 0 {
		return t, refused(refusedUnhealthy) // so that it goes elsewhere at once
	}
	return t, nil
}

// circuitOpen reports whether the engine's circuit lets no session open.
func (o *owner) circuitOpen(e *ownedEngine) bool {
	return !e.circuit.Opens(o.now(), o.settings().Place.Circuit)
}

// recordOutcome tells the engine's circuit how a request ended that it had permitted.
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

// outcome is what a failed attempt tells of the engine. What the client may have caused
// tells nothing, nor does a refused connection: the engine's health is the judge of those.
func (f *failure) outcome() circuit.Outcome {
	var limit *upstream.TimeoutError
	late := errors.As(f.err, &limit)
	switch {
	case f.gone, errors.Is(f.err, upstream.ErrEnded):
	case f.refused == refusedLost:
		return circuit.Lost
	case f.final == problemTimeout && (!late || limit.Phase == upstream.PhaseHead),
		f.refused == refusedBusy && late && limit.Phase == upstream.PhaseDial:
		return circuit.Late
	}
	return circuit.Unclear
}

// outcome is f's, unless the request's own body was at fault.
func (p *reply) outcome(f *failure) circuit.Outcome {
	if p.clientFailed() {
		return circuit.Unclear
	}
	return f.outcome()
}

// clientFailed reports whether the client did not send the request's body as it should.
func (p *reply) clientFailed() bool { return p.body != nil && p.body.clientProblem() != nil }

// Circuit is where the circuit of an engine beside this agent stands.
func (d *Door) Circuit(engine string) circuit.Status {
	e := d.owner.engines[engine]
	if e == nil {
		return circuit.Status{State: circuit.Closed}
	}
	return e.circuit.Status(d.cfg.Now(), d.settings().Place.Circuit)
}

// circuitStates reads the circuits when they are scraped.
type circuitStates struct{ d *Door }

func (circuitStates) descs() (open, opens *prometheus.Desc) {
	return prometheus.NewDesc("usher_door_circuit_open", "1 while the circuit of an engine beside this agent is open or half-open.", []string{"engine"}, nil),
		prometheus.NewDesc("usher_door_circuit_opened_total", "How often the circuit of an engine beside this agent opened, by probes that failed included.", []string{"engine"}, nil)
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

// reportedHealth is the engine's health as new sessions see it: not well while its circuit lets
// none open. Reports say so in a word that every version knows.
func (o *owner) reportedHealth(e *ownedEngine) peer.Health {
	health, _ := e.Health()
	if health == peer.Healthy && o.circuitOpen(e) {
		return peer.Unhealthy
	}
	return health
}

// problemCircuitOpen is the answer while an engine's circuit is open.
func problemCircuitOpen(left time.Duration) *problem {
	p := *problemEngineUnreachable
	p.Code, p.Title = "engine_circuit_open", "The application is not responding. Please try again in a moment."
	p.retry = max(left, time.Second)
	return &p
}
