package door

import (
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/auth/oidc"
)

// TestForwardedHostIsAHost checks that the forwarded host is validated. The sign-in is sent to that host, and some proxies forward
// any client input.
func TestForwardedHostIsAHost(t *testing.T) {
	hostsBubble(t, func(s *signInSite) {
		s.change(func(c *Settings) {
			c.TrustedNetworks = prefixes("10.9.0.0/16")
			s.addWiki(c, s.settings(signInURL, oidc.Everybody))
		})
		ada, b := s.traveller(), s.browser()
		defer ada.leave()
		defer b.leaveConnections()
		ada.lands(signInURL + "/")
		for _, c := range []struct{ host, to string }{
			{"a.wiki.example.test", "https://a.wiki.example.test/"},
			{"other.example, A.Wiki.example.test.:8443", "https://a.wiki.example.test/"},
			{"evil.example/.wiki.example.test", ""},
			{"evil.example?.wiki.example.test", ""},
			{"evil.example#.wiki.example.test", ""},
			{"evil.example:443/.wiki.example.test", ""},
			{"a@evil.example:1/.wiki.example.test", ""},
		} {
			to := b.get(s.nodes[0], "/", "Accept", "text/html", "X-Forwarded-Host", c.host).header.Get("Location")
			if strings.HasPrefix(to, signInURL+"/usher/sign-in?ask=") {
				_, to = ada.step(to)
			} else if strings.HasPrefix(to, s.provider.Issuer) {
				to = ""
			}
			if got, _, _ := strings.Cut(to, "usher/"); got != c.to {
				t.Errorf("%s: the answer goes to %q", c.host, to)
			}
		}
	})
}

// TestTabsOfANewBrowser checks that when a browser without cookies restores its tabs, one sign-in brings them all to their pages.
func TestTabsOfANewBrowser(t *testing.T) {
	hostsBubble(t, func(s *signInSite) {
		v := s.traveller()
		defer v.leave()
		pages := []string{wikiURL + "/doc/a", wikiURL + "/doc/b", "https://further.example.test/doc/c", signInURL + "/doc/d"}
		at := slices.Clone(pages)
		for range 2 { // first to the sign-in host, then to the provider
			before := map[string]map[string]string{}
			for i, address := range at {
				b := v.at(address)
				if before[b.host] == nil {
					before[b.host] = maps.Clone(b.cookies)
				}
				now := b.cookies
				b.cookies = maps.Clone(before[b.host])
				if strings.Contains(address, "/callback?") { // the last tab is one step ahead
					b.cookies = now
					continue
				}
				_, at[i] = v.step(address)
				maps.Copy(now, b.cookies)
				b.cookies = now
			}
		}
		for i, address := range at {
			if a, end := v.open(address); a.status != http.StatusOK || end != pages[i] {
				t.Errorf("%s leads to %s: %d %s", pages[i], end, a.status, a.code)
			}
		}
		ids := map[uint64]bool{}
		for _, nd := range s.nodes {
			for _, id := range nd.signInIDs() {
				ids[id] = true
			}
		}
		if len(ids) != 1 {
			t.Errorf("%d passes: to sign out would not end all", len(ids))
		}
	})
}

// TestRefusedAtOtherHosts checks that a user who is no longer allowed is signed out of the secondary host, even without a cookie
// for the sign-in host. The retry link leads to the requested page.
func TestRefusedAtOtherHosts(t *testing.T) {
	hostsBubble(t, func(s *signInSite) {
		s.change(func(c *Settings) { s.addWiki(c, s.settings(signInURL, "group:finance")) })
		s.provider.User = map[string]any{"sub": "a", "preferred_username": "ada", "groups": []string{"finance"}}
		v := s.traveller()
		defer v.leave()
		v.lands(wikiURL + "/")
		time.Sleep(time.Hour + time.Minute)
		v.at(signInURL).cookies = map[string]string{} // browsers delete the cookies of hosts that they are only redirected through
		s.provider.User = map[string]any{"sub": "a", "preferred_username": "ada", "groups": []string{"former"}}
		if a, at := v.open(wikiURL + "/"); a.code != "sign_in_not_allowed" {
			t.Errorf("%d %s at %s", a.status, a.code, at)
		}
		if a := v.at(wikiURL).get(s.nodes[0], "/data"); a.status != http.StatusUnauthorized {
			t.Errorf("she goes on at the host that asked: %d", a.status)
		}
		s.provider.User = nil // the user cancels at the provider
		if a, at := v.open(wikiURL + "/doc/sales?x=1&y"); a.code != "sign_in_refused" || !strings.Contains(a.body, `href="`+wikiURL+`/doc/sales?x=1&amp;y"`) {
			t.Errorf("%d %s at %s: %s", a.status, a.code, at, a.body)
		}
	})
}

// TestStrictHostWithoutTheProvider checks that users of a strict host get an explanation while the provider is down, and that other
// hosts keep working.
func TestStrictHostWithoutTheProvider(t *testing.T) {
	hostsBubble(t, func(s *signInSite) {
		s.change(func(c *Settings) {
			both := s.settings(signInURL, "everybody")
			both.Strict, both.Recheck = true, time.Minute
			s.addWiki(c, both)
			both.Strict = false // the wiki has its own copy of the settings
		})
		v := s.traveller()
		defer v.leave()
		v.lands(wikiURL + "/")
		s.down.Store(true)
		time.Sleep(12 * time.Minute)
		if a, at := v.open(wikiURL + "/"); a.code != "sign_in_provider" {
			t.Errorf("%d %s at %s", a.status, a.code, at)
		}
		v.lands(signInURL + "/")
	})
}
