package door

import (
	"errors"
	"net/http"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/agent/auth/oidc/oidctest"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/auth/saml/samltest"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/signin"
)

// TestProviderFaultIsNamed checks that users read what is wrong with the provider, and no advice about cookies.
func TestProviderFaultIsNamed(t *testing.T) {
	claim := func(name string, value any) func(*oidctest.Provider) {
		return func(p *oidctest.Provider) { p.Change = func(_, claims map[string]any) { claims[name] = value } }
	}
	for want, change := range map[string]func(*oidctest.Provider){
		"another issuer":      claim("iss", "https://other.example"),
		"another application": claim("aud", "wiki"),
		"expired":             claim("exp", 1),
		"secret":              func(p *oidctest.Provider) { p.Secret = "new" },
		"userinfo": func(p *oidctest.Provider) {
			p.User = map[string]any{"sub": "a"}
			p.Serve = func(w http.ResponseWriter, r *http.Request) bool {
				if r.URL.Path == "/userinfo" {
					w.WriteHeader(http.StatusUnauthorized)
				}
				return r.URL.Path == "/userinfo"
			}
		},
	} {
		signInBubble(t, 1, func(s *signInSite) {
			change(s.provider)
			b := s.browser()
			defer b.leaveConnections()
			a, at := s.open(b, "/", s.nodes...)
			for range maxTries + 1 { // the user reloads the error page
				if a.code == "sign_in_provider" {
					a, at = s.open(b, at, s.nodes...)
				}
			}
			// a userinfo error may affect only one user
			if why := s.nodes[0].door.Refuses(); strings.Contains(why, want) != (want != "userinfo") {
				t.Errorf("%s: the status says %q", want, why)
			}
			if _, status := s.nodes[0].door.readStatus(); status != http.StatusOK {
				t.Errorf("%s: load balancers get %d", want, status)
			}
			if a.code != "sign_in_provider" || !strings.Contains(a.body, want) || strings.Contains(a.body, "cookies") || strings.Contains(a.body, "other.example") {
				t.Errorf("%s: %d %s %s", want, a.status, a.code, a.body[strings.LastIndex(a.body, "<h1"):])
			}
		})
	}
}

// TestLogoutWithoutSessionInIDToken checks that a logout ends the user's sign-ins whose session is unknown, and no others.
func TestLogoutWithoutSessionInIDToken(t *testing.T) {
	signInBubble(t, 2, func(s *signInSite) {
		unknown, desk, ben := s.signInBy(""), s.signInBy("desk"), s.browser()
		defer unknown.leaveConnections()
		defer desk.leaveConnections()
		defer ben.leaveConnections()
		s.signIn(ben, "ben")
		if a := s.logOut(s.provider.LogoutToken(map[string]any{"sub": "a", "sid": "phone"})); a.status != http.StatusOK {
			t.Fatal(a.status)
		}
		time.Sleep(2 * time.Second)
		if a := unknown.get(s.nodes[1], "/data"); a.status != http.StatusUnauthorized || s.sessions() != 2 {
			t.Errorf("got %d, and there are %d sessions", a.status, s.sessions())
		}
		desk.ok(s.nodes[1], "/data")
		ben.ok(s.nodes[1], "/data")
	})
}

// samlBubbleAt is samlBubble with two doors in a cluster at the given feature level.
func samlBubbleAt(t *testing.T, level uint32, f func(*samlSite)) {
	t.Helper()
	signInBubbleWith(t, 2, func(_ *node, c *Config) {
		directory := c.Directory
		c.Directory = func() *peers.Directory {
			dir := *directory()
			dir.FeatureLevel = level
			return &dir
		}
	}, func(inner *signInSite) {
		s := &samlSite{inner, &samltest.Provider{Address: samlKeys.Address, Key: samlKeys.Key, Certificate: samlKeys.Certificate}}
		s.change(func(c *Settings) { c.SignIn = s.samlSettings(account.Everybody) })
		f(s)
	})
}

func TestRelayStateIsShort(t *testing.T) {
	for level, short := range map[uint32]bool{9: false, 10: true} {
		samlBubbleAt(t, level, func(s *samlSite) {
			b := s.browser()
			defer b.leaveConnections()
			tabs := map[string]url.Values{}
			for _, path := range []string{"/doc/sales?year=2026", "/" + strings.Repeat("x", pass.MaxPath-1)} {
				tabs[path] = s.begin(b, s.nodes[0], path)
				if n := len(tabs[path].Get("RelayState")); n <= 80 != short {
					t.Errorf("level %d: RelayState has %d bytes", level, n)
				}
			}
			for _, letter := range "abc" {
				path := "/" + strings.Repeat(string(letter), pass.MaxPath-1)
				tabs[path] = s.begin(b, s.nodes[0], path)
			}
			size := 0
			for _, value := range b.cookies {
				size += len(value)
			}
			if size > 3<<10 {
				t.Errorf("level %d: five tabs have %d bytes of cookies", level, size)
			}
			for path, form := range tabs {
				if to := s.follow(b, s.nodes[0], s.post(b, s.nodes[1], form)).header.Get("Location"); to != signInURL+path {
					t.Errorf("level %d: %.20s leads to %.60s", level, path, to)
				}
			}
		})
	}
}

func TestSessionNotOnOrAfter(t *testing.T) {
	for level, after := range map[uint32]int{9: http.StatusOK, 10: http.StatusUnauthorized} {
		samlBubbleAt(t, level, func(s *samlSite) {
			b, n := s.browser(), s.nodes[0]
			defer b.leaveConnections()
			s.saml.Answer = func(a *samltest.Answer) { a.SessionEnd = a.Issued }
			if a := s.post(b, n, s.begin(b, n, "/")); a.code != "sign_in_provider" {
				t.Errorf("level %d, a session that has ended: %d %s", level, a.status, a.code)
			}
			s.saml.Answer = func(a *samltest.Answer) { a.SessionEnd = a.Issued.Add(time.Minute) }
			s.follow(b, n, s.post(b, n, s.begin(b, n, "/")))
			time.Sleep(58 * time.Second)
			b.ok(s.nodes[1], "/data")
			time.Sleep(2 * time.Second)
			if a := b.get(s.nodes[1], "/data"); a.status != after {
				t.Errorf("level %d, after the session's end: %d", level, a.status)
			}
		})
	}
}

func TestSignInAtAHostWithoutEngines(t *testing.T) {
	signInBubble(t, 1, func(s *signInSite) {
		b := s.browser()
		defer b.leaveConnections()
		if a, at := s.open(b, "/usher/sign-in", s.nodes...); a.status != http.StatusOK || at != "/" {
			t.Errorf("with an engine: %d at %s", a.status, at)
		}
		s.change(func(c *Settings) {
			own := *c
			own.Application = ApplicationSettings{Name: "grafana", Hosts: []string{"grafana.example"}}
			c.AddApplications([]*Settings{&own}, func(string) string { return "grafana" })
		})
		for _, path := range []string{"/usher/sign-in", "/usher/sign-in?done"} {
			b.cookies = map[string]string{}
			if a, at := s.open(b, path, s.nodes...); a.status != http.StatusOK || !strings.Contains(a.body, "You are signed in as ada.") {
				t.Errorf("%s without an engine: %d %s at %s", path, a.status, a.code, at)
			}
		}
	})
}

func TestPublicKeysAtAPrefix(t *testing.T) {
	for _, strip := range []bool{false, true} {
		signInBubble(t, 1, func(s *signInSite) {
			s.change(func(c *Settings) {
				var all []*Settings
				for _, name := range []string{"grafana", "sense"} {
					own := *c
					own.Application = ApplicationSettings{Name: name, Hosts: []string{"apps.example/" + name + "/"}, StripPrefix: strip}
					own.Assertion = Assert([]string{"X-Id"}, func([]byte, string) []byte { return nil }, func() (string, []byte) { return "text/plain", []byte("keys of " + name) })
					all = append(all, &own)
				}
				c.AddApplications(all, ownerByName)
			})
			b := s.browser()
			defer b.leaveConnections()
			b.host = "apps.example"
			for path, want := range map[string]string{"/grafana/usher/keys": "grafana", "/sense/usher/keys": "sense", "/usher/keys": "grafana"} {
				if a := b.get(s.nodes[0], path); a.status != http.StatusOK || a.body != "keys of "+want {
					t.Errorf("%s, strip %v: %d %q", path, strip, a.status, a.body)
				}
			}
			for _, path := range []string{"/grafana/api/usher/keys", "/grafana/usher/keys/x", "/grafana/keys"} {
				if a := b.get(s.nodes[0], path); a.status != http.StatusUnauthorized {
					t.Errorf("%s, strip %v: %d", path, strip, a.status)
				}
			}
			b.host = "other.example"
			if a := b.get(s.nodes[0], "/usher/keys"); a.status != http.StatusNotFound {
				t.Errorf("another host: %d", a.status)
			}
		})
	}
}

// TestRefusesWithoutProviderOrSettings checks that only a door that serves nobody asks load balancers to avoid it.
func TestRefusesWithoutProviderOrSettings(t *testing.T) {
	signInBubble(t, 1, func(s *signInSite) {
		check := func(want string, wantStatus int) {
			t.Helper()
			d := s.nodes[0].door
			if a := s.browser().get(s.nodes[0], "/usher/status", "Connection", "close"); !strings.Contains(d.Refuses(), want) || a.status != wantStatus {
				t.Errorf("got %q and %d, want %q and %d", d.Refuses(), a.status, want, wantStatus)
			}
		}
		s.change(func(c *Settings) { in := *c.SignIn; in.Provider = nil; c.SignIn = &in })
		check("no provider", http.StatusOK)
		s.change(func(c *Settings) { c.Application = ClosedSettings().Application })
		check("cannot use the cluster's settings", http.StatusServiceUnavailable)
	})
}

// TestWithdrawnKey checks that an open connection stops accepting a token a minute after its key has left the key set.
func TestWithdrawnKey(t *testing.T) {
	for _, source := range []string{"jwt", "sign-in"} {
		signInBubble(t, 1, func(s *signInSite) {
			var withdrawn atomic.Bool
			verify := func(string) (string, time.Time, error) {
				if withdrawn.Load() {
					return "", time.Time{}, errors.New("no key")
				}
				return "ada", time.Now().Add(time.Hour), nil
			}
			s.change(func(c *Settings) {
				if source == "jwt" {
					c.SignIn, c.User = nil, UserHeader("Authorization", false)
					c.User.Identify = verify
					return
				}
				c.SignIn.Programs = func(token string) (*signin.Program, error) {
					name, until, err := verify(token)
					return &signin.Program{User: name, Until: until}, err
				}
			})
			b := s.browser()
			defer b.leaveConnections()
			for _, want := range []int{http.StatusOK, http.StatusOK, http.StatusUnauthorized} {
				if a := b.get(s.nodes[0], "/data", "Authorization", "Bearer a.b.c"); a.status != want {
					t.Errorf("%s: got %d, want %d", source, a.status, want)
				}
				withdrawn.Store(true)
				time.Sleep(31 * time.Second)
			}
		})
	}
}
