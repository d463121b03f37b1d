package engine

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/engine/process"
	"github.com/ushercluster/usher/fsm/peer"
)

// DialFunc opens a connection, like net.Dialer.DialContext.
type DialFunc func(ctx context.Context, network, addr string) (net.Conn, error)

// Log fields that only this package uses.
const (
	fieldHealth = "health"
	fieldWas    = "was"
	fieldError  = "error"
)

// Options are an Engine's dependencies.
type Options struct {
	Dial       DialFunc         // required; makes every connection
	Trust      Trust            // for the certificate of an https engine
	Now        func() time.Time // nil means time.Now
	Log        zerolog.Logger
	Registerer prometheus.Registerer    // nil leaves the metrics unregistered
	Timing     Timing                   // zero is DefaultTiming
	Processes  process.System           // the local machine's processes; nil disables the process driver
	Products   map[string]ProductDriver // by driver name
	IsSpare    func() bool              // if set, reports whether another node exports the health of this shared engine
}

// Engine is one application server behind the agent. It is safe for concurrent use.
type Engine struct {
	cfg     Config
	dial    DialFunc
	tls     *tls.Config // nil for http
	trust   Trust
	now     func() time.Time
	log     zerolog.Logger
	metrics *metrics

	processes process.System // may be nil
	products  map[string]ProductDriver

	changed     chan struct{} // for the reader of Changed; holds at most one value
	probeNow    chan struct{} // signals Run to probe immediately
	changeQueue changeQueue   // notifications for RunChanges to deliver
	connections connections

	mu              sync.Mutex
	timing          Timing
	probeBy         Probe // see SetProbe
	state           healthState
	probeDuration   time.Duration  // duration of the last probe
	probeShare      float64        // see Status.ProbePermille; 0 to 1
	localAddr       netip.AddrPort // where the last connection went, if the engine is on this machine
	certificateEnds time.Time      // see Status
	load            loadState
}

// Status is the current state of an engine. Report is shared: treat it as read-only.
type Status struct {
	Health peer.Health
	Since  time.Time // when Health last changed
	LostAt time.Time // when sessions bound to it should move; zero unless it is dead
	Err    string    // why it is not healthy, or the last failure below the threshold

	Report      *Report // the engine's last load report; nil when it offers none
	ReportErr   string  // why a driver that is configured, or that the engine seems to support, has failed
	LoadHint    string  // why DriverAuto cannot measure a local engine, and what to do; this is not an error
	LoadProblem error   // the error behind ReportErr, or else behind LoadHint; see hint.Split
	Listing     Listing
	NoReload    bool // see ProductDriver.CanReload

	CertificateEnds time.Time // the expiry of the last certificate that it presented, if that is soon or has passed

	ProbeDuration time.Duration // duration of the last probe

	// Blocked reports that the last probe timed out although the engine accepts connections, or although only its full queue keeps it from
	// that. It is set after a single such probe, so Health may still be Healthy.
	Blocked bool

	// ProbePermille is the share of Timing.Timeout that recent probes took, from 0 to 1000, averaged
	// over about three probes. A probe that timed out counts as 1000, and a refused one is ignored.
	ProbePermille int
}

// New returns an engine that is Unhealthy until its first successful probe. It starts no goroutines. Its metrics carry the engine's
// name as a constant label, so several engines can share a registerer.
func New(cfg Config, o Options) (*Engine, error) {
	cfg, err := cfg.normalize()
	if err != nil {
		return nil, err
	}
	if o.Dial == nil {
		return nil, errors.New("engine options: Dial is missing")
	}
	if o.Timing == (Timing{}) {
		o.Timing = DefaultTiming()
	}
	if err := o.Timing.Validate(); err != nil {
		return nil, err
	}
	if o.Now == nil {
		o.Now = time.Now
	}
	m, err := newMetrics(o.Registerer, cfg.Name, o.IsSpare)
	if err != nil {
		return nil, err
	}
	e := &Engine{
		cfg: cfg, dial: o.Dial, now: o.Now, metrics: m, timing: o.Timing, probeBy: cfg.Health, processes: o.Processes,
		log:         o.Log.With().Str(logs.Engine, cfg.Name).Logger(),
		products:    o.Products,
		trust:       o.Trust,
		changed:     make(chan struct{}, 1),
		probeNow:    make(chan struct{}, 1),
		changeQueue: changeQueue{wake: make(chan struct{}, 1), folders: map[string]*folderChanges{}},
		state:       newHealthState(o.Now()),
	}
	e.load = loadState{settings: DriverSettings{Driver: DriverAuto}, driver: &usherDriver{e}}
	if cfg.Builtin {
		e.load.settings.Driver = DriverUsher
	}
	if cfg.URL.Scheme == "https" || cfg.URL.Scheme == schemeH2 {
		e.tls = &tls.Config{
			MinVersion: tls.VersionTLS12, ServerName: cmp.Or(cfg.TLSName, cfg.URL.Hostname()),
			NextProtos: []string{"http/1.1"}, Time: o.Now,
		}
		if cfg.speaksHTTP2() {
			e.tls.NextProtos = []string{"h2"}
		}
	}
	m.health(e.state.health)
	return e, nil
}

// Inherit takes over the health and the queued notifications of an Engine for the same server, so that replacing old does not turn
// users away until the first probe. Call it before Run.
func (e *Engine) Inherit(old *Engine) {
	for c, ok := old.changeQueue.take(); ok; c, ok = old.changeQueue.take() {
		e.FilesChanged(c)
	}
	old.mu.Lock()
	state := old.state
	old.mu.Unlock()
	e.mu.Lock()
	defer e.mu.Unlock()
	e.state = state
	e.metrics.health(state.health)
}

// Name returns the engine's name on its node.
func (e *Engine) Name() string { return e.cfg.Name }

// Host returns the engine's host:port.
func (e *Engine) Host() string { return e.cfg.URL.Host }

// HostHeader returns the Host header to send to the engine, or "" to preserve the user's.
func (e *Engine) HostHeader() string { return e.cfg.HostHeader }

// MaxSessions returns how many sessions the engine may hold, or 0 if there is no limit.
func (e *Engine) MaxSessions() int { return e.cfg.MaxSessions }

// Config returns the engine's configuration with the defaults filled in.
func (e *Engine) Config() Config { return e.cfg }

// Health returns the engine's health and when that last changed. Unlike Status, it is cheap enough to call for every request.
func (e *Engine) Health() (peer.Health, time.Time) {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.state.health, e.state.since
}

// Busy reports whether the engine is Unhealthy because its probes time out. That is typical of a single-threaded program during a
// long computation.
func (e *Engine) Busy() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.state.health == peer.Unhealthy && e.state.busy
}

// Status returns the current status.
func (e *Engine) Status() Status {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.status()
}

func (e *Engine) status() Status {
	s := Status{
		Health: e.state.health, Since: e.state.since, Err: e.state.err,
		Report: e.load.report, ReportErr: e.load.err, LoadHint: e.load.hint, LoadProblem: e.load.problem, ProbeDuration: e.probeDuration,
		Blocked: e.state.busy, ProbePermille: permille(e.probeShare), Listing: e.load.listing, CertificateEnds: e.certificateEnds,
	}
	if d := e.products[e.load.settings.Driver]; d != nil {
		s.NoReload = !d.CanReload()
	}
	if s.Health == peer.Dead {
		s.LostAt = s.Since.Add(e.timing.FailAfter)
	}
	return s
}

// Changed returns a channel that receives a value after the status changes. Changes may be coalesced, and there must be only one
// reader. Changes to ProbeDuration, ProbePermille and LoadHint are not signaled. A load that the agent measures is signaled only
// when it reaches or leaves 1000.
func (e *Engine) Changed() <-chan struct{} { return e.changed }

// SetTiming changes the timing and starts the next probe at once. It returns the error
// of Timing.Validate.
func (e *Engine) SetTiming(t Timing) error {
	if err := t.Validate(); err != nil {
		return err
	}
	e.mu.Lock()
	same := e.timing == t
	e.timing = t
	e.mu.Unlock()
	if !same {
		signal(e.probeNow)
	}
	return nil
}

// SetProbe changes the health probe and runs it immediately. If text is empty or Config.OwnHealth is set, Config.Health is used
// instead, except that DriverQlikView has its own default, so call SetDriver first. It returns any error from ParseProbe.
func (e *Engine) SetProbe(text string) error {
	if text == "" && e.driverName() == DriverQlikView {
		text = qlikViewProbe
	}
	p := e.cfg.Health
	if text != "" && !e.cfg.OwnHealth {
		var err error
		if p, err = ParseProbe(text); err != nil {
			return err
		}
	}
	e.mu.Lock()
	same := e.probeBy == p
	e.probeBy = p
	e.mu.Unlock()
	if !same {
		signal(e.probeNow)
	}
	return nil
}

// Probe returns the current health probe.
func (e *Engine) Probe() Probe {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.probeBy
}

// Run probes the engine at once and then every Interval until ctx ends; then it returns
// nil. Call it once. It also keeps the load report up to date.
func (e *Engine) Run(ctx context.Context) error {
	var sampler sync.WaitGroup
	defer sampler.Wait()
	sampler.Go(func() { e.sampleProcesses(ctx) })

	defer e.connections.readers.Wait()
	defer e.connections.release()
	for {
		e.probe(ctx)
		e.mu.Lock()
		wait := jitter(e.state.interval(e.now(), e.timing), rand.Float64())
		e.mu.Unlock()
		timer := time.NewTimer(wait)
		select {
		case <-ctx.Done():
			timer.Stop()
			return nil
		case <-timer.C:
		case <-e.probeNow:
			timer.Stop()
		}
	}
}

// observe feeds an observation to the state machine and publishes any change. Do not report a connection that the caller canceled,
// because it says nothing about the engine.
func (e *Engine) observe(saw evidence, why string) {
	e.update(func(m healthState) healthState { return m.next(saw, why, e.now(), e.timing) })
}

// update replaces the state with the result of next, which runs under e.mu, and publishes any change.
func (e *Engine) update(next func(healthState) healthState) {
	e.mu.Lock()
	before := e.state
	e.state = next(before)
	after := e.state
	e.mu.Unlock()

	if after.health == before.health && after.err == before.err && after.busy == before.busy {
		return
	}
	signal(e.changed)
	if after.health == before.health {
		return
	}
	e.metrics.health(after.health)
	if after.health == peer.Dead { // Try notifications again, because the engine may support them after its restart.
		e.changeQueue.setRefused(false)
	}
	ev := e.log.Info()
	if after.health != peer.Healthy {
		ev = e.log.Warn()
	}
	ev.Str(fieldHealth, string(after.health)).Str(fieldWas, string(before.health)).
		Str(logs.Addr, e.Host()).Str(fieldError, after.err).Msg("engine health changed")
}

func signal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// metrics are one engine's collectors; its name is a constant label.
type metrics struct {
	probes  *prometheus.CounterVec
	seconds prometheus.Histogram
	dials   *prometheus.CounterVec
	reloads *prometheus.CounterVec
	state   *prometheus.GaugeVec
}

// optional is a collector that exports nothing while omitted, which may be nil, returns true.
type optional struct {
	prometheus.Collector
	omitted func() bool
}

// Collect implements prometheus.Collector.
func (o optional) Collect(ch chan<- prometheus.Metric) {
	if o.omitted == nil || !o.omitted() {
		o.Collector.Collect(ch)
	}
}

func newMetrics(reg prometheus.Registerer, engine string, isSpare func() bool) (*metrics, error) {
	labels := prometheus.Labels{"engine": engine}
	counter := func(name, help string) *prometheus.CounterVec {
		return prometheus.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help, ConstLabels: labels}, []string{"result"})
	}
	m := &metrics{
		probes: counter("usher_engine_probes_total", "Health probes of an engine, by result (good, bad)."),
		dials:  counter("usher_engine_dials_total", "Connections opened to an engine, by result (ok, refused, error)."),
		reloads: counter("usher_engine_reloads_total",
			"Reload calls to an engine, by result (ok, or the code of the error)."),
		seconds: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name: "usher_engine_probe_seconds", Help: "How long health probes of an engine took.", ConstLabels: labels,
			Buckets: []float64{.001, .005, .02, .1, .5, 1, 2, 5},
		}),
		state: prometheus.NewGaugeVec(prometheus.GaugeOpts{
			Name: "usher_engine_health", Help: "1 for the engine's current health state, 0 for the other states.", ConstLabels: labels,
		}, []string{"health"}),
	}
	m.reloads.WithLabelValues("ok") // starts the series at 0, so that the first reload shows as an increase
	if reg == nil {
		return m, nil
	}
	for _, c := range []prometheus.Collector{m.probes, m.dials, m.reloads, m.seconds, optional{m.state, isSpare}} {
		if err := reg.Register(c); err != nil {
			return nil, fmt.Errorf("register metrics of engine %s: %w", engine, err)
		}
	}
	return m, nil
}

func (m *metrics) probe(took time.Duration, good bool) {
	result := "bad"
	if good {
		result = "good"
	}
	m.probes.WithLabelValues(result).Inc()
	m.seconds.Observe(took.Seconds())
}

func (m *metrics) dial(result string) { m.dials.WithLabelValues(result).Inc() }

func (m *metrics) reload(result string) { m.reloads.WithLabelValues(result).Inc() }

func (m *metrics) health(now peer.Health) {
	for _, h := range []peer.Health{peer.Healthy, peer.Unhealthy, peer.Dead} {
		v := 0.0
		if h == now {
			v = 1
		}
		m.state.WithLabelValues(string(h)).Set(v)
	}
}
