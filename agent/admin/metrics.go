package admin

import (
	"net"
	"net/http"
	"strconv"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ushercluster/usher/agent/api"
)

type requestStats struct {
	requests *prometheus.CounterVec
	seconds  *prometheus.HistogramVec
	refused  *prometheus.CounterVec
	streams  prometheus.Gauge
	parked   prometheus.Gauge
	counters sync.Map // of requests: requestLabels to prometheus.Counter
}

func newStats(reg prometheus.Registerer) *requestStats {
	s := &requestStats{
		requests: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "usher_admin_requests_total", Help: "Requests of the admin API, by origin, route and status.",
		}, []string{"origin", "route", "status"}),
		seconds: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name: "usher_admin_request_seconds", Help: "Time to answer requests that did not wait for news, by origin.",
			Buckets: []float64{.001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10},
		}, []string{"origin"}),
		refused: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "usher_admin_unauthenticated_total", Help: "Requests without a token or with one that is not valid.",
		}, []string{"reason"}),
		streams: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "usher_admin_event_streams", Help: "Streams of events that are open.",
		}),
		parked: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "usher_admin_parked_connections", Help: "Requests that wait for news.",
		}),
	}
	if reg != nil {
		reg.MustRegister(s.requests, s.seconds, s.refused, s.streams, s.parked)
	}
	return s
}

type requestLabels struct {
	from            origin
	method, pattern string
	status          int
}

// counter caches the counters in use: a look-up by label values costs as much as routing the
// request.
func (s *requestStats) counter(l requestLabels) prometheus.Counter {
	if c, ok := s.counters.Load(l); ok {
		return c.(prometheus.Counter)
	}
	name := l.pattern
	if l.method != "" {
		name = l.method + " " + name
	}
	c := s.requests.WithLabelValues(string(l.from), name, strconv.Itoa(l.status))
	s.counters.Store(l, c)
	return c
}

// observe counts an answer. Routes are patterns, so the number of labels is bounded.
func (s *requestStats) observe(c *call, took time.Duration) {
	status := c.w.status
	if status == 0 {
		status = http.StatusOK
	}
	s.counter(requestLabels{c.from, c.route.method, c.route.pattern, status}).Inc()
	if !c.route.streams && !c.query().Has("index") {
		s.seconds.WithLabelValues(string(c.from)).Observe(took.Seconds())
	}
}

func serveMetrics(c *call) {
	if c.s.cfg.Metrics == nil {
		c.fail(notFound("this agent has no metrics"))
		return
	}
	from, _, _ := net.SplitHostPort(c.r.RemoteAddr) // "" on the socket
	c.s.metricsRead.Store(&api.TokenUse{At: c.now(), From: from, Node: refOf(c.s.cfg.Backend.View(), c.self())})
	c.s.cfg.Metrics.ServeHTTP(c.w, c.r)
}
