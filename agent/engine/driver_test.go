package engine

import (
	"context"
	"errors"
	"maps"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/engine/process"
)

// oneProcess is a machine on which a single R process listens.
type oneProcess struct {
	hidden   bool
	busyFrom atomic.Int64 // when the process becomes busy, as a time.Duration since start; 0 means never
	busyFor  time.Duration
	name     string // the process name that the meter searches for
}

func (p *oneProcess) meter(name string) process.Meter {
	p.name = name
	return p
}

func (p *oneProcess) Sample(_ context.Context, now time.Time, _ netip.AddrPort, _ int) (float64, error) {
	switch from := time.Duration(p.busyFrom.Load()); {
	case p.hidden:
		return 0, errors.New("the process is not visible")
	case p.name != "" && p.name != "R":
		return 0, errors.New("no process named " + p.name)
	case from != 0 && now.Sub(start) <= from+p.busyFor:
		return 1, nil
	}
	return 0, nil
}

func TestDriverIsChosenBySettingAndEngineSupport(t *testing.T) {
	const withLoad, withoutLoad = `{"version":1,"load_permille":250}`, `{"version":1,"documents":[{"key":"a"}]}`
	for name, tc := range map[string]struct {
		setting, call, process  string
		hidden, remote, builtin bool

		driver    string
		keys      []string
		err, hint string
	}{
		"load call":              {call: withLoad, driver: DriverUsher, keys: []string{}},
		"no load call":           {driver: DriverProcess},
		"call without a load":    {call: withoutLoad, driver: DriverProcess, keys: []string{"a"}},
		"call without documents": {call: `{"version":1}`, driver: DriverProcess, keys: []string{}},
		"broken call":            {call: "{", driver: DriverProcess, err: "load report"},
		"hidden":                 {hidden: true, hint: "engine.processes"},
		"hidden, with documents": {hidden: true, call: withoutLoad, driver: DriverUsher, keys: []string{"a"}, hint: "engine.processes"},
		"remote":                 {remote: true},
		"named":                  {remote: true, process: "R", driver: DriverProcess},
		"wrong name":             {process: "S", err: "no process named S"},
		"built-in":               {setting: DriverProcess, builtin: true, call: withoutLoad, driver: DriverUsher, keys: []string{"a"}},
		"usher":                  {setting: DriverUsher, err: "does not offer"},
		"process":                {setting: DriverProcess, call: withLoad, driver: DriverProcess},
		"process, hidden":        {setting: DriverProcess, hidden: true, err: "fake=app.service"},
		"process, remote":        {setting: DriverProcess, remote: true, err: "not run on this machine"},
		"metrics without metric": {setting: DriverMetrics, call: withLoad, err: "engine.load_metric is empty"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFakeEngine(t)
				mux := http.NewServeMux()
				mux.Handle(DefaultPrefix+"reload", status(204))
				if tc.call != "" {
					mux.Handle(DefaultPrefix+"load", body("application/json", tc.call))
				}
				f.serve(mux)
				defer f.stop()
				e := f.engine(func(c *Config) {
					c.Process, c.Builtin = tc.process, tc.builtin
					if tc.remote {
						ln, _ := f.net.Host("other", "10.0.0.2").Listen(t.Context(), "tcp", "10.0.0.2:3838")
						go f.srv.Serve(ln)
						c.URL.Host = "10.0.0.2:3838"
					}
				})
				e.processes = (&oneProcess{hidden: tc.hidden}).meter
				e.SetDriver(DriverSettings{Driver: tc.setting})
				defer run(t, e)()
				time.Sleep(5 * time.Second)
				s, driver := e.Status(), ""
				if s.Report != nil {
					driver = s.Report.Driver
				}
				if keys := s.Report.Keys(9); driver != tc.driver || !slices.Equal(keys, tc.keys) || (keys == nil) != (tc.keys == nil) {
					t.Errorf("driver %q with documents %#v, want %q with %#v", driver, keys, tc.driver, tc.keys)
				}
				if !mentions(s.ReportErr, tc.err) || !mentions(s.LoadHint, tc.hint) {
					t.Errorf("error %q and hint %q, want %q and %q", s.ReportErr, s.LoadHint, tc.err, tc.hint)
				}
				if _, err := e.Reload(t.Context(), ReloadRequest{Document: "a"}); err != nil {
					t.Error(err)
				}
			})
		})
	}
}

// mentions reports whether text contains part. If part is empty, text must be empty too.
func mentions(text, part string) bool {
	return strings.Contains(text, part) && (text == "") == (part == "")
}

func TestProcessLoadIsSmoothed(t *testing.T) {
	for name, tc := range map[string]struct {
		busyFor     time.Duration
		peak, wakes int
	}{"spike": {2 * time.Second, 181, 0}, "long computation": {40 * time.Second, 1000, 2}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFakeEngine(t)
				f.serve(status(404))
				defer f.stop()
				e, machine := f.engine(nil), &oneProcess{busyFor: tc.busyFor}
				e.processes = machine.meter
				defer run(t, e)()
				synctest.Sleep(4 * time.Second)
				<-e.Changed()
				machine.busyFrom.Store(int64(time.Since(start)))
				peak, wakes := 0, 0
				for range 60 {
					synctest.Sleep(time.Second)
					peak = max(peak, e.Status().Report.Permille())
					if len(e.Changed()) > 0 {
						<-e.Changed()
						wakes++
					}
				}
				if peak != tc.peak || wakes != tc.wakes {
					t.Errorf("the load peaked at %d with %d signaled changes, want %d with %d", peak, wakes, tc.peak, tc.wakes)
				}
			})
		})
	}
}

func TestProcessIsSampledWhileProbesTimeOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeEngine(t)
		f.serve(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }))
		e, machine := f.engine(nil), &oneProcess{busyFor: time.Hour}
		e.processes = machine.meter
		machine.busyFrom.Store(1)
		defer run(t, e)()
		time.Sleep(time.Minute)
		if s := e.Status(); !s.Blocked || s.Report.Permille() != 1000 {
			t.Errorf("Status = %+v with the load %d, want Blocked and 1000", s, s.Report.Permille())
		}
		f.stop()
		time.Sleep(10 * time.Second)
		if s := e.Status(); s.Report != nil || s.LoadHint != "" {
			t.Errorf("Status of the dead engine = %+v, want no report and no hint", s)
		}
	})
}

func TestParseProcessesAcceptsNamesButNotPaths(t *testing.T) {
	engines := []string{"a", "b"}
	got, err := ParseProcesses([]string{"a = app@1.service", "QVS.exe"}, engines)
	if want := map[string]string{"a": "app@1.service", "b": "QVS.exe"}; err != nil || !maps.Equal(got, want) {
		t.Errorf("ParseProcesses = %v, %v; want %v", got, err, want)
	}
	for _, bad := range []string{"", "a=", "C!=R", "/usr/bin/R", `C:\QVS.exe`, "../app.service"} {
		if _, err := ParseProcesses([]string{bad}, engines); err == nil {
			t.Errorf("ParseProcesses(%q) succeeded, want an error", bad)
		}
	}
}
