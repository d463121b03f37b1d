package engine

import (
	"bufio"
	"context"
	"io"
	"net"
	"net/http"
	"reflect"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"
)

// Each script is a sequence of observations: G is a good probe, B a bad probe, R a refused connection and C an accepted one. L is a
// late probe, S a silent one, and N one without a route. A check finds a connection acknowledged (A), unacknowledged (U), or only open (O).
func TestHealthFollowsConsecutiveProbesAndRefusals(t *testing.T) {
	timing := DefaultTiming() // Three bad probes make an engine unhealthy, and two good ones make it healthy.
	tests := map[string]struct {
		script string
		want   peer.Health
	}{
		"nothing seen":                  {"", peer.Unhealthy},
		"first good probe starts":       {"G", peer.Healthy},
		"first bad probe does not":      {"B", peer.Unhealthy},
		"after a bad start two needed":  {"BG", peer.Unhealthy},
		"after a bad start two suffice": {"BGG", peer.Healthy},
		"two bad are tolerated":         {"GBB", peer.Healthy},
		"three bad are not":             {"GBBB", peer.Unhealthy},
		"bad must be in a row":          {"GBBGBBGBB", peer.Healthy},
		"good must be in a row":         {"GBBBGBGB", peer.Unhealthy},
		"always busy is not dead":       {"GBBBBBBBBBBBB", peer.Unhealthy},
		"one refusal is tolerated":      {"GR", peer.Healthy},
		"two refusals mean dead":        {"GRR", peer.Dead},
		"refusals must be in a row":     {"GRCRCR", peer.Healthy},
		"a bad probe is no refusal":     {"GRB", peer.Healthy},
		"dead despite bad probes":       {"GRRBBB", peer.Dead},
		"a connection revives":          {"GRRC", peer.Unhealthy},
		"revived and one good":          {"GRRCG", peer.Unhealthy},
		"revived and two good":          {"GRRCGG", peer.Healthy},
		"dead again":                    {"GRRCRR", peer.Dead},
		"refusals before any probe":     {"RR", peer.Dead},
		"dead at the start, then good":  {"RRBCG", peer.Unhealthy},
		"unhealthy may die":             {"GBBBRR", peer.Dead},
		"short silence":                 {"G" + strings.Repeat("S", 20), peer.Unhealthy},
		"long silence":                  {"G" + strings.Repeat("S", 21), peer.Dead},
		"silent from the start":         {strings.Repeat("S", 60), peer.Unhealthy},
		"silence must last":             {"G" + strings.Repeat("SSSSSSSSSSSSC", 2), peer.Unhealthy},
		"a busy one may fall silent":    {"GL" + strings.Repeat("S", 60), peer.Unhealthy},
		"but not for five minutes":      {"GL" + strings.Repeat("S", 301), peer.Dead},
		"nor may one from the start":    {strings.Repeat("S", 301), peer.Dead},
		"unless a connection is open":   {"GL" + strings.Repeat("SO", 300), peer.Unhealthy},
		"or has been recently":          {"GLS" + strings.Repeat("OS", 100) + strings.Repeat("S", 298), peer.Unhealthy},
		"acknowledgments keep it":       {"G" + strings.Repeat("SA", 300), peer.Unhealthy},
		"and revive it":                 {"G" + strings.Repeat("S", 21) + "A", peer.Unhealthy},
		"but not without an address":    {"G" + strings.Repeat("NA", 11), peer.Dead},
		"nor if it refuses":             {"GRRA", peer.Dead},
		"a busy one goes quiet briefly": {"GL" + strings.Repeat("SU", 8) + strings.Repeat("AS", 30), peer.Unhealthy},
		"a busy one loses its machine":  {"GL" + strings.Repeat("SU", 11), peer.Dead},
		"connections prove no health":   {"GBBBCCCCC", peer.Unhealthy},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			now := time.Unix(0, 0)
			m := newHealthState(now)
			for i, c := range tc.script {
				now = now.Add(time.Second)
				before := m.health
				saw, isDial := map[rune]evidence{
					'G': sawGoodProbe, 'B': sawBadProbe, 'R': sawRefusal, 'C': sawConnection, 'L': sawLateProbe, 'S': sawSilence, 'N': sawNoRoute,
				}[c]
				if isDial {
					m = m.next(saw, string(c), now, timing)
				} else {
					m = m.withContact(map[rune]contact{
						'A': {isOpen: true, heard: now}, 'U': {isOpen: true, awaited: acknowledgedWithin}, 'O': {isOpen: true},
					}[c], now)
				}
				if changed := m.health != before; changed != m.since.Equal(now) {
					t.Errorf("step %d at %v: the health changed: %t, and since is %v; want it to move only with a change",
						i, now, changed, m.since)
				}
			}
			if m.health != tc.want {
				t.Errorf("after %q the health is %s, want %s", tc.script, m.health, tc.want)
			}
		})
	}
}

func TestFirstProbeRunsWithoutDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeEngine(t)
		f.serve(status(200))
		defer f.stop()
		e := f.engine(nil)
		wantHealth(t, e, peer.Unhealthy)
		defer run(t, e)()
		wantHealth(t, e, peer.Healthy)
		if d := time.Since(start); d != 0 {
			t.Errorf("the engine became healthy after %v, want at once", d)
		}
		select {
		case <-e.Changed():
		default:
			t.Error("Changed has no value, want a signal")
		}
	})
}

func TestProbeEvaluatesResponseStatus(t *testing.T) {
	big := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		for range 300 {
			_, _ = io.WriteString(w, strings.Repeat("x", 1000))
		}
	})
	crumbs := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		for range maxBody / 4 { // With one-byte chunks, the framing is larger than the body.
			_, _ = io.WriteString(w, "x")
			_ = http.NewResponseController(w).Flush()
		}
	})
	hints := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusEarlyHints)
		w.WriteHeader(200)
	})
	path := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.RequestURI != "/healthz?deep=1" || r.Host != "bi.example" {
			w.WriteHeader(500)
		}
	})
	tests := map[string]struct {
		handler http.Handler
		change  func(*Config)
		want    peer.Health
	}{
		"200":            {status(200), nil, peer.Healthy},
		"login redirect": {status(302), nil, peer.Healthy},
		"unauthorized":   {status(401), nil, peer.Healthy},
		"not found":      {status(404), nil, peer.Healthy},
		"large page":     {big, nil, peer.Healthy},
		"tiny chunks":    {crumbs, nil, peer.Healthy},
		"early hints":    {hints, nil, peer.Healthy},
		"500":            {status(500), nil, peer.Unhealthy},
		"503":            {status(503), nil, peer.Unhealthy},
		"exact status":   {status(204), func(c *Config) { c.Health.Status = 204 }, peer.Healthy},
		"not that":       {status(200), func(c *Config) { c.Health.Status = 204 }, peer.Unhealthy},
		"path and host": {path, func(c *Config) {
			c.Health.Path, c.HostHeader = "/healthz?deep=1", "bi.example"
		}, peer.Healthy},
		"tcp does not ask": {status(500), func(c *Config) { c.Health.Kind = ProbeTCP }, peer.Healthy},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFakeEngine(t)
				f.serve(tc.handler)
				defer f.stop()
				e := f.engine(tc.change)
				defer run(t, e)()
				wantHealth(t, e, tc.want)
			})
		})
	}
}

func TestMalformedProbeResponseMakesEngineUnhealthy(t *testing.T) {
	tests := map[string]struct {
		sends string
		open  bool // whether the connection stays open after the response
		why   string
	}{
		"garbage":       {"SSH-2.0-OpenSSH_9.2\r\n\r\n", true, "malformed HTTP"},
		"nothing":       {"", false, "EOF"},
		"silence":       {"", true, "timed out waiting for a response (2s)"},
		"endless head":  {"HTTP/1.1 200 OK\r\nX: " + strings.Repeat("y", 2*maxHead), true, "longer than 65536 bytes"},
		"endless hints": {strings.Repeat("HTTP/1.1 103 Early Hints\r\n\r\n", 20), true, "interim responses"},
		"cut body":      {"HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nabc", false, "unexpected EOF"},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFakeEngine(t)
				defer f.raw(func(c net.Conn) {
					if _, err := http.ReadRequest(bufio.NewReader(c)); err != nil {
						t.Errorf("reading the probe's request: %v, want valid HTTP", err)
					}
					_, _ = io.WriteString(c, tc.sends)
					if tc.open {
						_, _ = io.Copy(io.Discard, c)
					}
					_ = c.Close()
				})()
				e := f.engine(nil)
				defer run(t, e)()
				time.Sleep(2*time.Second + time.Millisecond)
				wantHealth(t, e, peer.Unhealthy)
				if s := e.Status(); !strings.Contains(s.Err, tc.why) {
					t.Errorf("Status.Err = %q, want it to contain %q", s.Err, tc.why)
				}
			})
		})
	}
}

func TestHangingEngineIsBusyButNotDead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var hang atomic.Bool
		f := newFakeEngine(t)
		f.serve(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			if hang.Load() {
				<-r.Context().Done()
			}
		}))
		defer f.stop()
		e := f.engine(nil)
		defer run(t, e)()
		wantHealth(t, e, peer.Healthy)
		hang.Store(true)
		time.Sleep(5 * time.Second) // Let one probe time out, which is not enough to make the engine unhealthy.
		wantHealth(t, e, peer.Healthy)
		time.Sleep(10 * time.Second)
		wantHealth(t, e, peer.Unhealthy)
		if s := e.Status(); !strings.Contains(s.Err, "timed out waiting for a response (2s)") {
			t.Errorf("Status.Err = %q, want a timeout after 2s", s.Err)
		}
		time.Sleep(10 * time.Minute)
		wantHealth(t, e, peer.Unhealthy)
		if !e.Busy() {
			t.Error("Busy = false while probes time out, want true")
		}
		hang.Store(false)
		time.Sleep(10 * time.Second)
		wantHealth(t, e, peer.Healthy)
		if e.Busy() {
			t.Error("Busy = true for a healthy engine, want false")
		}
	})
}

func TestUnreachableEngineIsNotBusyAndLaterDead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeEngine(t)
		far := f.net.Host("far", "10.0.0.2")
		f.serve(status(200))
		defer f.stop()
		cfg, err := ParseFlag("fake=http://10.0.0.1:3838")
		testkit.OK(t, err)
		ln, err := f.host.Listen(context.Background(), "tcp", "10.0.0.1:3838")
		testkit.OK(t, err)
		srv := &http.Server{Handler: status(200)}
		go func() { _ = srv.Serve(ln) }()
		defer func() { _ = srv.Close() }()
		e, err := New(cfg, Options{Dial: far.DialContext})
		testkit.OK(t, err)
		defer run(t, e)()
		wantHealth(t, e, peer.Healthy)
		f.net.Cut(f.host, far)
		time.Sleep(silenceUntilDead)
		wantHealth(t, e, peer.Unhealthy)
		if e.Busy() {
			t.Error("Busy = true for an unreachable engine, want false")
		}
		time.Sleep(10 * time.Second)
		wantHealth(t, e, peer.Dead)
		f.net.HealAll()
		time.Sleep(10 * time.Second)
		wantHealth(t, e, peer.Healthy)
	})
}

func TestEngineIsDeadWhileItRefusesConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeEngine(t)
		f.serve(status(200))
		e := f.engine(nil)
		defer run(t, e)()
		wantHealth(t, e, peer.Healthy)
		f.stop()
		time.Sleep(2300 * time.Millisecond) // A single refused probe is enough to mark the engine as dead.
		wantHealth(t, e, peer.Dead)
		s := e.Status()
		if want := s.Since.Add(5 * time.Second); !s.LostAt.Equal(want) {
			t.Errorf("LostAt = %v, want %v", s.LostAt, want)
		}
		f.serve(status(200))
		defer f.stop()
		time.Sleep(500 * time.Millisecond) // Users are waiting, so the two probes come sooner.
		wantHealth(t, e, peer.Healthy)
		if s := e.Status(); !s.LostAt.IsZero() {
			t.Errorf("LostAt = %v after the engine returned, want zero", s.LostAt)
		}
	})
}

func TestEngineWithoutAnAddressOrARouteIsDeadLikeASilentOne(t *testing.T) {
	for _, failure := range []error{&net.DNSError{Err: "no such host", IsNotFound: true}, syscall.ENETUNREACH} {
		synctest.Test(t, func(t *testing.T) {
			f := newFakeEngine(t)
			far := f.net.Host("far", "10.0.0.2")
			ln, err := f.host.Listen(t.Context(), "tcp", "10.0.0.1:3838")
			testkit.OK(t, err)
			srv := &http.Server{Handler: status(200)}
			go func() { _ = srv.Serve(ln) }()
			defer func() { _ = srv.Close() }()

			var fails atomic.Bool
			dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
				if fails.Load() {
					return nil, failure
				}
				return far.DialContext(ctx, network, addr)
			}
			cfg, err := ParseFlag("fake=http://10.0.0.1:3838")
			testkit.OK(t, err)
			e, err := New(cfg, Options{Dial: dial})
			testkit.OK(t, err)
			defer run(t, e)()
			wantHealth(t, e, peer.Healthy)

			fails.Store(true)
			time.Sleep(15 * time.Second)
			wantHealth(t, e, peer.Unhealthy)
			time.Sleep(10 * time.Second)
			wantHealth(t, e, peer.Dead)
		})
	}
}

func TestStoppingDuringAProbeLeavesHealthUnchanged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeEngine(t)
		stopFake := f.raw(func(c net.Conn) {
			_, _ = io.Copy(io.Discard, c)
			_ = c.Close()
		})
		defer stopFake()
		e := f.engine(nil)
		stop := run(t, e)
		synctest.Wait()
		before := e.Status()
		stop()
		if d := time.Since(start); d != 0 {
			t.Errorf("Run stopped after %v, want at once", d)
		}
		if after := e.Status(); !reflect.DeepEqual(after, before) {
			t.Errorf("Status after stopping = %+v, want %+v", after, before)
		}
	})
}

func TestSetTimingTakesEffectAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var probes atomic.Int64
		f := newFakeEngine(t)
		f.serve(http.HandlerFunc(func(_ http.ResponseWriter, _ *http.Request) { probes.Add(1) }))
		defer f.stop()
		e := f.engine(func(c *Config) { c.API.Off = true })
		tm := DefaultTiming()
		tm.Interval = time.Hour
		testkit.OK(t, e.SetTiming(tm))
		defer run(t, e)()
		time.Sleep(time.Minute)
		before := probes.Load()
		tm.Interval = time.Second
		testkit.OK(t, e.SetTiming(tm))
		time.Sleep(10 * time.Second)
		if n := probes.Load() - before; n < 9 || n > 12 {
			t.Errorf("the engine got %d probes in 10 s, want 9 to 12", n)
		}
		if e.SetTiming(Timing{}) == nil {
			t.Error("SetTiming with zero values succeeded, want an error")
		}
	})
}

func TestTwoEnginesShareOneMetricsRegistry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeEngine(t)
		f.serve(status(200))
		defer f.stop()
		reg := prometheus.NewRegistry()
		for _, name := range []string{"a", "b"} {
			cfg, _ := ParseFlag(name + "=http://" + fakeAddr)
			e, err := New(cfg, Options{Dial: f.host.DialContext, Registerer: reg})
			testkit.OK(t, err)
			stop := run(t, e)
			wantHealth(t, e, peer.Healthy)
			stop()
		}
		families, err := reg.Gather()
		testkit.OK(t, err)
		for _, mf := range families {
			if mf.GetName() == "usher_engine_health" && len(mf.Metric) != 6 {
				t.Errorf("%d health series, want 3 for each of 2 engines", len(mf.Metric))
			}
		}
		if len(families) < 4 {
			t.Errorf("Gather returned %d metric families, want at least 4", len(families))
		}
	})
}

func TestOneTimedOutProbeMarksEngineBlocked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeEngine(t)
		delay := make(chan time.Duration, 1)
		f.serve(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			select {
			case <-time.After(<-delay):
			case <-r.Context().Done():
			}
		}))
		e := f.engine(func(c *Config) { c.API.Off = true })
		for i, step := range []struct {
			delay    time.Duration
			blocked  bool
			permille int
		}{{600 * time.Millisecond, false, 100}, {time.Hour, true, 400}, {200 * time.Millisecond, false, 300}} {
			delay <- step.delay
			e.probe(t.Context())
			if s := e.Status(); s.Health != peer.Healthy || s.Blocked != step.blocked || s.ProbePermille != step.permille {
				t.Errorf("Status after probe %d = %+v, want healthy and %+v", i+1, s, step)
			}
		}
		f.stop()
		e.probe(t.Context())
		if s := e.Status(); s.Blocked || s.ProbePermille != 300 {
			t.Errorf("Status after a refused probe = %+v, want not blocked, and ProbePermille still 300", s)
		}
	})
}

func TestReportDistinguishesUnknownDocumentsFromNoDocuments(t *testing.T) {
	for driver, known := range map[string]bool{DriverUsher: true, DriverMetrics: false, DriverProcess: false} {
		if keys := (&Report{Driver: driver}).Keys(1); (keys != nil) != known {
			t.Errorf("Keys of driver %s without documents = %#v, want a list: %t", driver, keys, known)
		}
		if (&Report{Driver: driver, Documents: []DocumentReport{}}).Keys(1) == nil {
			t.Errorf("Keys of driver %s with an empty list = nil, want an empty list", driver)
		}
	}
}

func TestParseProbeAcceptsOnlyDocumentedSyntax(t *testing.T) {
	get := func(p Probe) Probe {
		p.Kind = ProbeHTTP
		if p.Method == "" {
			p.Method = "GET"
		}
		return p
	}
	for in, want := range map[string]Probe{
		"tcp": {Kind: ProbeTCP}, "/": get(Probe{Path: "/"}), "/a?b=c": get(Probe{Path: "/a?b=c"}),
		" GET  /a 204 ":                       get(Probe{Path: "/a", Status: 204}),
		"HEAD /a 200 host=app.example.com:80": get(Probe{Method: "HEAD", Path: "/a", Status: 200, Host: "app.example.com:80"}),
		"OPTIONS /a host=[::1] 401":           get(Probe{Method: "OPTIONS", Path: "/a", Status: 401, Host: "[::1]"}),
	} {
		if got, err := ParseProbe(in); err != nil || got != want {
			t.Errorf("ParseProbe(%q) = %+v, %v; want %+v", in, got, err, want)
		}
	}
	for _, in := range []string{
		"", " ", "udp", "tcp /", "healthz", "POST /", "get /", "HEAD", "/ 20", "/ 0", "/ 600", "/ 200 201", "/ 2xx",
		"/ host=", "/ host=a host=b", "/ host=a/b", "/ #x", "/\x01",
	} {
		if got, err := ParseProbe(in); err == nil {
			t.Errorf("ParseProbe(%q) = %+v, want an error", in, got)
		}
	}
}

func TestProbeForOneEngineOverridesProbeForAllEngines(t *testing.T) {
	of, err := ParseProbes([]string{"/first", "a=tcp", "/all?x=y", "b=HEAD /b 200"}, []string{"a", "b", "c"})
	testkit.OK(t, err)
	for name, want := range map[string]string{"a": "", "b": "/b", "c": "/all?x=y"} {
		if p, ok := of(name); !ok || p.Path != want {
			t.Errorf("the probe of %s is %+v, %v; want the path %q", name, p, ok, want)
		}
	}
	if none, err := ParseProbes(nil, []string{"a"}); err != nil {
		t.Error(err)
	} else if _, ok := none("a"); ok {
		t.Error("ParseProbes(nil) gives engine a a probe, want none")
	}
	_, err = ParseProbes([]string{"z=tcp"}, []string{"a", "b"})
	if err == nil || !strings.Contains(err.Error(), "no engine z, only a, b") {
		t.Errorf("ParseProbes for an unknown engine = %v, want an error that lists the engines", err)
	}
}

func TestProbeHasEquivalentShellCommand(t *testing.T) {
	if got, want := (Probe{Kind: ProbeTCP}).Command("https://bi:443"), "openssl s_client -connect bi:443"; got != want {
		t.Errorf("Command for tcp with TLS = %s, want %s", got, want)
	}
	for in, want := range map[string]string{
		"tcp": "nc -vz 127.0.0.1 3838", "/": "curl -v http://127.0.0.1:3838", "/up/ 204": "curl -v http://127.0.0.1:3838/up/",
		"HEAD /up 200 host=app.example.com": "curl -v --head -H 'Host: app.example.com' http://127.0.0.1:3838/up",
		"OPTIONS /a?b='c'&d":                `curl -v -X OPTIONS 'http://127.0.0.1:3838/a?b='\''c'\''&d'`,
	} {
		p, err := ParseProbe(in)
		if got := p.Command("http://127.0.0.1:3838"); err != nil || got != want {
			t.Errorf("Command for %q = %s, %v; want %s", in, got, err, want)
		}
	}
}

func TestProbeSendsConfiguredMethodPathAndHost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeEngine(t)
		f.serve(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Method != "HEAD" || r.RequestURI != "/up?x" || r.Host != "app.example.com" {
				w.WriteHeader(http.StatusNotFound)
				_, _ = io.WriteString(w, r.Method+r.RequestURI+r.Host)
				return
			}
			w.Header().Set("Content-Length", "5")
			w.WriteHeader(http.StatusAccepted)
		}))
		defer f.stop()
		e := f.engine(func(c *Config) {
			var err error
			if c.Health, err = ParseProbe("HEAD /up?x 202 host=app.example.com"); err != nil {
				t.Error(err)
			}
		})
		defer run(t, e)()
		wantHealth(t, e, peer.Healthy)
	})
}

func TestEngineThatWasBusyBeforeItStoppedMayBeRestarting(t *testing.T) {
	for name, tt := range map[string]struct {
		before evidence
		want   bool
	}{"it was healthy": {sawGoodProbe, true}, "its probes were late": {sawLateProbe, true}, "it failed them": {sawBadProbe, false}} {
		now, timing := time.Now(), DefaultTiming()
		m := newHealthState(now)

		// The probe that is in the queue when the server exits gets a closed connection.
		for _, saw := range []evidence{sawGoodProbe, tt.before, tt.before, tt.before, sawBadProbe, sawRefusal, sawRefusal} {
			m = m.next(saw, "", now, timing)
		}
		if got := m.restarting(now, timing); got != tt.want {
			t.Errorf("%s: restarting = %t, want %t", name, got, tt.want)
		}
	}
}
