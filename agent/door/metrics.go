package door

import (
	"fmt"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ushercluster/usher/agent/node/stats"
)

// metrics are the door's counters. Labels are from closed lists, or names of rules and of
// the engines beside this agent.
type metrics struct {
	requests     *prometheus.CounterVec // class
	classes      [6]prometheus.Counter  // of requests, by the first digit; 0 for none
	refused      *prometheus.CounterVec // reason
	placements   *prometheus.CounterVec // result
	ruledOut     *prometheus.CounterVec // rule
	failures     *prometheus.CounterVec // kind
	moves        prometheus.Counter
	relays       prometheus.Counter
	silent       *prometheus.CounterVec // standing
	fastPath     prometheus.Counter
	inFlight     prometheus.Gauge
	websockets   prometheus.Gauge
	idleWarnings prometheus.Counter
	asks         prometheus.Histogram
	seconds      prometheus.Histogram
	total        totals
}

// totals are the same counts once more, for Door.Counters: what Prometheus counts cannot be read
// back.
type totals struct {
	answers    stats.Answers // requests, but for WebSockets
	websockets atomic.Uint64 // that have ended
	failures   atomic.Uint64 // requests with a status of 500 or more

	moves, placements atomic.Uint64
}

// requests is the number of all.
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
		requests:     vec("requests_total", "Requests of users, by class of the answer (1xx to 5xx, none).", "class"),
		refused:      vec("refused_total", "Requests that the door answered itself, and cookies and connections that it did not take, by code.", "reason"),
		placements:   vec("placements_total", "Searches for an engine, by result (asked, guessed, refused, none).", "result"),
		ruledOut:     vec("rules_refused_total", "Searches for an engine for which a rule left none, by rule.", "rule"),
		failures:     vec("upstream_errors_total", "Attempts to serve a request that failed, by kind.", "kind"),
		moves:        counter("moves_total", "Sessions that moved: their engine or node was lost, or an operator moved them."),
		silent:       vec("silent_agents_total", "Agents that did not answer for node.fail_after, by what another agent said (unheard: it reaches it, gone: neither does).", "standing"),
		relays:       counter("relays_total", "Requests sent to their owner through another agent."),
		fastPath:     counter("express_total", "Requests of users that went the short way: passed on as they came."),
		inFlight:     gauge("in_flight", "Requests of users under way, WebSockets included."),
		websockets:   gauge("websockets", "WebSockets open through this door, those of other doors' users included."),
		idleWarnings: counter("websocket_idle_warnings_total", "WebSockets that were about to be closed because their user was silent (door.websocket_idle_warning)."),
		asks:         histogram("ask_seconds", "Time until the engines that were asked had answered, or it was too late.", .0005, .001, .002, .005, .01, .025, .05, .1, .25),
		seconds:      histogram("request_seconds", "Time from a request's head to the end of its answer.", .001, .005, .025, .1, .5, 1, 5, 30),
	}
	for i := range m.classes {
		m.classes[i] = m.requests.WithLabelValues(class(100 * i))
	}
	if reg == nil {
		return m, nil
	}
	connections := prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "usher_door_connections", Help: "Connections of users, idle ones and WebSockets included.",
	}, func() float64 { return float64(d.conns.count()) })
	all := []prometheus.Collector{m.requests, m.refused, m.placements, m.ruledOut, m.failures, m.moves, m.relays, m.silent, m.fastPath, m.inFlight, m.websockets, m.idleWarnings, m.asks, m.seconds, engineCounts{d}, circuitStates{d}, connections}
	for _, c := range all {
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
func (m *metrics) countUnreachable(s reachability) {
	if s != reachable {
		m.silent.WithLabelValues(s.String()).Inc()
	}
}

func (m *metrics) ask(took time.Duration) { m.asks.Observe(took.Seconds()) }

// engineCounts reads the owner's counts when they are scraped.
type engineCounts struct{ d *Door }

func (engineCounts) descs() (sessions, inFlight, requests *prometheus.Desc) {
	return prometheus.NewDesc("usher_door_sessions", "Sessions bound to an engine beside this agent.", []string{"engine"}, nil),
		prometheus.NewDesc("usher_door_engine_in_flight", "Requests that an engine beside this agent is answering.", []string{"engine"}, nil),
		prometheus.NewDesc("usher_door_engine_requests_total", "Requests that an engine beside this agent has answered, those of other doors' users included; WebSockets when they end.", []string{"engine"}, nil)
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
		ch <- prometheus.MustNewConstMetric(requests, prometheus.CounterValue, float64(c.d.owner.engines[l.Name].answered.Load()), l.Name)
	}
}

// answered counts a request of a user.
func (m *metrics) answered(status int, took time.Duration) {
	switch { // one addition for nearly all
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
