package door

import (
	"crypto/tls"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

// grafanaCookie is the name of the session cookie of the application grafana. It must not change, because browsers keep it.
const grafanaCookie = "usher-9046a3c1"

// ownerByName uses the part of an engine's name before the first hyphen as its application.
func ownerByName(engine string) string {
	name, _, _ := strings.Cut(engine, "-")
	if name == "app" {
		return ""
	}
	return name
}

// addGrafana adds the application grafana to c. Its settings are a copy of c, which the function change may modify.
func addGrafana(c *Settings, change func(*Settings)) {
	own := *c
	own.Application = ApplicationSettings{Name: "grafana", Hosts: []string{"grafana.example", "*.grafana.example"}}
	change(&own)
	c.AddApplications([]*Settings{&own}, ownerByName)
}

func bytesClusters() map[string]func(*testCluster) {
	return map[string]func(*testCluster){
		"no applications": func(*testCluster) {},
		"the default application": func(s *testCluster) {
			s.change(func(c *Settings) {
				addGrafana(c, func(own *Settings) {
					own.Application.Request, own.Application.Answer = []HeaderChange{ChangeHeader("X-Tenant", "")},
						[]HeaderChange{ChangeHeader("Server", "")}
				})
			})
		},
	}
}

func TestHostSelectsMostSpecificApplication(t *testing.T) {
	set := *DefaultSettings()
	others := []*Settings{}
	for name, hosts := range map[string][]string{
		"one": {"one.example", "10.0.0.1"}, "sub": {"*.example"}, "deep": {"*.deep.example", "deep.example"},
	} {
		others = append(others, &Settings{Application: ApplicationSettings{Name: name, Hosts: hosts}})
	}
	set.AddApplications(others, ownerByName)
	hosts := map[string]string{
		"one.example": "one", "one.example:8080": "one", "One.Example.": "one", "ONE.example.:443": "one", "10.0.0.1:80": "one",
		"two.example": "sub", "a.b.example": "sub", "a.deep.example": "deep", "deep.example": "deep", "deepdeep.example": "sub",
		"example": "", ".example": "", "": "", "one.example.org": "", "[::1]:80": "", "[::1]": "",
		strings.Repeat("a", 300) + ".example": "", ":": "",
	}
	for host, want := range hosts {
		if got := set.applications.at([]byte(host)).Application.Name; got != want {
			t.Errorf("the application at %.40q is %q, want %q", host, got, want)
		}
	}
	if testtier.Race {
		return
	}
	for host := range hosts {
		b := []byte(host)
		if n := testing.AllocsPerRun(100, func() { set.applications.at(b) }); n > 0 {
			t.Errorf("looking up %.40q makes %v allocations, want none", host, n)
		}
	}
}

// twoApplications runs f with a cluster whose last two engines belong to the application grafana.
func twoApplications(t *testing.T, change func(*Settings), f func(*testCluster)) {
	t.Helper()
	bubbleWith(t, 4, func(nd *node, c *Config) {
		if nd.name >= "n2" {
			name := "grafana-" + nd.name
			nd.engine.id, c.Local = peer.MakeEngineID(nd.id, name), []session.Engine{namedEngine{nd.engine, name}}
		}
	}, func(s *testCluster) {
		s.change(func(c *Settings) { addGrafana(c, change) })
		f(s)
	})
}

// changeDefault changes the settings of the default application and keeps the others.
func (s *testCluster) changeDefault(f func(*Settings)) {
	s.change(func(c *Settings) {
		f(c)
		all := *c.applications
		all.fallback, c.applications = c, &all
	})
}

type namedEngine struct {
	session.Engine
	name string
}

func (e namedEngine) Name() string { return e.name }

// TestApplicationsHaveSeparateEnginesCookiesAndHeaders checks that each host reaches only its application's engines and has its own
// cookies, documents and headers, through any door, on both paths and with WebSockets.
func TestApplicationsHaveSeparateEnginesCookiesAndHeaders(t *testing.T) {
	for _, slow := range []bool{false, true} {
		twoApplications(t, func(own *Settings) {
			own.Application.Request = []HeaderChange{ChangeHeader("x-tenant", "bi"), ChangeHeader("X-Debug", "")}
			own.Application.Answer = []HeaderChange{ChangeHeader("Content-Type", ""), ChangeHeader("x-from", "grafana")}
		}, func(s *testCluster) {
			s.slowPathOnly.Store(slow)
			seen := map[string]map[string]bool{}
			for range 12 {
				for host, cookie := range map[string]string{
					"app.example": cookieName, "grafana.example:80": grafanaCookie, "x.grafana.example": grafanaCookie,
				} {
					b := s.browser()
					b.host = host
					grafana := cookie == grafanaCookie
					first := ""
					for i, at := range append(s.nodes, s.nodes...) {
						a := b.ok(at, "/doc/sales", "X-Tenant", "other", "X-Debug", "1")
						if i == 0 {
							first = a.seen.Engine
						}
						if a.seen.Engine != first || (a.seen.Engine >= "n2") != grafana {
							t.Errorf("GET of %s at %s reached %s, want the first engine, %s, of the host's application",
								host, at.name, a.seen.Engine, first)
						}
						tenant, debug, from := a.seen.Header["X-Tenant"], a.seen.Header["X-Debug"], a.header["X-From"]
						want := [][]string{{"other"}, {"1"}, nil}
						if grafana {
							want = [][]string{{"bi"}, nil, {"grafana"}}
						}
						if !slices.EqualFunc([][]string{tenant, debug, from}, want, slices.Equal) ||
							(a.header.Get("Content-Type") == "") != grafana {
							t.Errorf("GET of %s at %s: tenant %q, debug %q, from %q, want %q; headers: %v",
								host, at.name, tenant, debug, from, want, a.header)
						}
					}
					if names := slices.Collect(maps.Keys(b.cookies)); !slices.Equal(names, []string{cookie}) {
						t.Errorf("%s: cookies %q, want only the application's", host, names)
					}
					if seen[cookie] == nil {
						seen[cookie] = map[string]bool{}
					}
					seen[cookie][first] = true
					b.closeConnections()
				}
			}
			for cookie, engines := range seen {
				if len(engines) != 2 {
					t.Errorf("sessions with the cookie %s are on %v, want two engines", cookie, engines)
				}
			}
			for _, nd := range s.nodes {
				want := []string{"sales"}
				if nd.name >= "n2" {
					want = []string{"grafana:sales"}
				}
				for _, x := range nd.door.Sessions(nil) {
					if !slices.Equal(x.Documents, want) {
						t.Errorf("a session on %s has the documents %q, want %q", nd.name, x.Documents, want)
					}
				}
			}
			if slow {
				return
			}
			if s.fast() == 0 {
				t.Error("nothing took the fast path")
			}
			for _, nd := range s.nodes {
				nd.engine.on(echo)
			}
			for host, cookie := range map[string]string{"app.example": cookieName, "grafana.example": grafanaCookie} {
				b := s.browser()
				b.host = host
				c, resp, err := b.dial(s.nodes[0], "/ws")
				if err != nil {
					t.Fatalf("open a WebSocket to %s: %v", host, err)
				}
				c.say(t, "hello")
				if set := resp.Cookies(); len(set) != 1 || set[0].Name != cookie {
					t.Errorf("%s: cookies %v, want only the application's", host, set)
				}
				synctest.Wait()
				for _, nd := range s.nodes {
					for _, x := range nd.door.Sessions(nil) {
						if x.WebSockets > 0 && (nd.name >= "n2") != (cookie == grafanaCookie) {
							t.Errorf("%s: the WebSocket reached %s, an engine of the other application", host, nd.name)
						}
					}
				}
				_ = c.Close(websocket.StatusNormalClosure, "")
				b.closeConnections()
			}
		})
	}
}

func TestCookieOfAnotherApplicationOpensNewSession(t *testing.T) {
	twoApplications(t, func(*Settings) {}, func(s *testCluster) {
		b := s.browser()
		defer b.closeConnections()
		b.ok(s.nodes[0], "/")
		was := s.current()
		s.change(func(c *Settings) { // all engines and the browser's host now belong to grafana
			own := *c
			own.Application = ApplicationSettings{Name: "grafana", Hosts: []string{"grafana.example"}}
			c.AddApplications([]*Settings{&own}, func(engine string) string {
				if ownerByName(engine) == "" {
					return "grafana"
				}
				return ""
			})
		})
		if a := b.ok(s.nodes[0], "/"); a.seen.Engine < "n2" || a.seen.Hits != 1 {
			t.Errorf("the old cookie led to %+v, want a new session on n2 or n3", a.seen)
		}
		s.mu.Lock()
		s.settings = was
		s.mu.Unlock()
		if a := b.ok(s.nodes[0], "/"); a.seen.Engine >= "n2" {
			t.Errorf("the new cookie led to %+v, want n0 or n1", a.seen)
		}
	})
}

func TestOneHTTP2ConnectionServesSeveralApplications(t *testing.T) {
	cert, pool := certificate(t)
	engine := newBareEngine(t)
	p := newPairWithEngine(t, engine, func(c *Config) {
		c.TLS = &tls.Config{Certificates: []tls.Certificate{cert}, MinVersion: tls.VersionTLS12}
		set := *c.Settings()
		addGrafana(&set, func(*Settings) {})
		c.Settings = func() *Settings { return &set }
		dir := *c.Directory()
		other := dir.Engines[0]
		other.Engine = peer.MakeEngineID(other.Engine.Node(), "grafana-1")
		dir.Engines = []placement.Candidate{dir.Engines[0], other}
		c.Directory = func() *peers.Directory { return &dir }
		if len(c.Local) > 0 {
			c.Local = append(c.Local, namedEngine{engine, "grafana-1"})
		}
	})
	client := secureClient(p, 0, pool, true)
	defer client.CloseIdleConnections()
	cookies := map[string]*http.Cookie{}
	for range 3 {
		for host, name := range map[string]string{"app.example": cookieName, "grafana.example": grafanaCookie} {
			r, err := http.NewRequest(http.MethodGet, "https://"+p.users[0].Addr().String()+"/", nil)
			testkit.OK(t, err)
			r.Host = host
			if c := cookies[host]; c != nil {
				r.AddCookie(c)
			}
			resp, err := client.Do(r)
			testkit.OK(t, err)
			_, _ = io.Copy(io.Discard, resp.Body)
			resp.Body.Close()
			if set := resp.Cookies(); cookies[host] == nil && len(set) == 3 && set[0].Name == hostPrefix+name {
				cookies[host] = &http.Cookie{Name: set[0].Name, Value: set[0].Value}
			} else if len(set) > 0 || resp.StatusCode != http.StatusOK || resp.ProtoMajor != 2 {
				t.Errorf("GET of %s = %s %s with cookies %v, want 200 over HTTP/2 and cookies only the first time",
					host, resp.Proto, resp.Status, set)
			}
		}
	}
	var got []string
	for _, x := range p.doors[1].Sessions(nil) {
		got = append(got, x.Engine.Name())
	}
	slices.Sort(got)
	if !slices.Equal(got, []string{"app", "grafana-1"}) {
		t.Errorf("sessions on %q, want app and grafana-1", got)
	}
}

func TestDocumentCookiesDoNotEvictTheApplicationsCookie(t *testing.T) {
	twoApplications(t, func(own *Settings) { own.Session.Scope = ScopeDocument }, func(s *testCluster) {
		b := s.browser()
		defer b.closeConnections()
		b.host = "grafana.example"
		for i := range maxDocumentCookies + 4 {
			b.ok(s.nodes[0], "/doc/"+string(rune('a'+i)))
			time.Sleep(time.Second)
		}
		if _, last := b.cookies[documentCookie("grafana:t")]; !last || b.cookies[grafanaCookie] == "" ||
			len(b.cookies) != maxDocumentCookies+1 {
			t.Errorf("%d cookies: %q, want the latest document cookies and the application's own",
				len(b.cookies), slices.Sorted(maps.Keys(b.cookies)))
		}
	})
}

func TestClientKeyGetsOneSessionPerApplication(t *testing.T) {
	twoApplications(t, func(*Settings) {}, func(s *testCluster) {
		s.change(func(c *Settings) {
			c.Session.ClientKeyHeader = "X-Key"
			addGrafana(c, func(*Settings) {})
		})
		ids := map[string]bool{}
		for range 2 {
			for _, host := range []string{"app.example", "grafana.example"} {
				b := s.browser()
				b.host = host
				ids[b.ok(s.nodes[0], "/", "X-Key", "k").seen.Header.Get(fieldSession)] = true
				b.closeConnections()
			}
		}
		if len(ids) != 2 {
			t.Errorf("one key opened the sessions %v, want two", ids)
		}
	})
}

func TestHangingEngineTimesOutAfterItsApplicationsTimeout(t *testing.T) {
	twoApplications(t, func(own *Settings) { own.Traffic.HeadTimeout = time.Second }, func(s *testCluster) {
		for _, nd := range s.nodes {
			nd.engine.on(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
		}
		b := s.browser()
		defer b.closeConnections()
		b.host = "grafana.example"
		began := time.Now()
		if a := b.get(s.nodes[0], "/"); a.code != "engine_timeout" || time.Since(began) > 3*time.Second {
			t.Errorf("GET of a hanging engine = %d %s after %s, want engine_timeout within 3s", a.status, a.code, time.Since(began))
		}
	})
}

// TestMaintenancePageReplacesOnlyItsApplication checks that users get the maintenance text, no engine is contacted, and the other
// application is unaffected.
func TestMaintenancePageReplacesOnlyItsApplication(t *testing.T) {
	twoApplications(t, func(own *Settings) { own.Application.Maintenance = "Wartung\nAb 14 Uhr <wieder> da." }, func(s *testCluster) {
		b := s.browser()
		defer b.closeConnections()
		b.ok(s.nodes[0], "/")
		b.host = "grafana.example"
		a := b.get(s.nodes[0], "/", "Accept", "text/html")
		if a.status != http.StatusServiceUnavailable || a.code != "maintenance" || retryAfter(a) != 60 ||
			!strings.Contains(a.body, "<h1>Wartung</h1>\n<p>Ab 14 Uhr &lt;wieder&gt; da.</p>") || strings.Contains(a.body, "Unavailable") {
			t.Errorf("GET during maintenance = %d %s %v, want 503 with the escaped text and Retry-After 60\n%s",
				a.status, a.code, a.header, a.body)
		}
		if _, resp, err := b.dial(s.nodes[0], "/ws"); err == nil || resp == nil || resp.StatusCode != http.StatusServiceUnavailable {
			t.Errorf("a WebSocket: %v, %v, want 503", resp, err)
		}
		if a := b.get(s.nodes[0], "/usher/status"); a.status != http.StatusOK {
			t.Errorf("status page: %d, want 200", a.status)
		}
		for _, nd := range s.nodes[2:] {
			if n := nd.engine.requests(); n > 0 {
				t.Errorf("the engine of %s got %d requests, want none", nd.name, n)
			}
		}
	})
}

func TestTrustedProxysForwardedHostSelectsApplication(t *testing.T) {
	twoApplications(t, func(*Settings) {}, func(s *testCluster) {
		for _, trusted := range []bool{false, true} {
			if trusted {
				s.change(func(c *Settings) {
					c.TrustedNetworks = prefixes("10.9.0.0/16")
					addGrafana(c, func(*Settings) {})
				})
			}
			b := s.browser()
			if a := b.ok(s.nodes[0], "/", "X-Forwarded-Host", "other.example, grafana.example"); (a.seen.Engine >= "n2") != trusted {
				t.Errorf("trusted %v: the request reached %s, want a grafana engine only if the proxy is trusted", trusted, a.seen.Engine)
			}
			b.closeConnections()
		}
	})
}

func TestSessionsUseTheirApplicationsIdleTimeout(t *testing.T) {
	set := *DefaultSettings()
	addGrafana(&set, func(own *Settings) { own.Session.IdleTimeout = 7 })
	for name, want := range map[string]int64{"app": int64(DefaultSettings().Session.IdleTimeout), "grafana-1": 7} {
		if got := set.limitsOf(name).IdleTimeout; int64(got) != want {
			t.Errorf("limitsOf(%s).IdleTimeout = %d, want %d", name, got, want)
		}
	}
}

func TestPlacementExplanationNamesApplicationAndAllowsOnlyItsEngines(t *testing.T) {
	twoApplications(t, func(*Settings) {}, func(s *testCluster) {
		for _, c := range []struct{ host, document, application string }{
			{"", "", ""}, {"grafana.example", "", "grafana"}, {"", "grafana:sales", "grafana"}, {"", "other:sales", ""},
			{"app.example", "sales", ""},
		} {
			e, ok := s.nodes[0].door.Explain(c.host, balancer.FilterRequest{Document: c.document})
			if !ok || e.Application != c.application {
				t.Errorf("Explain(%+v) = %v, application %q; want true and the case's application", c, ok, e.Application)
			}
			for _, l := range e.Engines {
				if own := ownerByName(l.Engine.Name()) == c.application; l.Eligible != own || (l.Reason == OtherApplication) == own {
					t.Errorf("Explain(%+v) lists %+v, want only the application's own engines eligible", c, l)
				}
			}
		}
	})
}

// TestStatusNamesTheApplicationThatIsFull checks that each engine has its application's session limit, and that operators see which
// application is full.
func TestStatusNamesTheApplicationThatIsFull(t *testing.T) {
	for _, c := range []struct {
		name         string
		all, grafana int // maximum sessions per engine, for the cluster and for grafana
		maintenance  string
		want         string
	}{
		{"both are open", 0, 0, "", ""},
		{"the default one is full", 1, 0, "", "no engine of the default application accepts new sessions: 2 full"},
		{"grafana is full", 0, 1, "", "no engine of application grafana accepts new sessions: 2 full"},
		{"both are full", 1, 1, "", "no engine of the default application accepts new sessions: 2 full; no engine of application grafana accepts new sessions: 2 full"},
		{"grafana is full, and closed anyway", 0, 1, "Closed", ""},
	} {
		twoApplications(t, func(*Settings) {}, func(s *testCluster) {
			for range 2 {
				for _, host := range []string{"app.example", "grafana.example"} {
					b := s.browser()
					b.host = host
					b.ok(s.nodes[0], "/")
					b.closeConnections()
				}
			}
			s.change(func(set *Settings) {
				set.Place.MaxSessionsPerEngine = c.all
				addGrafana(set, func(own *Settings) {
					own.Place.MaxSessionsPerEngine, own.Application.Maintenance = c.grafana, c.maintenance
				})
			})
			s.report()
			page, status := s.nodes[0].door.readStatus(false)
			if got, _ := s.nodes[0].door.Refuses(); got != c.want || page.Note != c.want || status != http.StatusOK {
				t.Errorf("%s: Refuses() = %q, status %d %+v; want 200 and the note %q", c.name, got, status, page, c.want)
			}
		})
	}
}

// TestPagesOfOtherApplicationsCannotOpenWebSockets covers applications in one domain, where browsers send cookies with requests from each
// other's pages.
func TestPagesOfOtherApplicationsCannotOpenWebSockets(t *testing.T) {
	twoApplications(t, func(*Settings) {}, func(s *testCluster) {
		allow := func(pages ...string) {
			s.change(func(set *Settings) {
				set.WebSocketOrigins = OriginSettings{}
				addGrafana(set, func(own *Settings) {
					own.Application.Hosts, own.WebSocketOrigins.hosts = []string{"grafana.example.com", "bi.example.com"}, pages
				})
			})
		}
		allow()
		engines := func(do http.HandlerFunc) {
			for _, nd := range s.nodes {
				nd.engine.on(do)
			}
		}
		for _, c := range []struct {
			page, host string
			want       bool
		}{
			{"grafana.example.com", "grafana.example.com", true}, {"bi.example.com", "grafana.example.com", true},
			{"app.example.com", "grafana.example.com", false}, {"grafana.example.com", "app.example.com", false},
			{"app.example.com", "www.example.com", true},
		} {
			for _, site := range []string{"same-site", ""} {
				b := s.browser()
				b.host = c.host
				engines(nil)
				b.ok(s.nodes[0], "/") // get a cookie to send with the handshake
				engines(echo)
				var fields []string
				if site != "" {
					fields = []string{"Sec-Fetch-Site", site}
				}
				if _, err := b.opens(s.nodes[0], "https://"+c.page, c.host, fields...); (err == nil) != c.want {
					t.Errorf("WebSocket from a page of %s to %s, Sec-Fetch-Site %q: %v, want success: %t",
						c.page, c.host, site, err, c.want)
				}
				b.closeConnections()
			}
		}
		allow("app.example.com")
		b := s.browser()
		defer b.closeConnections()
		if _, err := b.opens(s.nodes[0], "https://app.example.com", "grafana.example.com", "Sec-Fetch-Site", "same-site"); err != nil {
			t.Errorf("WebSocket from an allowed origin: %v, want success", err)
		}
	})
}
