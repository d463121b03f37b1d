package door

import (
	"fmt"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/door/circuit"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/node/stats"
	"github.com/ushercluster/usher/fsm/peer"
)

// metrics are the door's Prometheus metrics. Label values come from fixed lists or are names of rules and local engines.
type metrics struct {
	requests        *prometheus.CounterVec // by status class
	classes         [6]prometheus.Counter  // the counters in requests, indexed by the status's first digit; 0 is for no response
	refused         *prometheus.CounterVec // by reason
	placements      *prometheus.CounterVec // by result
	ruledOut        *ruleCounters
	failures        *prometheus.CounterVec // by kind
	endings         *prometheus.CounterVec // by reason and kind
	moves           prometheus.Counter
	relays          prometheus.Counter
	arbiterFailures prometheus.Counter
	silent          *prometheus.CounterVec // agents that this door could no longer reach, by peers.Reachability
	fastPath        prometheus.Counter
	inFlight        prometheus.Gauge
	websockets      prometheus.Gauge
	idleWarnings    prometheus.Counter
	queries         prometheus.Histogram
	seconds         prometheus.Histogram
	total           totals
	applications    stats.Applications
}

// totals duplicates some counts for Door.Counters, because Prometheus counters cannot be read back.
type totals struct {
	answers    stats.Answers // requests other than WebSockets
	websockets atomic.Uint64 // WebSockets that have ended
	failures   atomic.Uint64 // see Door.recordResult

	moves, placements atomic.Uint64
}

// requests returns the number of finished requests, including WebSockets.
func (t *totals) requests() uint64 { return t.answers.Times().Total() + t.websockets.Load() }

func newMetrics(reg prometheus.Registerer, d *Door) (*metrics, error) {
	vec := func(name, help, label string) *prometheus.CounterVec {
		return prometheus.NewCounterVec(prometheus.CounterOpts{Name: "usher_door_" + name, Help: help}, []string{label})
	}
	counter := func(name, help string) prometheus.Counter {
		return prometheus.NewCounter(prometheus.CounterOpts{Name: "usher_door_" + name, Help: help})
	}
	gauge := func(name, help string) prometheus.Gauge {
		return prometheus.NewGauge(prometheus.GaugeOpts{Name: "usher_door_" + name, Help: help})
	}
	histogram := func(name, help string, buckets ...float64) prometheus.Histogram {
		return prometheus.NewHistogram(prometheus.HistogramOpts{Name: "usher_door_" + name, Help: help, Buckets: buckets})
	}
	m := &metrics{
		requests:   vec("requests_total", "User requests, by response status class (1xx to 5xx, none).", "class"),
		refused:    vec("refused_total", "Requests, cookies and connections that the door refused, by code.", "reason"),
		placements: vec("placements_total", "Session placements, by result (asked, guessed, returned, refused, none).", "result"),
		ruledOut: &ruleCounters{
			CounterVec: vec("rules_refused_total", "Session placements for which a rule excluded all engines, by rule.", "rule"),
		},
		failures: vec("upstream_errors_total", "Failed attempts to forward a request, by kind.", "kind"),
		moves:    counter("moves_total", "Sessions that moved: their engine or node was lost, or an operator moved them."),
		endings: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "usher_door_endings_total", Help: "What the door has ended, by reason and kind (session, move, websocket, stream).",
		}, []string{"reason", "kind"}),
		silent: vec("silent_agents_total",
			"Agents that did not respond for node.fail_after (unheard: another agent can reach it; gone: it cannot).", "standing"),
		relays: counter("relays_total", "Requests sent to their owner through another agent."),
		arbiterFailures: counter("arbiter_failures_total",
			"Failed calls to the agent that settles where a session moves or a client key opens. Each may split a session."),
		fastPath:   counter("express_total", "User requests served on the fast path."),
		inFlight:   gauge("in_flight", "User requests in progress, including WebSockets."),
		websockets: gauge("websockets", "Open WebSockets through this door, including those from other doors."),
		idleWarnings: counter("websocket_idle_warnings_total",
			"WebSockets that came close to their idle timeout (door.websocket_idle_warning)."),
		queries: histogram("ask_seconds", "Time until a placement query got all responses or timed out.",
			.0005, .001, .002, .005, .01, .025, .05, .1, .25),
		seconds: histogram("request_seconds", "Time from receiving the request headers to the end of the response.",
			.001, .005, .025, .1, .5, 1, 5, 30),
	}
	for i := range m.classes {
		m.classes[i] = m.requests.WithLabelValues(class(100 * i))
	}
	if reg == nil {
		return m, nil
	}
	connections := prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "usher_door_connections", Help: "User connections, including idle ones and WebSockets.",
	}, func() float64 { return float64(d.conns.Count()) })
	all := []prometheus.Collector{
		m.requests, m.refused, m.placements, m.ruledOut.CounterVec, m.failures, m.moves, m.relays, m.silent, m.fastPath, m.inFlight,
		m.websockets, m.idleWarnings, m.queries, m.seconds, engineMetrics{d}, connections, m.arbiterFailures, m.endings,
	}
	for _, c := range append(all, d.recovery.Collectors()...) {
		if err := reg.Register(c); err != nil {
			return nil, fmt.Errorf("register metrics of the door: %w", err)
		}
	}
	return m, nil
}

func (m *metrics) refuse(reason string) { m.refused.WithLabelValues(reason).Inc() }

func (m *metrics) place(result string) {
	m.placements.WithLabelValues(result).Inc()
	m.total.placements.Add(1)
}

// countUnreachable counts an agent that this door can no longer reach.
func (m *metrics) countUnreachable(s peers.Reachability) {
	if s != peers.Reachable {
		m.silent.WithLabelValues(s.String()).Inc()
	}
}

func (m *metrics) observeQuery(took time.Duration) { m.queries.Observe(took.Seconds()) }

// engineMetrics collects the metrics of the local engines at scrape time.
type engineMetrics struct{ d *Door }

// engineState is what the metrics of one engine are read from.
type engineState struct {
	load    peer.EngineLoad
	served  uint64
	circuit circuit.Status
	recent  api.Responses
}

// each calls f for every metric of an engine.
func (e engineState) each(f func(desc *prometheus.Desc, kind prometheus.ValueType, value float64)) {
	const gauge, counter = prometheus.GaugeValue, prometheus.CounterValue
	add := func(name string, kind prometheus.ValueType, value float64, help string) {
		f(prometheus.NewDesc("usher_door_"+name, help, []string{"engine"}, nil), kind, value)
	}

	add("sessions", gauge, float64(e.load.Sessions), "Sessions on a local engine.")
	add("engine_in_flight", gauge, float64(e.load.InFlight), "Requests in progress on a local engine.")
	add("engine_requests_total", counter, float64(e.served),
		"Requests served by a local engine, including those from other doors. WebSockets count when they end.")

	tripped := 0.0
	if e.load.Tripped {
		tripped = 1
	}
	add("circuit_open", gauge, tripped, "1 while the circuit breaker of a local engine is open or half-open.")
	add("circuit_opened_total", counter, float64(e.circuit.Opens),
		"Times that the circuit breaker of a local engine opened, including after failed probes.")

	add("engine_recent_requests", gauge, float64(e.recent.Requests), "Requests that an engine has got from this node in the last five minutes.")
	add("engine_recent_errors", gauge, float64(e.recent.Errors),
		"Those of an engine's recent requests that have failed, including dead pages.")
	add("engine_recent_median_seconds", gauge, e.recent.Median.D().Seconds(), "Time within which half of an engine's recent responses began.")
	add("engine_recent_p95_seconds", gauge, e.recent.P95.D().Seconds(), "Time within which 95 % of an engine's recent responses began.")
}

// Describe implements prometheus.Collector.
func (engineMetrics) Describe(ch chan<- *prometheus.Desc) {
	engineState{}.each(func(desc *prometheus.Desc, _ prometheus.ValueType, _ float64) { ch <- desc })
}

// Collect implements prometheus.Collector.
func (c engineMetrics) Collect(ch chan<- prometheus.Metric) {
	for _, l := range c.d.Loads() {
		e := c.d.owner.Engines()[l.Name]
		if e == nil { // It has just been removed.
			continue
		}

		state := engineState{l, e.Served(), c.d.Circuit(l.Name), *stats.Responses(e.Recent.Count())}
		state.each(func(desc *prometheus.Desc, kind prometheus.ValueType, value float64) {
			ch <- prometheus.MustNewConstMetric(desc, kind, value, l.Name)
		})
	}
}

// countResponse counts a user's finished request.
func (m *metrics) countResponse(status int, took time.Duration, hasFailed bool) {
	switch { // the cases are arranged so that most requests cost only one atomic addition
	case status == http.StatusSwitchingProtocols:
		m.total.websockets.Add(1)
	case hasFailed:
		m.total.failures.Add(1)
		fallthrough
	default:
		m.total.answers.Count(took)
	}
	if i := status / 100; i >= 1 && i < len(m.classes) {
		m.classes[i].Inc()
	} else {
		m.classes[0].Inc()
	}
	m.seconds.Observe(took.Seconds())
}

func class(status int) string {
	switch {
	case status < 100 || status > 599:
		return "none"
	default:
		return string("012345"[status/100]) + "xx"
	}
}
