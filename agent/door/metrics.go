package door

import (
	"fmt"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ushercluster/usher/agent/door/circuit"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/node/stats"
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
	failures   atomic.Uint64 // requests with a status of 500 or more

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
		m.websockets, m.idleWarnings, m.queries, m.seconds, engineCounts{d}, circuitStates{d}, recentResponses{d},
		connections, m.arbiterFailures, m.endings,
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

// engineCounts collects the metrics of the local engines at scrape time.
type engineCounts struct{ d *Door }

func (engineCounts) descs() (sessions, inFlight, requests *prometheus.Desc) {
	return prometheus.NewDesc("usher_door_sessions", "Sessions on a local engine.", []string{"engine"}, nil),
		prometheus.NewDesc("usher_door_engine_in_flight", "Requests in progress on a local engine.", []string{"engine"}, nil),
		prometheus.NewDesc("usher_door_engine_requests_total",
			"Requests served by a local engine, including those from other doors. WebSockets count when they end.", []string{"engine"}, nil)
}

// Describe implements prometheus.Collector.
func (c engineCounts) Describe(ch chan<- *prometheus.Desc) {
	sessions, inFlight, requests := c.descs()
	ch <- sessions
	ch <- inFlight
	ch <- requests
}

// Collect implements prometheus.Collector.
func (c engineCounts) Collect(ch chan<- prometheus.Metric) {
	sessions, inFlight, requests := c.descs()
	for _, l := range c.d.Loads() {
		ch <- prometheus.MustNewConstMetric(sessions, prometheus.GaugeValue, float64(l.Sessions), l.Name)
		ch <- prometheus.MustNewConstMetric(inFlight, prometheus.GaugeValue, float64(l.InFlight), l.Name)
	}
	for name, e := range c.d.owner.Engines() {
		ch <- prometheus.MustNewConstMetric(requests, prometheus.CounterValue, float64(e.Served()), name)
	}
}

// countResponse counts a user's finished request.
func (m *metrics) countResponse(status int, took time.Duration) {
	switch { // the cases are arranged so that most requests cost only one atomic addition
	case status == http.StatusSwitchingProtocols:
		m.total.websockets.Add(1)
	case status >= http.StatusInternalServerError:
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

// circuitStates collects the metrics of the circuit breakers at scrape time.
type circuitStates struct{ d *Door }

func (circuitStates) descs() (open, opens *prometheus.Desc) {
	return prometheus.NewDesc("usher_door_circuit_open", "1 while the circuit breaker of a local engine is open or half-open.",
			[]string{"engine"}, nil),
		prometheus.NewDesc("usher_door_circuit_opened_total",
			"Times that the circuit breaker of a local engine opened, including after failed probes.", []string{"engine"}, nil)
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
	for name := range c.d.owner.Engines() {
		st, v := c.d.Circuit(name), 0.0
		if st.State != circuit.Closed {
			v = 1
		}
		ch <- prometheus.MustNewConstMetric(open, prometheus.GaugeValue, v, name)
		ch <- prometheus.MustNewConstMetric(opens, prometheus.CounterValue, float64(st.Opens), name)
	}
}

// recentResponses collects the requests of the last five minutes at scrape time.
type recentResponses struct{ d *Door }

func (recentResponses) descs() (requests, errors, seconds *prometheus.Desc) {
	const prefix, period = "usher_door_engine_recent_", " in the last five minutes."
	return prometheus.NewDesc(prefix+"requests", "Requests that an engine has received from this node"+period, []string{"engine"}, nil),
		prometheus.NewDesc(prefix+"errors", "Requests from this node to which an engine gave a 5xx or no response"+period, []string{"engine"}, nil),
		prometheus.NewDesc(prefix+"response_seconds", "Time until an engine began to respond to this node"+period,
			[]string{"engine", "percentile"}, nil)
}

// Describe implements prometheus.Collector.
func (c recentResponses) Describe(ch chan<- *prometheus.Desc) {
	requests, errors, seconds := c.descs()
	ch <- requests
	ch <- errors
	ch <- seconds
}

// Collect implements prometheus.Collector.
func (c recentResponses) Collect(ch chan<- prometheus.Metric) {
	requests, errors, seconds := c.descs()
	for name, e := range c.d.owner.Engines() {
		r := stats.Responses(e.Recent.Count())
		ch <- prometheus.MustNewConstMetric(requests, prometheus.GaugeValue, float64(r.Requests), name)
		ch <- prometheus.MustNewConstMetric(errors, prometheus.GaugeValue, float64(r.Errors), name)
		ch <- prometheus.MustNewConstMetric(seconds, prometheus.GaugeValue, r.Median.D().Seconds(), name, "50")
		ch <- prometheus.MustNewConstMetric(seconds, prometheus.GaugeValue, r.P95.D().Seconds(), name, "95")
	}
}
