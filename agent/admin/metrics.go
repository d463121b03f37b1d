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
	counters sync.Map // caches the children of requests, by requestLabels
}

func newStats(reg prometheus.Registerer) *requestStats {
	s := &requestStats{
		requests: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "usher_admin_requests_total", Help: "Admin API requests, by origin, route and status.",
		}, []string{"origin", "route", "status"}),
		seconds: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name: "usher_admin_request_seconds", Help: "Duration of requests that did not wait for changes, by origin.",
			Buckets: []float64{.001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10},
		}, []string{"origin"}),
		refused: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "usher_admin_unauthenticated_total", Help: "Requests with a missing or invalid token.",
		}, []string{"reason"}),
		streams: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "usher_admin_event_streams", Help: "Open event streams.",
		}),
		parked: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "usher_admin_parked_connections", Help: "Requests that are waiting for changes.",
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

// counter returns the request counter for a set of labels. Counters are cached, because a lookup by label values costs as much as
// routing the request.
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

// observe records a finished request. The route label is a pattern, so its number of values is bounded.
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
	from, _, _ := net.SplitHostPort(c.r.RemoteAddr) // "" on the socket
	c.s.metricsRead.Store(&api.TokenUse{At: c.now(), From: from, Node: refOf(c.s.cfg.Backend.View(), c.self())})
	c.s.cfg.Metrics.ServeHTTP(c.w, c.r)
}
