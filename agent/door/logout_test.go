package door

import (
	"net/http"
	"net/netip"
	"net/url"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/auth/oidc"
	"github.com/ushercluster/usher/agent/auth/oidc/oidctest"
	"github.com/ushercluster/usher/agent/base/testtier"
)

// logOut sends a logout token to a door, as the provider would.
func (s *signInSite) logOut(token string) answer {
	s.t.Helper()
	b := s.browser()
	defer b.leaveConnections()
	a, err := b.do(s.nodes[0], http.MethodPost, "/usher/sign-in/logout", url.Values{"logout_token": {token}}.Encode())
	if err != nil {
		s.t.Fatal(err)
	}
	return a
}

// signInBy signs Ada in with a new browser and the given provider session.
func (s *signInSite) signInBy(session string) *browser {
	b := s.browser()
	s.provider.User = map[string]any{"sub": "a", "sid": session, "preferred_username": "ada", "groups": []string{"finance"}}
	s.open(b, "/", s.nodes...)
	b.ok(s.nodes[0], "/data")
	return b
}

// TestLogoutOfOneBrowser checks that a logout on the phone does not end the user's sign-in on the desktop.
func TestLogoutOfOneBrowser(t *testing.T) {
	signInBubble(t, 2, func(s *signInSite) {
		phone, desk := s.signInBy("phone"), s.signInBy("desk")
		defer phone.leaveConnections()
		defer desk.leaveConnections()
		if a := s.logOut(s.provider.LogoutToken(map[string]any{"sub": "a", "sid": "phone"})); a.status != http.StatusOK || a.header.Get("Cache-Control") != "no-store" {
			t.Fatalf("%d %v", a.status, a.header)
		}
		time.Sleep(2 * time.Second)
		if a := phone.get(s.nodes[1], "/data"); a.status != http.StatusUnauthorized || s.sessions() != 1 {
			t.Errorf("the phone gets %d, and there are %d sessions", a.status, s.sessions())
		}
		desk.ok(s.nodes[1], "/data")
	})
}

// TestLogoutsThatDoNotCount checks that only a fresh logout token from the provider for this site signs a user out.
func TestLogoutsThatDoNotCount(t *testing.T) {
	signInBubble(t, 1, func(s *signInSite) {
		b := s.signInBy("desk")
		defer b.leaveConnections()
		with := func(name string, value any) string {
			return s.provider.LogoutToken(map[string]any{"sub": "a", name: value})
		}
		tokens := map[string]string{
			"none": "", "garbage": "a.b.c", "for another client": with("aud", "other"), "of another issuer": with("iss", "https://other.example"),
			"an ID token": with("events", nil), "with a nonce": with("nonce", "n"), "of nobody": with("sub", nil),
			"expired": with("exp", time.Now().Add(-time.Minute).Unix()), "old": with("iat", time.Now().Add(-time.Hour).Unix()),
			"by another key": oidctest.New(s.provider.Issuer, "usher", "secret").LogoutToken(map[string]any{"sub": "a"}),
		}
		s.provider.Change = func(header, _ map[string]any) { header["alg"] = "none" }
		tokens["not signed"] = with("sid", nil)
		for name, token := range tokens {
			if a := s.logOut(token); a.status != http.StatusBadRequest {
				t.Errorf("%s: %d", name, a.status)
			}
		}
		b.ok(s.nodes[0], "/data")
		for range failuresAtOnce {
			s.logOut("a.b.c")
		}
		if a := s.logOut("a.b.c"); a.status != http.StatusTooManyRequests {
			t.Errorf("garbage without end: %d", a.status)
		}
	})
}

// TestLogoutIsNotLost checks that a logout works from a network that is not allowed and without a quorum, because providers send it
// only once.
func TestLogoutIsNotLost(t *testing.T) {
	signInBubble(t, 1, func(s *signInSite) {
		b := s.signInBy("desk")
		defer b.leaveConnections()
		s.deaf.Store(true)
		s.change(func(c *Settings) { c.AllowNetworks = []netip.Prefix{netip.MustParsePrefix("203.0.113.0/24")} })
		if a := s.logOut(s.provider.LogoutToken(map[string]any{"sid": "desk"})); a.status != http.StatusServiceUnavailable {
			t.Errorf("without a majority: %d", a.status)
		}
		s.change(func(c *Settings) { c.AllowNetworks = nil })
		s.deaf.Store(false)
		time.Sleep(signOutRetry + time.Second)
		if a := b.get(s.nodes[0], "/data"); a.status != http.StatusUnauthorized {
			t.Errorf("%d", a.status)
		}
	})
}

// TestLogoutEndsAllHosts checks that a logout signs the browser out of all hosts, even those whose cookie comes from an earlier
// provider session.
func TestLogoutEndsAllHosts(t *testing.T) {
	hostsBubble(t, func(s *signInSite) {
		v := s.traveller()
		defer v.leave()
		s.provider.User = map[string]any{"sub": "a", "sid": "morning", "preferred_username": "ada", "groups": []string{"finance"}}
		v.lands(wikiURL + "/")
		time.Sleep(time.Hour + time.Minute)
		s.provider.User = map[string]any{"sub": "a", "sid": "noon", "preferred_username": "ada", "groups": []string{"finance"}}
		v.lands(signInURL + "/")
		v.at(wikiURL).ok(s.nodes[0], "/data")
		s.logOut(s.provider.LogoutToken(map[string]any{"sub": "a", "sid": "noon"}))
		time.Sleep(4 * time.Second)
		if a := v.at(wikiURL).get(s.nodes[0], "/data"); a.status != http.StatusUnauthorized || s.sessions() != 0 {
			t.Errorf("the other host answers %d, and there are %d sessions", a.status, s.sessions())
		}
	})
}

// TestSignOutAtAStrictHost checks that a cookie that has expired on a strict host can still be used to sign out of the other hosts.
func TestSignOutAtAStrictHost(t *testing.T) {
	testtier.Slow(t, "it simulates an hour for each of three cases")
	for name, leave := range map[string]func(*signInSite, *traveller){
		"she signs out":               func(*signInSite, *traveller) {},
		"she signs in again, and out": func(_ *signInSite, v *traveller) { v.lands(signInURL + "/") },
		"somebody else signs in, and out": func(s *signInSite, v *traveller) {
			s.provider.User = map[string]any{"sub": "b", "preferred_username": "ben", "groups": []string{"finance"}}
			v.lands(signInURL + "/")
		},
	} {
		hostsBubble(t, func(s *signInSite) {
			s.change(func(c *Settings) {
				s.addWiki(c, s.settings(signInURL, oidc.Everybody))
				c.SignIn.Strict = true // the wiki has its own copy of the settings
			})
			v := s.traveller()
			defer v.leave()
			v.lands(wikiURL + "/")
			time.Sleep(time.Hour + strictGrace)
			v.at(wikiURL).ok(s.nodes[0], "/data")
			if a := v.at(signInURL).get(s.nodes[0], "/data"); a.status != http.StatusUnauthorized {
				t.Errorf("%s: the strict host answers %d", name, a.status)
			}
			leave(s, v)
			if _, err := v.at(signInURL).do(s.nodes[0], http.MethodPost, "/usher/sign-out", ""); err != nil {
				t.Fatal(err)
			}
			if a := v.at(wikiURL).get(s.nodes[0], "/data"); a.status != http.StatusUnauthorized {
				t.Errorf("%s: the other host answers %d", name, a.status)
			}
		})
	}
}
