package door

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/auth/oidc"
	"github.com/ushercluster/usher/agent/auth/oidc/oidctest"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/auth/saml/samltest"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/door/signin"
)

// TestErrorPageSaysWhatIsWrongWithProvider checks that the error page says what is wrong with the provider, and gives no advice
// about cookies.
func TestErrorPageSaysWhatIsWrongWithProvider(t *testing.T) {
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
		signInBubble(t, 1, func(s *signInCluster) {
			change(s.provider)
			b := s.browser()
			defer b.closeConnections()
			a, at := s.open(b, "/", s.nodes...)
			for range maxTries + 1 { // the user reloads the error page
				if a.code == "sign_in_provider" {
					a, at = s.open(b, at, s.nodes...)
				}
			}
			// A userinfo error may affect only one user.
			if why, _ := s.nodes[0].door.Refuses(); strings.Contains(why, want) != (want != "userinfo") {
				t.Errorf("%s: the status says %q, want the fault named unless it concerns only one user", want, why)
			}
			if _, status := s.nodes[0].door.readStatus(false); status != http.StatusOK {
				t.Errorf("%s: load balancers get %d, want 200", want, status)
			}
			if a.code != "sign_in_provider" || !strings.Contains(a.body, want) || strings.Contains(a.body, "cookies") ||
				strings.Contains(a.body, "other.example") {
				t.Errorf("%s: %d %s %s, want sign_in_provider with that fault and nothing about cookies or other hosts",
					want, a.status, a.code, a.body[strings.LastIndex(a.body, "<h1"):])
			}
		})
	}
}

// TestLogoutEndsSignInsWithUnknownProviderSession checks that a provider's logout of one session also ends the user's sign-ins
// whose provider session is unknown. Sign-ins from other provider sessions, and those of other users, continue.
func TestLogoutEndsSignInsWithUnknownProviderSession(t *testing.T) {
	signInBubble(t, 2, func(s *signInCluster) {
		unknown, desk, ben := s.signInBy(""), s.signInBy("desk"), s.browser()
		defer unknown.closeConnections()
		defer desk.closeConnections()
		defer ben.closeConnections()
		s.signIn(ben, "ben")
		if a := s.logOut(s.provider.LogoutToken(map[string]any{"sub": "a", "sid": "phone"})); a.status != http.StatusOK {
			t.Fatalf("logout = %d, want 200", a.status)
		}
		time.Sleep(2 * time.Second)
		if a := unknown.get(s.nodes[1], "/data"); a.status != http.StatusUnauthorized || s.sessions() != 2 {
			t.Errorf("after the logout: %d with %d sessions, want 401 and 2", a.status, s.sessions())
		}
		desk.ok(s.nodes[1], "/data")
		ben.ok(s.nodes[1], "/data")
	})
}

func TestSAMLRelayStateIsShort(t *testing.T) {
	samlBubble(t, 2, func(s *samlCluster) {
		b := s.browser()
		defer b.closeConnections()
		tabs := map[string]url.Values{}
		for _, path := range []string{"/doc/sales?year=2026", "/" + strings.Repeat("x", pass.MaxPath-1)} {
			tabs[path] = s.begin(b, s.nodes[0], path)
			if n := len(tabs[path].Get("RelayState")); n > 80 {
				t.Errorf("RelayState has %d bytes, want at most 80", n)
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
			t.Errorf("five tabs have %d bytes of cookies, want at most 3 KiB", size)
		}
		for path, form := range tabs {
			if to := s.follow(b, s.nodes[0], s.post(b, s.nodes[1], form)).header.Get("Location"); to != signInURL+path {
				t.Errorf("%.20s leads to %.60s, want the same path", path, to)
			}
		}
	})
}

func TestSignInExpiresWhenSAMLProviderSessionEnds(t *testing.T) {
	samlBubble(t, 2, func(s *samlCluster) {
		b, n := s.browser(), s.nodes[0]
		defer b.closeConnections()
		s.saml.Answer = func(a *samltest.Answer) { a.SessionEnd = a.Issued }
		if a := s.post(b, n, s.begin(b, n, "/")); a.code != "sign_in_provider" {
			t.Errorf("a session that has ended: %d %s, want sign_in_provider", a.status, a.code)
		}
		s.saml.Answer = func(a *samltest.Answer) { a.SessionEnd = a.Issued.Add(time.Minute) }
		s.follow(b, n, s.post(b, n, s.begin(b, n, "/")))
		time.Sleep(58 * time.Second)
		b.ok(s.nodes[1], "/data")
		time.Sleep(2 * time.Second)
		if a := b.get(s.nodes[1], "/data"); a.status != http.StatusUnauthorized {
			t.Errorf("after the session's end: %d, want 401", a.status)
		}
	})
}

func TestHostWithoutEnginesShowsConfirmationPageAfterSignIn(t *testing.T) {
	signInBubble(t, 1, func(s *signInCluster) {
		b := s.browser()
		defer b.closeConnections()
		if a, at := s.open(b, "/usher/sign-in", s.nodes...); a.status != http.StatusOK || at != "/" {
			t.Errorf("with an engine: %d at %s, want 200 at /", a.status, at)
		}
		s.change(func(c *Settings) {
			own := *c
			own.Application = ApplicationSettings{Name: "grafana", Hosts: []string{"grafana.example"}}
			c.AddApplications([]*Settings{&own}, func(string) string { return "grafana" })
		})
		for _, path := range []string{"/usher/sign-in", "/usher/sign-in?done"} {
			b.cookies = map[string]string{}
			if a, at := s.open(b, path, s.nodes...); a.status != http.StatusOK || !strings.Contains(a.body, "You are signed in as ada.") {
				t.Errorf("%s without an engine: %d %s at %s, want a page that confirms the sign-in", path, a.status, a.code, at)
			}
		}
	})
}

func TestPublicKeysAreServedUnderApplicationsPath(t *testing.T) {
	for _, strip := range []bool{false, true} {
		signInBubble(t, 1, func(s *signInCluster) {
			s.change(func(c *Settings) {
				var all []*Settings
				for _, name := range []string{"grafana", "sense"} {
					own := *c
					own.Application = ApplicationSettings{Name: name, Hosts: []string{"apps.example/" + name + "/"}, StripPrefix: strip}
					own.Assertion = Assert([]string{"X-Id"}, func([]byte, string) []byte { return nil },
						func() (string, []byte) { return "text/plain", []byte("keys of " + name) })
					all = append(all, &own)
				}
				c.AddApplications(all, ownerByName)
			})
			b := s.browser()
			defer b.closeConnections()
			b.host = "apps.example"
			for path, want := range map[string]string{
				"/grafana/usher/keys": "grafana", "/sense/usher/keys": "sense", "/usher/keys": "grafana",
			} {
				if a := b.get(s.nodes[0], path); a.status != http.StatusOK || a.body != "keys of "+want {
					t.Errorf("GET %s, strip %v = %d %q, want the keys of %s", path, strip, a.status, a.body, want)
				}
			}
			for _, path := range []string{"/grafana/api/usher/keys", "/grafana/usher/keys/x", "/grafana/keys"} {
				if a := b.get(s.nodes[0], path); a.status != http.StatusUnauthorized {
					t.Errorf("%s, strip %v: %d, want 401", path, strip, a.status)
				}
			}
			b.host = "other.example"
			if a := b.get(s.nodes[0], "/usher/keys"); a.status != http.StatusNotFound {
				t.Errorf("another host: %d, want 404", a.status)
			}
		})
	}
}

// TestStatusFailsForBadSettingsButNotMissingProvider checks that only a door that serves nobody asks load balancers to avoid it.
func TestStatusFailsForBadSettingsButNotMissingProvider(t *testing.T) {
	signInBubble(t, 1, func(s *signInCluster) {
		check := func(want string, wantStatus int) {
			t.Helper()
			d := s.nodes[0].door
			why, _ := d.Refuses()
			if a := s.browser().get(s.nodes[0], "/usher/status", "Connection", "close"); !strings.Contains(why, want) ||
				a.status != wantStatus {
				t.Errorf("got %q and %d, want %q and %d", why, a.status, want, wantStatus)
			}
		}
		s.change(func(c *Settings) { in := *c.SignIn; in.Provider = nil; c.SignIn = &in })
		check("no provider", http.StatusOK)
		s.change(func(c *Settings) { c.Application = ClosedSettings().Application })
		check("cannot use the cluster's settings", http.StatusServiceUnavailable)
	})
}

// TestCachedTokenExpiresAfterKeyIsWithdrawn checks that an open connection stops accepting a token a minute after its key has left
// the key set.
func TestCachedTokenExpiresAfterKeyIsWithdrawn(t *testing.T) {
	for _, source := range []string{"jwt", "sign-in"} {
		signInBubble(t, 1, func(s *signInCluster) {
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
			defer b.closeConnections()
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

// logOut sends a logout token to a door, as the provider would.
func (s *signInCluster) logOut(token string) answer {
	s.t.Helper()
	b := s.browser()
	defer b.closeConnections()
	a, err := b.do(s.nodes[0], http.MethodPost, "/usher/sign-in/logout", url.Values{"logout_token": {token}}.Encode())
	testkit.OK(s.t, err)
	return a
}

// signInBy signs Ada in with a new browser and the given provider session.
func (s *signInCluster) signInBy(session string) *browser {
	b := s.browser()
	s.provider.User = map[string]any{"sub": "a", "sid": session, "preferred_username": "ada", "groups": []string{"finance"}}
	s.open(b, "/", s.nodes...)
	b.ok(s.nodes[0], "/data")
	return b
}

func TestProviderLogoutSignsOutOnlyTheBrowserOfThatSession(t *testing.T) {
	signInBubble(t, 2, func(s *signInCluster) {
		phone, desk := s.signInBy("phone"), s.signInBy("desk")
		defer phone.closeConnections()
		defer desk.closeConnections()
		if a := s.logOut(s.provider.LogoutToken(map[string]any{"sub": "a", "sid": "phone"})); a.status != http.StatusOK ||
			a.header.Get("Cache-Control") != "no-store" {
			t.Fatalf("logout = %d %v, want 200 with no-store", a.status, a.header)
		}
		time.Sleep(2 * time.Second)
		if a := phone.get(s.nodes[1], "/data"); a.status != http.StatusUnauthorized || s.sessions() != 1 {
			t.Errorf("the phone gets %d, and there are %d sessions, want 401 and 1", a.status, s.sessions())
		}
		desk.ok(s.nodes[1], "/data")
	})
}

// TestInvalidLogoutTokensAreRejected checks that only a fresh logout token from the provider for this site signs a user out.
func TestInvalidLogoutTokensAreRejected(t *testing.T) {
	signInBubble(t, 1, func(s *signInCluster) {
		b := s.signInBy("desk")
		defer b.closeConnections()
		with := func(name string, value any) string {
			return s.provider.LogoutToken(map[string]any{"sub": "a", name: value})
		}
		tokens := map[string]string{
			"none": "", "garbage": "a.b.c", "for another client": with("aud", "other"),
			"of another issuer": with("iss", "https://other.example"),
			"an ID token":       with("events", nil), "with a nonce": with("nonce", "n"), "of nobody": with("sub", nil),
			"expired": with("exp", time.Now().Add(-time.Minute).Unix()), "old": with("iat", time.Now().Add(-time.Hour).Unix()),
			"by another key": oidctest.New(s.provider.Issuer, "usher", "secret").LogoutToken(map[string]any{"sub": "a"}),
		}
		s.provider.Change = func(header, _ map[string]any) { header["alg"] = "none" }
		tokens["not signed"] = with("sid", nil)
		for name, token := range tokens {
			if a := s.logOut(token); a.status != http.StatusBadRequest {
				t.Errorf("logout token %q = %d, want 400", name, a.status)
			}
		}
		b.ok(s.nodes[0], "/data")
		for range failuresAtOnce {
			s.logOut("a.b.c")
		}
		if a := s.logOut("a.b.c"); a.status != http.StatusTooManyRequests {
			t.Errorf("after many invalid tokens: %d, want 429", a.status)
		}
	})
}

// TestLogoutIsRetriedUntilClusterRecordsIt checks that a logout works from a network that is not allowed and without a quorum,
// because providers send it only once.
func TestLogoutIsRetriedUntilClusterRecordsIt(t *testing.T) {
	signInBubble(t, 1, func(s *signInCluster) {
		b := s.signInBy("desk")
		defer b.closeConnections()
		s.deaf.Store(true)
		s.change(func(c *Settings) { c.AllowNetworks = []netip.Prefix{netip.MustParsePrefix("203.0.113.0/24")} })
		if a := s.logOut(s.provider.LogoutToken(map[string]any{"sid": "desk"})); a.status != http.StatusServiceUnavailable {
			t.Errorf("logout without a quorum = %d, want 503", a.status)
		}
		s.change(func(c *Settings) { c.AllowNetworks = nil })
		s.deaf.Store(false)
		time.Sleep(signOutRetry + time.Second)
		if a := b.get(s.nodes[0], "/data"); a.status != http.StatusUnauthorized {
			t.Errorf("GET after the retried logout = %d, want 401", a.status)
		}
	})
}

// TestProviderLogoutSignsBrowserOutOfAllHosts checks that a logout signs the browser out of all hosts, even those whose cookie
// comes from an earlier provider session.
func TestProviderLogoutSignsBrowserOutOfAllHosts(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	hostsBubble(t, func(s *signInCluster) {
		v := s.multiHostBrowser()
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
			t.Errorf("the other host responds with %d and there are %d sessions, want 401 and 0", a.status, s.sessions())
		}
	})
}

// TestExpiredStrictCookieCanStillSignOut checks that a cookie that has expired on a strict host can still be used to sign out of
// the other hosts.
func TestExpiredStrictCookieCanStillSignOut(t *testing.T) {
	testtier.Slow(t, "it simulates an hour for each of three cases")
	for name, leave := range map[string]func(*signInCluster, *multiHostBrowser){
		"she signs out":               func(*signInCluster, *multiHostBrowser) {},
		"she signs in again, and out": func(_ *signInCluster, v *multiHostBrowser) { v.lands(signInURL + "/") },
		"somebody else signs in, and out": func(s *signInCluster, v *multiHostBrowser) {
			s.provider.User = map[string]any{"sub": "b", "preferred_username": "ben", "groups": []string{"finance"}}
			v.lands(signInURL + "/")
		},
	} {
		hostsBubble(t, func(s *signInCluster) {
			s.change(func(c *Settings) {
				s.addWiki(c, s.settings(signInURL, oidc.Everybody))
				c.SignIn.Strict = true // this does not affect the wiki, which has its own copy of the settings
			})
			v := s.multiHostBrowser()
			defer v.leave()
			v.lands(wikiURL + "/")
			time.Sleep(time.Hour + strictGrace)
			v.at(wikiURL).ok(s.nodes[0], "/data")
			if a := v.at(signInURL).get(s.nodes[0], "/data"); a.status != http.StatusUnauthorized {
				t.Errorf("%s: the strict host responds with %d, want 401", name, a.status)
			}
			leave(s, v)
			_, err := v.at(signInURL).do(s.nodes[0], http.MethodPost, "/usher/sign-out", "")
			testkit.OK(t, err)
			if a := v.at(wikiURL).get(s.nodes[0], "/data"); a.status != http.StatusUnauthorized {
				t.Errorf("%s: the other host responds with %d, want 401", name, a.status)
			}
		})
	}
}

// members records the calls to Config.Member.
type members struct {
	mu   sync.Mutex
	rows []string
}

func (l *members) at(_ *node, c *Config) {
	c.Member = func(_ context.Context, m signin.Membership) error {
		row := []string{m.User}
		for _, g := range []string{"finance", "sales", "cn=board,dc=corp"} {
			if m.In(g) {
				row = append(row, g)
			}
		}
		if m.Opens {
			row = append(row, "opens")
		}
		l.mu.Lock()
		defer l.mu.Unlock()
		l.rows = append(l.rows, strings.Join(row, " "))
		return fmt.Errorf("nobody can take note") // this error must not block any user
	}
}

func (l *members) are(t *testing.T, want ...string) {
	t.Helper()
	l.mu.Lock()
	defer l.mu.Unlock()
	if diff := cmp.Diff(want, l.rows); diff != "" {
		t.Errorf("reported groups (-want +got):\n%s", diff)
	}
	l.rows = nil
}

// TestProviderGroupsAreReportedAtSignIn checks that a user's groups are reported at each sign-in and when a session opens, and that
// a user who is no longer allowed is reported without groups.
func TestProviderGroupsAreReportedAtSignIn(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	var told members
	signInBubbleWith(t, 1, told.at, func(s *signInCluster) {
		allow := "group:finance"
		s.change(func(c *Settings) { c.SignIn = s.settings(signInURL, allow, "group:sales") })
		groups := func(names ...string) {
			s.provider.Lock()
			s.provider.User["groups"] = names
			s.provider.Unlock()
		}
		b := s.browser()
		defer b.closeConnections()
		s.signIn(b, "ada")
		told.are(t, "ada finance", "ada finance opens")
		b.ok(s.nodes[0], "/doc/a")
		told.are(t)
		groups("sales")
		time.Sleep(time.Hour)
		s.open(b, "/doc/a", s.nodes[0])
		told.are(t, "ada sales", "ada sales opens")
		groups("other")
		time.Sleep(time.Hour)
		if a, _ := s.open(b, "/doc/a", s.nodes[0]); a.code != "sign_in_not_allowed" {
			t.Errorf("a user without an allowed group gets %d %s, want sign_in_not_allowed", a.status, a.code)
		}
		told.are(t, "ada")
	})
}

// TestDirectoryGroupsAreReportedAtRecheck is TestProviderGroupsAreReportedAtSignIn for password sign-ins and their rechecks.
func TestDirectoryGroupsAreReportedAtRecheck(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	var told members
	signInBubbleWith(t, 1, told.at, func(s *signInCluster) {
		people := &fakeAccounts{people: map[string]*person{"ada": {password: "p", groups: []string{"finance", "CN=Board, DC=corp"}}}}
		s.change(func(c *Settings) {
			c.SignIn.Provider, c.SignIn.Accounts = nil, people
			c.Gate = c.SignIn
		})
		b := s.browser()
		defer b.closeConnections()
		if a := b.send(s.nodes[0], s.formAt(b, s.nodes[0], "/"), "ada", "p"); a.status != http.StatusOK {
			t.Fatalf("the right password = %d %s, want 200", a.status, a.body)
		}
		told.are(t, "ada finance cn=board,dc=corp")
		b.ok(s.nodes[0], "/data")
		told.are(t, "ada finance cn=board,dc=corp opens")
		people.change("ada", func(p *person) { p.groups = []string{"sales"} })
		time.Sleep(time.Hour)
		s.open(b, "/doc/a", s.nodes[0])
		told.are(t, "ada sales", "ada sales opens")
		people.change("ada", func(p *person) { p.closed = true })
		time.Sleep(time.Hour)
		if a := b.get(s.nodes[0], "/doc/a", "Accept", "text/html"); a.status != http.StatusForbidden {
			t.Errorf("a disabled account gets %d, want 403", a.status)
		}
		told.are(t, "ada")
	})
}

// TestSignInResponseHeadersStayWithin4KiBDespiteManyGroups exists because nginx responds with 502 if a response's header section
// exceeds 4 KiB. A user's groups must not cause that, and the cookie must keep a group that a grant names.
func TestSignInResponseHeadersStayWithin4KiBDespiteManyGroups(t *testing.T) {
	signInBubble(t, 1, func(s *signInCluster) {
		var groups []string
		for i := range 1000 {
			groups = append(groups, fmt.Sprint("g", i))
		}
		s.provider.User = map[string]any{"sub": "id of ada", "preferred_username": "ada", "name": "Ada Lovelace", "groups": groups}
		s.changeSignIn(func(c *signin.Settings) { c.Groups = map[string]bool{"g999": true} })
		s.change(func(c *Settings) { c.Grants = grants("sales Sales group:g999") })
		b := s.browser()
		defer b.closeConnections()
		a := b.get(s.nodes[0], s.callbackOf(b, "/doc/Sales?"+strings.Repeat("x", 900)), "Accept", "text/html")
		var header strings.Builder
		if err := a.header.Write(&header); err != nil || a.status != http.StatusSeeOther || header.Len() > 4000 {
			t.Errorf("status %d with a header section of %d bytes: %v, want 303 and at most 4000 bytes", a.status, header.Len(), err)
		}
		b.ok(s.nodes[0], "/doc/Sales")
	})
}
