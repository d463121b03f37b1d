package door

import (
	"fmt"
	"net/http"
	"net/netip"
	"testing"
	"time"
)

// TestMethods checks that only the allowed methods reach engines, on every door and path, and that the refusal lists them.
func TestMethods(t *testing.T) {
	bubble(t, 2, func(s *site) {
		b := s.browser()
		defer b.leaveConnections()
		for _, whole := range []bool{false, true} {
			s.whole.Store(whole)
			for _, methods := range [][]string{nil, {"GET", "REPORT"}} {
				s.change(func(c *Settings) { c.Guard = NewGuard(methods, 0, 0) })
				for i := range 4 {
					before := s.nodes[0].engine.requests() + s.nodes[1].engine.requests()
					for method, want := range map[string]int{"GET": 200, "HEAD": 200, "REPORT": 200, "POST": 405, "OPTIONS": 405} {
						if methods == nil {
							want = http.StatusOK
						}
						a, err := b.do(s.nodes[i%2], method, "/", "")
						if err != nil || a.status != want || want == 405 && (a.header.Get("Allow") != "GET, REPORT, HEAD" || a.code != "method") {
							t.Errorf("%s of %v, whole way %v: %d %v, %v", method, methods, whole, a.status, a.header, err)
						}
					}
					if n := s.nodes[0].engine.requests() + s.nodes[1].engine.requests() - before; methods != nil && n != 3 {
						t.Errorf("whole way %v: engines have seen %d requests", whole, n)
					}
				}
				if a := b.get(s.nodes[0], "/usher/status"); a.status != http.StatusOK {
					t.Errorf("status: %d", a.status)
				}
			}
		}
		if s.fast() == 0 {
			t.Error("nothing took the fast path")
		}
	})
}

// TestRateLimit checks that the limit applies per user and door, and does not affect other users with the same address.
func TestRateLimit(t *testing.T) {
	bubble(t, 2, func(s *site) {
		ada, eve, nobody := s.browser(), s.browser(), s.browser()
		for _, b := range []*browser{ada, eve, nobody} {
			defer b.leaveConnections()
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
						t.Errorf("%s: %v", a.code, a.header)
					}
				default:
					t.Errorf("%d %s", a.status, a.code)
				}
			}
			return n
		}
		for _, whole := range []bool{false, true} {
			s.whole.Store(whole)
			for at, nd := range s.nodes {
				for name, b := range map[string]*browser{"ada": ada, "eve": eve} {
					if n := many(b, nd, "X-Forwarded-User", name, "X-Forwarded-For", "192.0.2.7"); n != 5 {
						t.Errorf("%s at door %d, whole way %v: %d requests go on at once", name, at, whole, n)
					}
				}
				for _, c := range []struct {
					from string
					want int
				}{{"192.0.2.7", 5}, {"192.0.2.7", 0}, {"192.0.2.8", 5}, {"2001:db8::1", 5}, {"2001:db8::2", 0}} {
					if n := many(nobody, nd, "X-Forwarded-For", c.from); n != c.want {
						t.Errorf("%s at door %d, whole way %v: %d requests go on at once, want %d", c.from, at, whole, n, c.want)
					}
				}
				if n := many(nobody, nd); n != 12 {
					t.Errorf("a proxy's own: %d", n)
				}
				time.Sleep(2*time.Second + time.Millisecond)
				if n := many(ada, nd, "X-Forwarded-User", "ada", "X-Forwarded-For", "192.0.2.7"); n != 2 {
					t.Errorf("two seconds later, whole way %v: %d", whole, n)
				}
			}
			time.Sleep(time.Minute)
		}
		if turned := s.nodes[0].door.TurnedAway(); len(turned) != 3 {
			t.Errorf("turned away: %+v", turned)
		}
		l := &s.nodes[0].door.rates
		l.mu.Lock()
		defer l.mu.Unlock()
		if len(l.free) != 0 {
			t.Errorf("%d are remembered", len(l.free))
		}
	})
}

// TestRatesAreBounded checks that with a full table, new clients are not limited and known ones still are.
func TestRatesAreBounded(t *testing.T) {
	var l rates
	now := time.Unix(1, 0)
	by := func(i int) rated {
		return rated{network: netip.AddrFrom4([4]byte{byte(i >> 24), byte(i >> 16), byte(i >> 8), byte(i)})}
	}
	for i := range maxRated + 10 {
		if l.take(by(i), now, time.Second, 0) != 0 {
			t.Fatal("a newcomer is refused")
		}
	}
	if len(l.free) != maxRated || l.take(by(0), now, time.Second, 0) != time.Second || l.take(by(maxRated), now, time.Second, 0) != 0 {
		t.Error("it has no bound, or forgets")
	}
	l.sweep(now.Add(time.Second))
	if len(l.free) != 0 {
		t.Errorf("%d are left", len(l.free))
	}
}

// TestGuardsOfApplications checks that each application has its own allowed methods and rate limit.
func TestGuardsOfApplications(t *testing.T) {
	twoApplications(t, func(own *Settings) { own.Guard = NewGuard([]string{"GET"}, 60, 3) }, func(s *site) {
		s.changeDefault(func(c *Settings) { c.Guard = NewGuard(nil, 60, 2) })
		b := s.browser()
		defer b.leaveConnections()
		for host, want := range map[string]string{"app.example": "200 200 429 429 ", "grafana.example": "405 200 200 200 429 "} {
			b.host = host
			got := ""
			if host == "grafana.example" {
				a, err := b.do(s.nodes[0], http.MethodPost, "/", "")
				if err != nil {
					t.Fatal(err)
				}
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

// TestHSTSSubdomains checks includeSubDomains on both paths and on the door's own pages.
func TestHSTSSubdomains(t *testing.T) {
	bubble(t, 2, func(s *site) {
		b := s.browser()
		defer b.leaveConnections()
		for _, below := range []bool{false, true} {
			want := "max-age=3600"
			if below {
				want += "; includeSubDomains"
			}
			s.change(func(c *Settings) {
				c.HSTS, c.HSTSSubdomains, c.TrustedNetworks = time.Hour, below, prefixes("10.9.0.0/16")
			})
			for _, whole := range []bool{false, true} {
				s.whole.Store(whole)
				for i, path := range []string{"/", "/", "/", "/", "/usher/other"} {
					if got := b.get(s.nodes[i%2], path, "X-Forwarded-Proto", "https").header["Strict-Transport-Security"]; len(got) != 1 || got[0] != want {
						t.Errorf("%s, whole way %v: %q, want %q", path, whole, got, want)
					}
				}
			}
		}
	})
}

// TestRateLimitWhileTheProviderIsAway checks that the limit also applies to users who continue after a failed recheck.
func TestRateLimitWhileTheProviderIsAway(t *testing.T) {
	signInBubble(t, 1, func(s *signInSite) {
		b := s.browser()
		defer b.leaveConnections()
		s.signIn(b, "ada")
		s.change(func(c *Settings) { c.Guard = NewGuard(nil, 1, 1) })
		time.Sleep(time.Hour + time.Minute)
		s.down.Store(true)
		b.ok(s.nodes[0], "/", "Accept", "text/html")
		if a := b.get(s.nodes[0], "/", "Accept", "text/html"); a.code != codeRate {
			t.Errorf("%d %s", a.status, a.code)
		}
	})
}

// TestHSTSWhileSigningIn checks that the sign-in responses, which are the first that a new user gets, have HSTS.
func TestHSTSWhileSigningIn(t *testing.T) {
	passwordBubble(t, func(s *signInSite, _ *fakeAccounts) {
		s.change(func(c *Settings) { c.HSTS, c.TrustedNetworks = time.Hour, prefixes("10.9.0.0/16") })
		b := s.browser()
		defer b.leaveConnections()
		for _, path := range []string{"/", s.formAt(b, s.nodes[0], "/"), "/usher/signed-out"} {
			if a := b.get(s.nodes[0], path, "Accept", "text/html", "X-Forwarded-Proto", "https"); len(a.header[fieldHSTS]) != 1 {
				t.Errorf("%.30s: %d %v", path, a.status, a.header)
			}
		}
	})
}
