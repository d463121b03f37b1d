package door

import (
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

// byToken makes the cookie id identify users, and returns a browser with a token for ada that expires after life.
func (s *testCluster) byToken(life time.Duration) *browser {
	ends := time.Now().Add(life)
	s.change(func(c *Settings) {
		c.User = UserCookie("id")
		c.User.Identify = func(name string) (string, time.Time, error) { return name, ends, nil }
	})
	b := s.browser()
	b.cookies["id"] = "ada"
	return b
}

func TestStreamsEndWhenTheirTokenExpires(t *testing.T) {
	for _, slow := range []bool{false, true} {
		bubble(t, 1, func(s *testCluster) {
			b, nd := s.byToken(3*verifiedFor), s.nodes[0]
			defer b.closeConnections()
			b.ok(nd, "/doc/Sales")
			s.slowPathOnly.Store(slow)
			over, leave := s.keepOpen(b, nd, nd, 0)
			defer leave()
			for _, step := range []struct {
				wait  time.Duration
				ended bool
			}{{3*verifiedFor - time.Second, false}, {3 * time.Second, true}} {
				if time.Sleep(step.wait); over() != [2]bool{step.ended, step.ended} {
					t.Errorf("slow path %v: WebSocket and event stream have ended: %v, want %v for both", slow, over(), step.ended)
				}
			}
		})
	}
}

func TestSignOutEndsStreamsAndSessionsOfUsersWithoutSignInCookie(t *testing.T) {
	for source, visitor := range map[string]func(*testCluster) *browser{
		"token":        func(s *testCluster) *browser { return s.byToken(time.Hour) },
		"forward-auth": func(s *testCluster) *browser { s.byService(); return s.knownAs("ada") },
	} {
		signInBubble(t, 1, func(s *signInCluster) {
			s.change(func(c *Settings) { c.SignIn, c.Gate = nil, nil })
			b, nd := visitor(s.testCluster), s.nodes[0]
			defer b.closeConnections()
			b.ok(nd, "/doc/Sales")
			over, leave := s.keepOpen(b, nd, nd, 0)
			defer leave()
			time.Sleep(2 * time.Second)
			for _, user := range []string{"bob", "ada"} {
				s.signOut(func(o *pass.SignOuts) { o.Users[user] = 7 })
				time.Sleep(2 * time.Second)
				if want := user == "ada"; over() != [2]bool{want, want} || (s.sessions() == 0) != want {
					t.Errorf("%s: after %s was signed out, ada's streams have ended: %v, and she has %d sessions; want all ended: %v",
						source, user, over(), s.sessions(), want)
				}
			}
			again, leaveAgain := s.keepOpen(b, nd, nd, 0)
			defer leaveAgain()
			s.signOut(func(o *pass.SignOuts) { o.Users["eve"] = 8 })
			if time.Sleep(2 * time.Second); again() != [2]bool{} {
				t.Errorf("%s: streams that began after the sign-out have ended: %v, want neither", source, again())
			}
		})
	}
}

func TestFirstGrantKeepsTheStreamsThatItAllows(t *testing.T) {
	token := func(s *signInCluster) *browser {
		s.change(func(c *Settings) { c.SignIn, c.Gate = nil, nil })
		return s.byToken(time.Hour)
	}
	service := func(s *signInCluster) *browser {
		s.change(func(c *Settings) { c.SignIn, c.Gate = nil, nil })
		s.byService()
		return s.knownAs("ada.finance")
	}
	signedIn := func(s *signInCluster) *browser { b := s.browser(); s.signIn(b, "ada"); return b }
	for _, c := range []struct {
		name, grant string
		visitor     func(*signInCluster) *browser
		newPatterns bool
		stays       bool
	}{
		{"token", "a Sales user:ada", token, false, true},
		{"token", "a Sales user:bob", token, false, false},
		{"token", "a Other user:ada", token, false, false},
		{"token and other patterns", "a Sales user:ada", token, true, false},
		{"forward-auth", "a Sales group:finance", service, false, true},
		{"signed in", "a Sales group:finance", signedIn, false, true},
		{"signed in", "a Sales group:board", signedIn, false, false},
	} {
		signInBubble(t, 1, func(s *signInCluster) {
			b, nd := c.visitor(s), s.nodes[0]
			defer b.closeConnections()
			b.ok(nd, "/doc/Sales")
			over, leave := s.keepOpen(b, nd, nd, 0)
			defer leave()
			s.change(func(set *Settings) {
				if set.Grants = grants(c.grant); c.newPatterns {
					set.Session.Documents = []Pattern{{kind: inQuery, name: "document"}}
				}
			})
			if time.Sleep(2 * time.Second); over() != [2]bool{!c.stays, !c.stays} {
				t.Errorf("%s, grant %q: WebSocket and event stream have ended: %v, want %v for both", c.name, c.grant, over(), !c.stays)
			}
		})
	}
}

func TestMissingTokenGets401AndMissingGrant403(t *testing.T) {
	bubble(t, 1, func(s *testCluster) {
		b := s.byToken(time.Hour)
		defer b.closeConnections()
		s.change(func(c *Settings) { c.Grants = grants("a Sales user:bob") })
		if a := b.get(s.nodes[0], "/doc/Sales"); a.status != http.StatusForbidden {
			t.Errorf("GET with another user's token = %d, want 403", a.status)
		}
		delete(b.cookies, "id")
		if a := b.get(s.nodes[0], "/doc/Sales"); a.status != http.StatusUnauthorized || a.header.Get("WWW-Authenticate") != "Bearer" {
			t.Errorf("GET without a token = %d %v, want 401 with WWW-Authenticate: Bearer", a.status, a.header)
		}
	})
}

func TestPreflightsPassOnlyIfEnabledAndRevealNoContent(t *testing.T) {
	for source, protect := range map[string]func(*testCluster){
		"sign-in": func(*testCluster) {},
		"token and grant": func(s *testCluster) {
			s.change(func(c *Settings) { c.SignIn, c.User, c.Grants = nil, UserCookie("id"), grants("a * user:ada") })
		},
		"forward-auth": func(s *testCluster) { s.change(func(c *Settings) { c.SignIn = nil }); s.byService() },
	} {
		signInBubble(t, 2, func(s *signInCluster) {
			protect(s.testCluster)
			for _, nd := range s.nodes {
				nd.engine.on(func(w http.ResponseWriter, r *http.Request) {
					w.Header().Set("Access-Control-Allow-Origin", r.Header.Get("Origin"))
					w.Header().Set("Set-Cookie", "secret=1")
					_, _ = w.Write([]byte("secret"))
				})
			}
			const origin = "https://page.example.test"
			preflight := []string{"Origin", origin, "Access-Control-Request-Method", "POST"}
			expect := func(want bool, method, body string, fields ...string) {
				t.Helper()
				for _, nd := range s.nodes {
					b := s.browser()
					a, err := b.do(nd, method, "/doc/Sales", body, fields...)
					b.closeConnections()
					passed := a.status == http.StatusOK && a.header.Get("Access-Control-Allow-Origin") == origin
					if err != nil || passed != want || passed && (a.body != "" || a.header["Set-Cookie"] != nil) {
						t.Errorf("%s: %s with %q = %+v, %v; want only CORS headers from the engine: %v", source, method, fields, a, err, want)
					}
				}
			}
			expect(false, http.MethodOptions, "", preflight...)
			s.change(func(c *Settings) { c.PassPreflights = true })
			expect(true, http.MethodOptions, "", preflight...)
			expect(false, http.MethodOptions, "", preflight[:2]...)
			expect(false, http.MethodOptions, "data", preflight...)
			expect(false, http.MethodOptions, "", append(preflight, "X-HTTP-Method-Override", "DELETE")...)
			expect(false, http.MethodGet, "", preflight...)
		})
	}
}

func TestOnlyAProxysTokenKeepsAStreamBeyondItsExpiry(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	const tokenLife, streamLife = time.Minute, time.Hour
	for _, tt := range []struct {
		name, header, trusted string
		lasts                 time.Duration
	}{
		{"a proxy's header", "X-Assertion", "10.9.0.0/16", streamLife},
		{"the same header from another network", "X-Assertion", "10.8.0.0/16", tokenLife},
		{"Authorization", "Authorization", "10.9.0.0/16", tokenLife},
		{"a cookie", "Cookie", "10.9.0.0/16", tokenLife},
	} {
		bubble(t, 2, func(s *testCluster) {
			value := "ada"
			s.change(func(c *Settings) {
				c.User, c.TrustedNetworks = UserHeader(tt.header, false), prefixes(tt.trusted)
				if tt.header == "Cookie" {
					c.User, value = UserCookie("id"), "id=ada"
				}
				c.User.StreamLife = streamLife
				c.User.Identify = func(name string) (string, time.Time, error) { return name, time.Now().Add(tokenLife), nil }
				c.Session.IdleTimeout = 2 * streamLife
			})
			for _, nd := range s.nodes {
				nd.engine.on(echoAt("/ws"))
			}
			b := s.browser()
			defer b.closeConnections()
			w, _, err := b.dial(s.nodes[0], "/ws", tt.header, value)
			testkit.OK(t, err)
			defer w.CloseNow()

			time.Sleep(tt.lasts - 2*noteAgain*time.Second)
			w.say(t, "still here")
			time.Sleep(3 * noteAgain * time.Second)
			if synctest.Wait(); len(w.code) == 0 {
				t.Errorf("%s: the WebSocket is still open after %s", tt.name, tt.lasts)
			}
		})
	}
}
