package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/ushercluster/usher/agent/base/hint"
	"github.com/ushercluster/usher/fsm"
)

// Driver is one way to read an engine's load and to reload its documents.
type Driver interface {
	// Load returns the current load report, or nil without an error if the engine offers none. It may
	// return an incomplete report together with an error. Calls do not overlap, and ctx has a deadline.
	Load(ctx context.Context) (*Report, error)

	// Reload reloads a document and waits for the result. r is valid. Calls may overlap.
	Reload(ctx context.Context, r ReloadRequest) (ReloadResult, *ReloadError)
}

// ProductDriver is a Driver that uses a product's own API, with credentials from the node's configuration.
type ProductDriver interface {
	Driver

	// Check makes a call that changes nothing, and describes the result. In an error, advice follows a semicolon.
	Check(ctx context.Context) (string, error)

	// CanReload reports whether the node has the credentials for reloads. It must not block.
	CanReload() bool
}

// DriverQlikView has its own default probe and process name, because the engine's port belongs to a web server that only forwards
// requests to QVS.exe.
const (
	qlikViewProbe   = "/QvAjaxZfc/QvsStatus.aspx 200"
	qlikViewProcess = "QVS.exe"
)

// ErrUnhealthy marks an error from Driver.Load that makes the probe fail.
var ErrUnhealthy = errors.New("the health check failed")

// DriverAuto selects DriverUsher if the engine reports its own load, and otherwise DriverProcess if that finds the engine.
const DriverAuto = "auto"

// DriverSettings select and configure an engine's driver. They come from the cluster's settings.
type DriverSettings struct {
	Driver string // DriverAuto, which is the default, or the name of a driver
	Cores  int    // cores available to the engine, for DriverProcess; 0 means automatic

	MetricsPath     string // see CheckMetricsPath
	LoadMetric      string // see ParseLoadMetric
	DocumentsMetric string // see ParseDocumentsMetric; may be empty
}

// reading is the result of a call to Driver.Load.
type reading struct {
	report *Report
	err    error
}

// loadState holds an engine's drivers and their results. Engine.mu guards it.
type loadState struct {
	settings   DriverSettings
	driver     Driver    // called after each good probe, and for reloads
	nextCallAt time.Time // when driver.Load may be called again
	called     reading   // last result of driver.Load
	sampled    reading   // last result of the process driver, which runs even while probes fail
	listing    Listing

	// combine derives these fields from the others; see Status.
	report    *Report
	err, hint string
	problem   error
}

// SetDriver changes the engine's driver. The built-in engine ignores it. If the settings are invalid, Status.ReportErr says why.
func (e *Engine) SetDriver(s DriverSettings) {
	s.Driver = cmp.Or(s.Driver, DriverAuto)
	if s.Driver != DriverMetrics {
		// Drop the metrics settings, so that changing them does not replace another kind of driver.
		s = DriverSettings{Driver: s.Driver, Cores: s.Cores}
	}
	e.updateLoad(func(l *loadState) {
		if e.cfg.Builtin || l.settings == s {
			return
		}
		*l = loadState{settings: s, driver: &usherDriver{e}, sampled: l.sampled}
		if s.Driver == DriverMetrics {
			l.driver = newMetricsDriver(e, s)
		} else if d := e.products[s.Driver]; d != nil {
			l.driver = d
		}
		signal(e.probeNow)
	})
}

func (e *Engine) driverName() string {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.load.settings.Driver
}

// CheckDriver calls ProductDriver.Check. It returns "" and no error if the engine has another kind of driver.
func (e *Engine) CheckDriver(ctx context.Context) (string, error) {
	if d := e.products[e.driverName()]; d != nil {
		return d.Check(ctx)
	}
	return "", nil
}

// refreshReport calls the driver if that is due. Load reports are optional, so it returns only errors that match ErrUnhealthy.
func (e *Engine) refreshReport(ctx context.Context, timeout time.Duration) error {
	e.mu.Lock()
	l := e.load
	e.mu.Unlock()
	hasNoCall := l.settings.Driver == DriverProcess || e.cfg.URL.Scheme == fsm.LibraryScheme
	if hasNoCall || e.now().Before(l.nextCallAt) {
		return nil
	}
	got := e.read(ctx, l.driver, timeout)
	if ctx.Err() != nil {
		return nil
	}
	var pause time.Duration
	switch {
	// There is no pause after a report, and never one for Qlik Sense, whose call is part of every probe.
	case got.report != nil, l.settings.Driver == DriverQlikSense:
	case got.err != nil:
		pause = reportFailedRetry
	case l.settings.Driver == DriverUsher:
		pause = reportFailedRetry
		got.err = hint.With(errors.New("the engine does not offer usher's load call"), "set engine.driver to auto, process or metrics")
	default:
		pause = reportNotOfferedRetry
	}
	e.updateLoad(func(now *loadState) {
		if now.driver == l.driver { // Discard the result if SetDriver has replaced the driver during the call.
			now.called, now.nextCallAt = got, e.now().Add(pause)
		}
	})
	if errors.Is(got.err, ErrUnhealthy) {
		return got.err
	}
	return nil
}

func (e *Engine) read(ctx context.Context, d Driver, timeout time.Duration) reading {
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, fmt.Errorf("%w (%v)", errProbeTimeout, timeout))
	defer cancel()
	r, err := d.Load(ctx)
	if r != nil {
		r.Received = e.now()
	}
	return reading{r, err}
}

// needsSamples reports whether the load comes from the process driver.
func (l *loadState) needsSamples() bool {
	d := l.settings.Driver
	return d == DriverProcess || d == DriverQlikView || d == DriverAuto && l.called.report.Permille() < 0
}

// combine sets the derived fields of l from the driver's last result and the last measurement of the engine's processes. named says
// that the node's configuration names the engine's process, which makes a failed measurement an error.
func (l *loadState) combine(named bool) {
	l.report, l.problem = l.called.report, l.called.err
	l.err, l.hint = "", ""
	if l.called.err != nil {
		l.err = l.called.err.Error()
	}
	switch s := l.sampled; {
	case !l.needsSamples():
	case s.report != nil && l.report != nil: // Use the measured load, but keep the sessions and documents that the engine has reported.
		r := *s.report
		r.Sessions, r.Documents = l.report.Sessions, append([]DocumentReport{}, l.report.Documents...)
		l.report = &r
	case s.report != nil:
		l.report = s.report
	case s.err == nil: // There is no sample yet.
	case l.settings.Driver == DriverProcess || named: // The operator has asked for this measurement, so its failure is an error.
		l.err, l.problem = s.err.Error(), s.err
	case !errors.Is(s.err, errNotLocal):
		l.hint, l.problem = s.err.Error(), cmp.Or(l.problem, s.err)
	}
}

// updateLoad applies a change under the lock and publishes the result.
func (e *Engine) updateLoad(change func(*loadState)) {
	e.mu.Lock()
	before := e.load
	change(&e.load)
	e.load.combine(e.cfg.Process != "")
	after := e.load
	e.mu.Unlock()
	if !after.report.equivalent(before.report) || after.err != before.err {
		signal(e.changed)
	}
	if after.err != "" && before.err == "" {
		e.log.Warn().Str(fieldError, after.err).Msg("engine gives no usable load report")
	}
}

const (
	loadTimeConstant = 10 * time.Second
	saturatedFrom    = 950 // permille; a moving average never quite reaches full load
)

// average is the moving average of a measured load.
type average struct {
	share float64
	at    time.Time
}

// add includes a share from 0 to 1 that applied since the previous call, and returns the load in permille.
func (a *average) add(now time.Time, share float64) *int {
	weight := 1.0
	if !a.at.IsZero() {
		weight = 1 - math.Exp(-max(now.Sub(a.at), 0).Seconds()/loadTimeConstant.Seconds())
	}
	a.share, a.at = a.share+weight*(share-a.share), now
	load := permille(a.share)
	if load >= saturatedFrom {
		load = 1000
	}
	return &load
}
