package door

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"net/http"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/transport/memnet"
)

// browserAt returns a browser on another host than the default, 10.9.0.1.
func (s *testCluster) browserAt(h *memnet.Host) *browser {
	b := s.browser()
	b.client.Transport.(*http.Transport).DialContext = h.DialContext
	return b
}

// TestDisallowedNetworkReachesOnlyStatusPage checks that other networks reach no engine and no page, on any path and even with a
// valid session. The status page stays available.
func TestDisallowedNetworkReachesOnlyStatusPage(t *testing.T) {
	var log bytes.Buffer
	bubbleWith(t, 2, func(nd *node, c *Config) {
		if nd.name == "n0" {
			c.Log = zerolog.New(zerolog.SyncWriter(&log))
		}
	}, func(s *testCluster) {
		home := s.net.Host("home", "203.0.113.7")
		s.change(func(c *Settings) { c.AllowNetworks = prefixes("192.0.2.0/24", "10.9.0.0/16") })
		in, out := s.browser(), s.browserAt(home)
		defer in.closeConnections()
		defer out.closeConnections()
		for _, slow := range []bool{false, true} {
			s.slowPathOnly.Store(slow)
			for i := range 4 {
				in.ok(s.nodes[i%2], "/doc/sales")
			}
			out.cookies = in.cookies
			before := s.nodes[0].engine.requests() + s.nodes[1].engine.requests()
			for _, nd := range s.nodes {
				for _, path := range []string{
					"/", "/doc/sales", "/usher/leave", "/usher/left", "/usher/other", "/usher/../", "/.well-known/usher/load",
				} {
					if a := out.get(nd, path); a.status != http.StatusForbidden || a.code != "network_not_allowed" ||
						len(a.header["Set-Cookie"]) > 0 {
						t.Errorf("GET %s, slow path %v = %d %s %v, want 403 network_not_allowed without cookies",
							path, slow, a.status, a.code, a.header)
					}
				}
				if _, resp, err := out.dial(nd, "/ws"); err == nil || resp == nil || resp.StatusCode != http.StatusForbidden {
					t.Errorf("WebSocket, slow path %v = %v, %v; want 403", slow, resp, err)
				}
				if a, err := out.do(nd, http.MethodPost, "/", "a=b"); err != nil || a.status != http.StatusForbidden {
					t.Errorf("POST, slow path %v = %d, %v; want 403", slow, a.status, err)
				}
				for path, want := range map[string]int{
					"/usher/status": 200, statusAlias: 200, "/usher/keys": out.get(nd, "/usher/keys").status,
				} {
					if a := out.get(nd, path); a.status != want || a.code == "network_not_allowed" {
						t.Errorf("GET %s, slow path %v = %d %s, want it allowed from any network", path, slow, a.status, a.code)
					}
				}
				if a, err := out.do(nd, http.MethodOptions, "/", "", "Max-Forwards", "0"); err != nil || a.status != http.StatusOK {
					t.Errorf("a balancer's OPTIONS: %d, %v, want 200", a.status, err)
				}
			}
			if n := s.nodes[0].engine.requests() + s.nodes[1].engine.requests() - before; n != 0 {
				t.Errorf("slow path %v: engines got %d requests, want none", slow, n)
			}
		}
		if s.fast() == 0 {
			t.Error("nothing took the fast path")
		}
		a := out.get(s.nodes[0], "/", "Accept", "text/html")
		for _, part := range []string{"<h1>Access from your network is not allowed</h1>", "your address 203.0.113.7 is not in any", "VPN"} {
			if !strings.Contains(a.body, part) {
				t.Errorf("the page lacks %q:\n%s", part, a.body)
			}
		}
		if n := strings.Count(log.String(), "not in door.allow_networks"); n != 1 ||
			!strings.Contains(log.String(), `"client":"203.0.113.7"`) {
			t.Errorf("%d lines in the log within a minute, want one with the client's address\n%s", n, &log)
		}
	})
}

func TestNetworkCheckUsesRealAddressBehindProxies(t *testing.T) {
	bubble(t, 1, func(s *testCluster) {
		s.change(func(c *Settings) {
			c.TrustedNetworks, c.AllowNetworks = prefixes("10.9.0.0/16"), prefixes("192.0.2.0/24", "2001:db8::/32", "10.9.0.0/16")
		})
		b := s.browser()
		defer b.closeConnections()
		for range 2 { // without a session, and with one
			for from, want := range map[string]int{
				"192.0.2.7": 200, "::ffff:192.0.2.7": 200, "2001:db8::7": 200, "192.0.2.7:1234": 200, "": 200,
				"203.0.113.7": 403, "2001:db9::7": 403, "192.0.2.7, 203.0.113.7": 403, "10.9.0.1, 203.0.113.7, 10.9.0.8": 403,
				"203.0.113.7, 192.0.2.7": 200,
			} {
				fields := []string{"X-Forwarded-For", from}
				if from == "" {
					fields = nil
				}
				if a := b.get(s.nodes[0], "/", fields...); a.status != want {
					t.Errorf("X-Forwarded-For: %s: %d %s, want %d", from, a.status, a.code, want)
				}
			}
		}
		s.change(func(c *Settings) { c.TrustedNetworks, c.AllowNetworks = nil, prefixes("192.0.2.0/24") })
		if a := b.get(s.nodes[0], "/", "X-Forwarded-For", "192.0.2.7", "X-Real-IP", "192.0.2.7",
			"Forwarded", "for=192.0.2.7"); a.status != http.StatusForbidden {
			t.Errorf("GET with a forged address = %d, want 403", a.status)
		}
	})
}

// TestNetworkCheckUsesProxyProtocolAddress checks that the address from the PROXY protocol is used, also over TLS and HTTP/2.
func TestNetworkCheckUsesProxyProtocolAddress(t *testing.T) {
	for name, h2 := range map[string]bool{"cleartext": false, "TLS": false, "HTTP/2": true} {
		t.Run(name, func(t *testing.T) {
			proxiedBubble(t, name != "cleartext", func(p *proxyProtocolCluster) {
				p.change(func(c *Settings) { c.AllowNetworks = prefixes("192.0.2.0/24", "10.9.0.0/16") })
				scheme := "http"
				if name != "cleartext" {
					scheme = "https"
				}
				for from, want := range map[string]int{"192.0.2.7": 200, "203.0.113.7": 403, "2001:db8::7": 403} {
					client := p.client(line(from), h2)
					for path, want := range map[string]int{"/": want, "/usher/status": 200} {
						resp, err := client.Get(scheme + "://app.example" + path)
						testkit.OK(t, err)
						resp.Body.Close()
						if resp.StatusCode != want || (resp.ProtoMajor == 2) != h2 {
							t.Errorf("%s from %s: %s %s %s, want %d",
								path, from, resp.Proto, resp.Status, resp.Header.Get(page.HeaderError), want)
						}
					}
					client.CloseIdleConnections()
				}
				time.Sleep(time.Second)
			})
		})
	}
}

// TestDisallowedNetworkIsRefusedOverHTTP2 checks the restriction on real sockets, at both doors.
func TestDisallowedNetworkIsRefusedOverHTTP2(t *testing.T) {
	cert, pool := certificate(t)
	p := newPairWith(t, func(c *Config) {
		c.TLS = &tls.Config{Certificates: []tls.Certificate{cert}, MinVersion: tls.VersionTLS12}
		set := *c.Settings()
		set.AllowNetworks = prefixes("192.0.2.0/24")
		c.Settings = func() *Settings { return &set }
	})
	for at := range p.users {
		client := secureClient(p, at, pool, true)
		resp, err := client.Get("https://" + p.users[at].Addr().String() + "/")
		testkit.OK(t, err)
		resp.Body.Close()
		if resp.StatusCode != http.StatusForbidden || resp.ProtoMajor != 2 {
			t.Errorf("door %d: %s %s, want 403 over HTTP/2", at, resp.Proto, resp.Status)
		}
		client.CloseIdleConnections()
	}
}

// TestApplicationsNetworkListOverridesClusters checks that an application's list overrides the cluster's, even if it is empty.
func TestApplicationsNetworkListOverridesClusters(t *testing.T) {
	elsewhere := prefixes("192.0.2.0/24")
	for _, closed := range []string{"app.example", "grafana.example"} {
		t.Run(closed, func(t *testing.T) {
			twoApplications(t, func(own *Settings) {
				if own.AllowNetworks = nil; closed == "grafana.example" {
					own.AllowNetworks = elsewhere
				}
			}, func(s *testCluster) {
				if closed == "app.example" {
					s.changeDefault(func(c *Settings) { c.AllowNetworks = elsewhere })
				}
				b := s.browser()
				defer b.closeConnections()
				for _, host := range []string{"app.example", "grafana.example"} {
					want := http.StatusOK
					if host == closed {
						want = http.StatusForbidden
					}
					for i := range 4 {
						if b.host = host; b.get(s.nodes[i], "/").status != want {
							t.Errorf("%s at %s is not answered with %d", host, s.nodes[i].name, want)
						}
					}
				}
			})
		})
	}
}

func TestDisallowedNetworkCannotSignIn(t *testing.T) {
	signInBubble(t, 1, func(s *signInCluster) {
		b := s.browser()
		defer b.closeConnections()
		s.signIn(b, "ada")
		s.change(func(c *Settings) { c.AllowNetworks = prefixes("192.0.2.0/24") })
		for _, path := range []string{
			"/", "/usher/sign-in", "/usher/sign-in/callback?code=1&state=2", "/usher/sign-in/finish?answer=1",
			"/usher/sign-out", "/usher/signed-out",
		} {
			if a := b.get(s.nodes[0], path, "Accept", "text/html"); a.code != "network_not_allowed" || len(a.header["Set-Cookie"]) > 0 {
				t.Errorf("GET %s = %d %s %v, want network_not_allowed without cookies", path, a.status, a.code, a.header)
			}
		}
	})
}

// TestStreamsEndWhenTheirNetworkIsDisallowed checks that streams from a network that is no longer allowed end within two seconds at every
// door, and that others stay open.
func TestStreamsEndWhenTheirNetworkIsDisallowed(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		for _, nd := range s.nodes {
			nd.engine.on(func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path == "/ws" {
					echo(w, r)
					return
				}
				w.Header().Set("Content-Type", "text/event-stream")
				fmt.Fprint(w, "data: 1\n\n")
				_ = http.NewResponseController(w).Flush()
				<-r.Context().Done()
			})
		}
		home := s.net.Host("home", "203.0.113.7")
		open := map[bool][]*webSocketClient{}
		ended := make(chan string, 8)
		for i := range 4 {
			for _, inside := range []bool{true, false} {
				b := s.browser()
				if !inside {
					b = s.browserAt(home)
				}
				defer b.closeConnections()
				w, _, err := b.dial(s.nodes[i%2], "/ws")
				testkit.OK(t, err)
				w.say(t, "hello")
				open[inside] = append(open[inside], w)
				if i > 1 {
					continue
				}
				go func() {
					_, _ = b.do(s.nodes[i], http.MethodGet, "/stream", "")
					ended <- fmt.Sprint(inside)
				}()
			}
		}
		time.Sleep(3 * time.Second)
		s.change(func(c *Settings) { c.AllowNetworks = prefixes("10.9.0.0/16") })
		synctest.Sleep(2 * time.Second)
		for _, w := range open[false] {
			select {
			case <-w.code:
			default:
				t.Error("a WebSocket from a disallowed network is still open")
			}
		}
		for _, w := range open[true] {
			w.say(t, "still here")
			_ = w.CloseNow()
		}
		if len(ended) != 2 || <-ended != "false" || <-ended != "false" {
			t.Error("want exactly the two event streams from the disallowed network to end")
		}
	})
}

// TestOnlyAllowedMethodsReachEngines checks that only the allowed methods reach engines, on every door and path, and that the
// refusal lists them.
func TestOnlyAllowedMethodsReachEngines(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		b := s.browser()
		defer b.closeConnections()
		for _, slow := range []bool{false, true} {
			s.slowPathOnly.Store(slow)
			for _, methods := range [][]string{nil, {"GET", "REPORT"}} {
				s.change(func(c *Settings) { c.Guard = NewGuard(methods, 0, 0) })
				for i := range 4 {
					before := s.nodes[0].engine.requests() + s.nodes[1].engine.requests()
					for method, want := range map[string]int{"GET": 200, "HEAD": 200, "REPORT": 200, "POST": 405, "OPTIONS": 405} {
						if methods == nil {
							want = http.StatusOK
						}
						a, err := b.do(s.nodes[i%2], method, "/", "")
						if err != nil || a.status != want ||
							want == 405 && (a.header.Get("Allow") != "GET, REPORT, HEAD" || a.code != "method") {
							t.Errorf("%s with %v allowed, slow path %v = %d %v, %v; want %d",
								method, methods, slow, a.status, a.header, err, want)
						}
					}
					if n := s.nodes[0].engine.requests() + s.nodes[1].engine.requests() - before; methods != nil && n != 3 {
						t.Errorf("slow path %v: engines got %d requests, want 3", slow, n)
					}
				}
				if a := b.get(s.nodes[0], "/usher/status"); a.status != http.StatusOK {
					t.Errorf("status: %d, want 200", a.status)
				}
			}
		}
		if s.fast() == 0 {
			t.Error("nothing took the fast path")
		}
	})
}

// TestRateLimitAppliesPerUserAndDoor checks that the limit applies per user and door, and does not affect other users with the same
// address.
func TestRateLimitAppliesPerUserAndDoor(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		ada, eve, nobody := s.browser(), s.browser(), s.browser()
		for _, b := range []*browser{ada, eve, nobody} {
			defer b.closeConnections()
		}
		s.change(func(c *Settings) {
			c.User, c.TrustedNetworks, c.Guard = UserHeader("X-Forwarded-User", true), prefixes("10.9.0.0/16"), NewGuard(nil, 60, 5)
		})
		// many returns how many of twelve requests are served.
		many := func(b *browser, nd *node, fields ...string) (n int) {
			for range 12 {
				switch a := b.get(nd, "/", fields...); a.status {
				case http.StatusOK:
					n++
				case http.StatusTooManyRequests:
					if a.code != "rate_limited" || a.header.Get("Retry-After") != "1" {
						t.Errorf("the 429 has the code %s and %v, want rate_limited and Retry-After 1", a.code, a.header)
					}
				default:
					t.Errorf("GET = %d %s, want 200 or 429", a.status, a.code)
				}
			}
			return n
		}
		for _, slow := range []bool{false, true} {
			s.slowPathOnly.Store(slow)
			for at, nd := range s.nodes {
				for name, b := range map[string]*browser{"ada": ada, "eve": eve} {
					if n := many(b, nd, "X-Forwarded-User", name, "X-Forwarded-For", "192.0.2.7"); n != 5 {
						t.Errorf("%s at door %d, slow path %v: %d requests of a burst were served, want 5", name, at, slow, n)
					}
				}
				for _, c := range []struct {
					from string
					want int
				}{{"192.0.2.7", 5}, {"192.0.2.7", 0}, {"192.0.2.8", 5}, {"2001:db8::1", 5}, {"2001:db8::2", 0}} {
					if n := many(nobody, nd, "X-Forwarded-For", c.from); n != c.want {
						t.Errorf("%s at door %d, slow path %v: %d requests of a burst were served, want %d", c.from, at, slow, n, c.want)
					}
				}
				if n := many(nobody, nd); n != 12 {
					t.Errorf("%d of a proxy's own requests were served, want all 12", n)
				}
				time.Sleep(2*time.Second + time.Millisecond)
				if n := many(ada, nd, "X-Forwarded-User", "ada", "X-Forwarded-For", "192.0.2.7"); n != 2 {
					t.Errorf("two seconds later, slow path %v: %d requests were served, want 2", slow, n)
				}
			}
			time.Sleep(time.Minute)
		}
		if turned := s.nodes[0].door.TurnedAway(); len(turned) != 3 {
			t.Errorf("TurnedAway() = %+v, want three rows", turned)
		}
		l := &s.nodes[0].door.rates
		l.mu.Lock()
		defer l.mu.Unlock()
		if len(l.free) != 0 {
			t.Errorf("the rate table has %d idle clients, want none", len(l.free))
		}
	})
}

// TestFullRateTableDoesNotLimitNewClients checks that with a full table, new clients are not limited and known ones still are.
func TestFullRateTableDoesNotLimitNewClients(t *testing.T) {
	var l rates
	now := time.Unix(1, 0)
	by := func(i int) rated {
		return rated{network: netip.AddrFrom4([4]byte{byte(i >> 24), byte(i >> 16), byte(i >> 8), byte(i)})}
	}
	for i := range maxRated + 10 {
		if l.take(by(i), now, time.Second, 0) != 0 {
			t.Fatal("take refused a new client's first request")
		}
	}
	if len(l.free) != maxRated || l.take(by(0), now, time.Second, 0) != time.Second || l.take(by(maxRated), now, time.Second, 0) != 0 {
		t.Error("want a table of maxRated entries that limits known clients and not new ones")
	}
	l.sweep(now.Add(time.Second))
	if len(l.free) != 0 {
		t.Errorf("sweep left %d entries, want none", len(l.free))
	}
}

func TestApplicationsHaveOwnMethodAndRateLimits(t *testing.T) {
	twoApplications(t, func(own *Settings) { own.Guard = NewGuard([]string{"GET"}, 60, 3) }, func(s *testCluster) {
		s.changeDefault(func(c *Settings) { c.Guard = NewGuard(nil, 60, 2) })
		b := s.browser()
		defer b.closeConnections()
		for host, want := range map[string]string{"app.example": "200 200 429 429 ", "grafana.example": "405 200 200 200 429 "} {
			b.host = host
			got := ""
			if host == "grafana.example" {
				a, err := b.do(s.nodes[0], http.MethodPost, "/", "")
				testkit.OK(t, err)
				got = fmt.Sprint(a.status, " ")
			}
			for range 4 {
				got += fmt.Sprint(b.get(s.nodes[0], "/").status, " ")
			}
			if got != want {
				t.Errorf("%s: %s, want %s", host, got, want)
			}
		}
	})
}

// TestHSTSIncludesSubdomainsOnEveryResponse checks includeSubDomains on both paths and on the door's own pages.
func TestHSTSIncludesSubdomainsOnEveryResponse(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		b := s.browser()
		defer b.closeConnections()
		for _, below := range []bool{false, true} {
			want := "max-age=3600"
			if below {
				want += "; includeSubDomains"
			}
			s.change(func(c *Settings) {
				c.HSTS, c.HSTSSubdomains, c.TrustedNetworks = time.Hour, below, prefixes("10.9.0.0/16")
			})
			for _, slow := range []bool{false, true} {
				s.slowPathOnly.Store(slow)
				for i, path := range []string{"/", "/", "/", "/", "/usher/other"} {
					if got := b.get(s.nodes[i%2], path, "X-Forwarded-Proto", "https").header["Strict-Transport-Security"]; len(got) != 1 ||
						got[0] != want {
						t.Errorf("%s, slow path %v: HSTS is %q, want %q", path, slow, got, want)
					}
				}
			}
		}
	})
}

// TestRateLimitAppliesDuringProviderOutage checks that the limit also applies to users who continue after a failed recheck.
func TestRateLimitAppliesDuringProviderOutage(t *testing.T) {
	signInBubble(t, 1, func(s *signInCluster) {
		b := s.browser()
		defer b.closeConnections()
		s.signIn(b, "ada")
		s.change(func(c *Settings) { c.Guard = NewGuard(nil, 1, 1) })
		time.Sleep(time.Hour + time.Minute)
		s.down.Store(true)
		b.ok(s.nodes[0], "/", "Accept", "text/html")
		if a := b.get(s.nodes[0], "/", "Accept", "text/html"); a.code != codeRate {
			t.Errorf("the second request = %d %s, want rate_limited", a.status, a.code)
		}
	})
}

// TestSignInResponsesHaveHSTS checks that the sign-in responses, which are the first that a new user gets, have HSTS.
func TestSignInResponsesHaveHSTS(t *testing.T) {
	passwordBubble(t, func(s *signInCluster, _ *fakeAccounts) {
		s.change(func(c *Settings) { c.HSTS, c.TrustedNetworks = time.Hour, prefixes("10.9.0.0/16") })
		b := s.browser()
		defer b.closeConnections()
		for _, path := range []string{"/", s.formAt(b, s.nodes[0], "/"), "/usher/signed-out"} {
			if a := b.get(s.nodes[0], path, "Accept", "text/html", "X-Forwarded-Proto", "https"); len(a.header[fieldHSTS]) != 1 {
				t.Errorf("GET %.30s = %d %v, want one HSTS header", path, a.status, a.header)
			}
		}
	})
}
