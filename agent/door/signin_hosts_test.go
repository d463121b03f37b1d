package door

import (
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/auth/oidc"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/door/signin"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	wikiURL     = "https://wiki.example.test"
	askedCookie = hostPrefix + cookie.Asked
)

// hostsBubble is signInBubble with a second application, which owns the second door's engine. Its hosts and further.example.test
// are secondary hosts.
func hostsBubble(t *testing.T, f func(*signInCluster)) {
	t.Helper()
	signInBubbleWith(t, 2, func(nd *node, c *Config) {
		if nd.name == "n1" {
			nd.engine.id, c.Local = peer.MakeEngineID(nd.id, "wiki"), []session.Engine{namedEngine{nd.engine, "wiki"}}
		}
	}, func(s *signInCluster) {
		s.change(func(c *Settings) { s.addWiki(c, s.settings(signInURL, oidc.Everybody)) })
		f(s)
	})
}

func (s *signInCluster) addWiki(c *Settings, signIn *signin.Settings) {
	wiki := *signIn
	signIn.Hosts, signIn.Consoles = []string{"further.example.test"}, []string{"https://n1.example.test:14748"}
	wiki.Hosts = []string{"wiki.example.test", "*.wiki.example.test", "localhost"}
	c.SignIn, c.Gate = signIn, signIn
	own := *c
	own.SignIn, own.Application = &wiki, ApplicationSettings{Name: "wiki", Hosts: wiki.Hosts}
	c.AddApplications([]*Settings{&own}, ownerByName)
}

// multiHostBrowser is a browser that keeps separate cookies for each host.
type multiHostBrowser struct {
	s     *signInCluster
	hosts map[string]*browser
	steps int // number of requests so far, used to alternate between doors
}

func (s *signInCluster) multiHostBrowser() *multiHostBrowser {
	return &multiHostBrowser{s: s, hosts: map[string]*browser{}}
}

func (v *multiHostBrowser) at(address string) *browser {
	u, err := url.Parse(address)
	testkit.OK(v.s.t, err)
	if v.hosts[u.Hostname()] == nil {
		b := v.s.browser()
		b.host = u.Host
		v.hosts[u.Hostname()] = b
	}
	return v.hosts[u.Hostname()]
}

func (v *multiHostBrowser) leave() {
	for _, b := range v.hosts {
		b.closeConnections()
	}
}

// step sends one request and returns the response and its redirect target, or "".
func (v *multiHostBrowser) step(address string) (a answer, to string) {
	v.s.t.Helper()
	b := v.at(address)
	path := strings.TrimPrefix(address, "https://"+b.host)
	a = b.get(v.s.nodes[v.steps%len(v.s.nodes)], path, "Accept", "text/html", "Sec-Fetch-Site", "cross-site")
	v.steps++
	to = a.header.Get("Location")
	if refresh, ok := strings.CutPrefix(a.header.Get("Refresh"), "0; url="); ok {
		to = refresh
	}
	if strings.HasPrefix(to, v.s.provider.Issuer) {
		to = v.s.visitProvider(to)
	}
	return a, to
}

// open requests a URL and follows all redirects.
func (v *multiHostBrowser) open(address string) (answer, string) {
	v.s.t.Helper()
	for range 20 {
		a, to := v.step(address)
		if to == "" {
			return a, address
		}
		address = to
	}
	v.s.t.Fatalf("the redirects do not end; the last one is to %s", address)
	return answer{}, ""
}

// lands opens a URL and checks that the redirects end there.
func (v *multiHostBrowser) lands(address string) answer {
	v.s.t.Helper()
	a, at := v.open(address)
	if a.status != http.StatusOK || at != address {
		v.s.t.Fatalf("%s leads to %s: %d %s, want 200 at the same address", address, at, a.status, a.body)
	}
	return a
}

// TestOneSignInCoversAllHosts checks that one sign-in covers all hosts, that users reach the page they requested, and that engines see
// none of the sign-in.
func TestOneSignInCoversAllHosts(t *testing.T) {
	hostsBubble(t, func(s *signInCluster) {
		v := s.multiHostBrowser()
		defer v.leave()
		for _, address := range []string{
			wikiURL + "/doc/sales?x=%2F1&y", wikiURL + "//evil.example/x", "https://a.wiki.example.test/",
			"https://further.example.test/doc/sales",
			wikiURL + "/" + strings.Repeat("x", pass.MaxPath-1), signInURL + "/doc/sales",
		} {
			v.lands(address)
		}
		if s.provider.Logins != 1 {
			t.Errorf("%d logins, want 1", s.provider.Logins)
		}
		for i := range 6 { // repeat to cover the fast path
			a := v.at(wikiURL).ok(s.nodes[i%2], "/data")
			if got := strings.Join(a.seen.Header["Cookie"], "; "); strings.Contains(got, "usher") {
				t.Errorf("the engine sees %q, want none of the door's cookies", got)
			}
		}
		for _, user := range s.users() {
			if user != "ada" {
				t.Errorf("a session of %q, want only ada's", user)
			}
		}
	})
}

// TestSignInCookieIsValidOnlyOnItsHost checks that a sign-in cookie is not valid on another host, even one of the same application.
func TestSignInCookieIsValidOnlyOnItsHost(t *testing.T) {
	hostsBubble(t, func(s *signInCluster) {
		v := s.multiHostBrowser()
		defer v.leave()
		hosts := []string{wikiURL, "https://a.wiki.example.test", "https://further.example.test", signInURL}
		for _, host := range hosts {
			v.lands(host + "/")
		}
		b := s.browser()
		defer b.closeConnections()
		for _, from := range hosts {
			for _, to := range hosts {
				b.host, b.cookies = strings.TrimPrefix(to, "https://"), maps.Clone(v.at(from).cookies)
				if a := b.get(s.nodes[0], "/data"); (a.status == http.StatusOK) != (from == to) {
					t.Errorf("the sign-in cookie of %s at %s: %d, want 200 only on its own host", from, to, a.status)
				}
			}
		}
	})
}

// TestSignInResponseIsBoundToItsBrowser checks that the sign-in host's response is valid only in the browser that requested it.
// Otherwise an attacker could sign a victim in as the attacker, or steal the victim's sign-in.
func TestSignInResponseIsBoundToItsBrowser(t *testing.T) {
	hostsBubble(t, func(s *signInCluster) {
		ada, mallory := s.multiHostBrowser(), s.multiHostBrowser()
		defer ada.leave()
		defer mallory.leave()
		ada.lands(signInURL + "/")
		_, question := mallory.step(wikiURL + "/trap")
		_, answered := ada.step(question) // ada opens the sign-in link that mallory sent her
		if !strings.HasPrefix(answered, wikiURL+"/usher/sign-in/finish?answer=") {
			t.Fatalf("the sign-in host redirects to %s, want the wiki's finish page", answered)
		}
		if a, to := ada.step(answered); a.status != http.StatusSeeOther || ada.at(wikiURL).cookies[passCookie] != "" ||
			to == wikiURL+"/trap" {
			t.Errorf("the response to mallory's request signs ada in: %d, to %s", a.status, to)
		}
		s.provider.User = map[string]any{"sub": "m", "preferred_username": "mallory"}
		mallory.lands(signInURL + "/")
		_, answered = mallory.step(question)
		if a, at := ada.open(answered); a.status != http.StatusOK || at != wikiURL+"/trap" {
			t.Errorf("ada follows mallory's response: %d at %s, want 200 at /trap", a.status, at)
		}
		if got := s.users(); !slices.Equal(got, []string{"ada", "ada", "mallory"}) {
			t.Errorf("sessions of %q, want ada, ada and mallory", got)
		}
	})
}

// TestReusedSignInResponseYieldsSameSignIn checks that a reused response yields the same sign-in for a minute, and none after a sign-out.
func TestReusedSignInResponseYieldsSameSignIn(t *testing.T) {
	hostsBubble(t, func(s *signInCluster) {
		v := s.multiHostBrowser()
		defer v.leave()
		v.lands(signInURL + "/")
		_, question := v.step(wikiURL + "/doc/sales")
		_, answered := v.step(question)
		begun := maps.Clone(v.at(wikiURL).cookies)
		take := func() (string, uint64) {
			v.at(wikiURL).cookies = maps.Clone(begun)
			_, to := v.step(answered)
			var id uint64
			if plain, err := s.nodes[0].door.passes.Open(pass.SignedIn, v.at(wikiURL).cookies[passCookie]); err == nil {
				p, err := pass.Decode(plain)
				testkit.OK(t, err)
				id = p.ID
			}
			return to, id
		}
		to, first := take()
		if to != wikiURL+"/doc/sales" || first == 0 {
			t.Fatalf("the first use redirects to %s with sign-in %d, want the document and a sign-in", to, first)
		}
		if to, again := take(); to != wikiURL+"/doc/sales" || again != first {
			t.Errorf("the second use redirects to %s with sign-in %d, want %d", to, again, first)
		}
		s.signOut(func(o *pass.SignOuts) { o.Passes[first] = true })
		if to, again := take(); again != 0 {
			t.Errorf("after a sign-out it redirects to %s with sign-in %d, want none", to, again)
		}
		s.signOut(func(o *pass.SignOuts) { delete(o.Passes, first) })
		time.Sleep(time.Minute + time.Second)
		if to, again := take(); again != 0 || !strings.HasPrefix(to, signInURL+"/usher/sign-in?ask=") {
			t.Errorf("a minute later it redirects to %s with sign-in %d, want a new request to the sign-in host", to, again)
		}
	})
}

func TestSignInHostRedirectsOnlyToConfiguredHosts(t *testing.T) {
	hostsBubble(t, func(s *signInCluster) {
		v := s.multiHostBrowser()
		defer v.leave()
		v.lands(signInURL + "/")
		for address, want := range map[string]string{
			wikiURL: wikiURL + "/usher/sign-in/finish", "https://further.example.test": "https://further.example.test/usher/sign-in/finish",
			"https://n1.example.test:14748": "https://n1.example.test:14748/console/sign-in/finish",
			"https://n2.example.test:14748": "", "http://wiki.example.test": "", "https://wiki.example.test:8443": "",
			"https://evil.example": "",
			signInURL:              "", "https://localhost": "", "https://wiki.example.test.evil.example": "", "": "", "//evil.example": "",
		} {
			text, err := s.nodes[0].door.passes.SealAsk(&pass.Ask{Address: address, Path: "//evil.example/x"})
			testkit.OK(t, err)
			a, to := v.step(signInURL + "/usher/sign-in?ask=" + text)
			got, _, _ := strings.Cut(to, "?")
			if got != want || want == "" && a.code != "sign_in_host" {
				t.Errorf("the response for %q goes to %q (%d %s), want %q", address, to, a.status, a.code, want)
			}
		}
		if a, to := v.step(signInURL + "/usher/sign-in?ask=made-up"); to != "" || a.code != "sign_in_answer" {
			t.Errorf("a forged request = %d %s, want sign_in_answer", a.status, a.code)
		}
		text, err := s.nodes[0].door.passes.SealAsk(&pass.Ask{Address: wikiURL, Path: "/"})
		testkit.OK(t, err)
		if a := v.at(signInURL).get(s.nodes[0], "/usher/sign-in?ask="+text, "Sec-Fetch-Dest", "iframe",
			"Accept", "text/html"); a.status != http.StatusUnauthorized {
			t.Errorf("a request from a frame = %d %v, want 401", a.status, a.header)
		}
		_, to := v.step("https://evil.example/doc/sales") // a name that resolves to the doors but is not configured
		if strings.Contains(to, "evil.example") || v.at("https://evil.example").cookies[askedCookie] != "" {
			t.Errorf("an unconfigured host takes part in the sign-in: %s", to)
		}
		if a, _ := v.open("https://localhost/"); a.code != "sign_in_host" { // a host of the application wiki
			t.Errorf("localhost: %d %s, want sign_in_host", a.status, a.code)
		}
	})
}

func TestSignInHostDoesNotBypassApplicationsOwnSignIn(t *testing.T) {
	hostsBubble(t, func(s *signInCluster) {
		v := s.multiHostBrowser()
		defer v.leave()
		v.lands(wikiURL + "/")
		s.provider.Redirect = append(s.provider.Redirect, wikiURL+"/usher/sign-in/callback")
		s.change(func(c *Settings) {
			own := *c
			own.SignIn, own.Application = s.settings(wikiURL, "group:admins"),
				ApplicationSettings{Name: "wiki", Hosts: []string{"wiki.example.test"}}
			c.AddApplications([]*Settings{&own}, func(string) string { return "wiki" })
		})
		text, err := s.nodes[0].door.passes.SealAsk(&pass.Ask{Address: wikiURL, Path: "/"})
		testkit.OK(t, err)
		if a, to := v.step(signInURL + "/usher/sign-in?ask=" + text); to != "" || a.code != "sign_in_host" {
			t.Errorf("the sign-in host redirects to %s, want sign_in_host", to)
		}
		delete(v.at(wikiURL).cookies, passCookie)
		if a, at := v.open(wikiURL + "/"); a.code != "sign_in_not_allowed" || !strings.HasPrefix(at, wikiURL) {
			t.Errorf("opening the wiki = %d %s at %s, want sign_in_not_allowed on the wiki", a.status, a.code, at)
		}
	})
}

// TestSignOutOnOneHostAppliesToAllHosts checks that signing out on one host also ends what the browser has open on the other hosts.
func TestSignOutOnOneHostAppliesToAllHosts(t *testing.T) {
	hostsBubble(t, func(s *signInCluster) {
		for _, nd := range s.nodes {
			nd.engine.on(func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path == "/ws" {
					echo(w, r)
				}
			})
		}
		v := s.multiHostBrowser()
		defer v.leave()
		v.lands(wikiURL + "/")
		v.lands(signInURL + "/")
		w, _, err := v.at(signInURL).dial(s.nodes[1], "/ws")
		testkit.OK(t, err)
		w.say(t, "hello")
		if a, err := v.at(wikiURL).do(s.nodes[0], http.MethodPost, "/usher/sign-out", ""); err != nil || a.status != http.StatusSeeOther ||
			len(v.at(wikiURL).cookies) > 0 {
			t.Errorf("sign-out = %d with the cookies %v, %v; want 303 and no cookies", a.status, v.at(wikiURL).cookies, err)
		}
		synctest.Sleep(2 * time.Second)
		select {
		case <-w.code:
		default:
			t.Error("the WebSocket at the other host is still open")
		}
		if n := s.sessions(); n != 0 {
			t.Errorf("%d sessions are left, want none", n)
		}
		for _, nd := range s.nodes {
			if a := v.at(signInURL).get(nd, "/"); a.status != http.StatusUnauthorized {
				t.Errorf("GET at %s after the sign-out = %d, want 401", nd.name, a.status)
			}
		}
	})
}

// TestSignOutCoversConcurrentSignInsOfABrowser covers a browser that restores its tabs and signs in twice at once, so that hosts
// get different cookies.
func TestSignOutCoversConcurrentSignInsOfABrowser(t *testing.T) {
	hostsBubble(t, func(s *signInCluster) {
		v := s.multiHostBrowser()
		defer v.leave()
		signOut := func(at string) {
			t.Helper()
			if a, err := v.at(at).do(s.nodes[0], http.MethodPost, "/usher/sign-out", ""); err != nil || a.status != http.StatusSeeOther {
				t.Fatalf("sign-out = %d, %v; want 303", a.status, err)
			}
		}
		v.step(signInURL + "/") // this tab stays on the provider's page during a whole visit
		time.Sleep(2 * time.Second)
		v.lands(wikiURL + "/")
		signOut(wikiURL)
		time.Sleep(time.Minute)

		_, to := v.step(wikiURL + "/")
		_, first := v.step(to)
		_, second := v.step(signInURL + "/")
		main := v.at(signInURL)
		sent := maps.Clone(main.cookies) // both requests are sent before either response arrives
		for _, callback := range []string{first, second} {
			main.cookies = maps.Clone(sent)
			if a, at := v.open(callback); a.status != http.StatusOK {
				t.Fatalf("the callback leads to %d at %s, want 200", a.status, at)
			}
		}
		signOut(signInURL)
		if a := v.at(wikiURL).get(s.nodes[0], "/"); a.status != http.StatusUnauthorized {
			t.Errorf("the other host responds with %d, want 401", a.status)
		}
	})
}

// TestSignOutCanBeRetriedIfDoorLacksKeys checks that a door that cannot decrypt the cookie yet keeps it, so that the user can retry.
func TestSignOutCanBeRetriedIfDoorLacksKeys(t *testing.T) {
	hostsBubble(t, func(s *signInCluster) {
		v := s.multiHostBrowser()
		defer v.leave()
		v.lands(wikiURL + "/")
		v.lands(signInURL + "/")
		signOut := func(want int) {
			t.Helper()
			if a, err := v.at(signInURL).do(s.nodes[0], http.MethodPost, "/usher/sign-out", ""); err != nil || a.status != want {
				t.Errorf("sign-out = %d, %v; want %d", a.status, err, want)
			}
		}
		keys := s.keys.Swap(&[]Key{})
		signOut(http.StatusServiceUnavailable)
		s.keys.Store(keys)
		signOut(http.StatusSeeOther)
		if a := v.at(wikiURL).get(s.nodes[0], "/"); a.status != http.StatusUnauthorized {
			t.Errorf("the other host responds with %d, want 401", a.status)
		}
	})
}

// TestSecondaryHostRechecksWithTheProvider checks that the first page after an hour is rechecked with the provider, and that users
// continue while it is unreachable.
func TestSecondaryHostRechecksWithTheProvider(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	hostsBubble(t, func(s *signInCluster) {
		v := s.multiHostBrowser()
		defer v.leave()
		session := v.lands(wikiURL + "/").seen.Header.Get(fieldSession)
		idOf := func() (id uint64) {
			for _, found := range s.nodes[1].signInIDs() {
				id = found
			}
			return id
		}
		first := idOf()
		wait := func() {
			for range 3 { // keep the session from expiring
				time.Sleep(21 * time.Minute)
				v.at(wikiURL).ok(s.nodes[0], "/data")
			}
		}
		wait()
		v.at(signInURL).cookies = map[string]string{} // browsers delete the cookies of hosts that they are only redirected through
		if a := v.lands(wikiURL + "/"); a.seen.Header.Get(fieldSession) != session || s.provider.Logins != 2 || idOf() != first {
			t.Errorf("%d logins and sign-in %d, want 2 logins and the same session and sign-in %d", s.provider.Logins, idOf(), first)
		}
		wait()
		s.down.Store(true)
		if a, to := v.step(wikiURL + "/"); to != "" || a.status != http.StatusOK {
			t.Errorf("without the provider: %d, to %s, want 200 and no redirect", a.status, to)
		}
		s.down.Store(false)
		time.Sleep(10 * time.Second)
		_, question := v.step(wikiURL + "/")
		s.down.Store(true) // the provider fails in the middle of the recheck
		time.Sleep(2 * time.Minute)
		if a, at := v.open(question); a.status != http.StatusOK || at != wikiURL+"/" {
			t.Errorf("the provider fails during the recheck: %d at %s, want 200 on the wiki", a.status, at)
		}
		if s.provider.Logins != 2 {
			t.Errorf("%d logins, want 2", s.provider.Logins)
		}
	})
}

// TestBrowserThatLosesCookiesGetsErrorPageInsteadOfRedirectLoop checks that a browser that loses cookies ends up on a page that
// explains the problem.
func TestBrowserThatLosesCookiesGetsErrorPageInsteadOfRedirectLoop(t *testing.T) {
	for name, forget := range map[string]func(*multiHostBrowser){
		"none at the host": func(v *multiHostBrowser) { v.at(wikiURL).cookies = map[string]string{} },
		"no pass":          func(v *multiHostBrowser) { delete(v.at(wikiURL).cookies, passCookie) },
		"none at all": func(v *multiHostBrowser) {
			for _, b := range v.hosts {
				b.cookies = map[string]string{}
			}
		},
	} {
		hostsBubble(t, func(s *signInCluster) {
			v := s.multiHostBrowser()
			defer v.leave()
			at := wikiURL + "/"
			for range 30 {
				a, to := v.step(at)
				if forget(v); to == "" {
					if a.code != "sign_in_cookies" || s.provider.Logins > maxTries {
						t.Errorf("%s: %d %s after %d logins, want sign_in_cookies within maxTries",
							name, a.status, a.code, s.provider.Logins)
					}
					return
				}
				at = to
			}
			t.Errorf("%s: the redirects do not end", name)
		})
	}
}

func TestMissingSignInHostShowsErrorPage(t *testing.T) {
	hostsBubble(t, func(s *signInCluster) {
		s.change(func(c *Settings) {
			none := s.settings("", oidc.Everybody)
			s.addWiki(c, none)
			c.Gate = nil
		})
		v := s.multiHostBrowser()
		defer v.leave()
		for _, host := range []string{wikiURL, signInURL} {
			if a, to := v.step(host + "/"); to != "" || a.code != "sign_in_unset" {
				t.Errorf("%s: %d %s, to %s, want sign_in_unset and no redirect", host, a.status, a.code, to)
			}
		}
	})
}

// signInIDs returns the sign-in ID of each session on the node.
func (nd *node) signInIDs() (all []uint64) {
	for _, info := range nd.door.Sessions(nil) {
		_, c, _ := nd.door.owner.PrepareMove(info.ID)
		all = append(all, c.SignIn.ID)
	}
	return all
}

// TestForwardedHostCannotRedirectTheSignIn checks that the forwarded host is validated. The sign-in is sent to that host, and some
// proxies forward any client input.
func TestForwardedHostCannotRedirectTheSignIn(t *testing.T) {
	hostsBubble(t, func(s *signInCluster) {
		s.change(func(c *Settings) {
			c.TrustedNetworks = prefixes("10.9.0.0/16")
			s.addWiki(c, s.settings(signInURL, oidc.Everybody))
		})
		ada, b := s.multiHostBrowser(), s.browser()
		defer ada.leave()
		defer b.closeConnections()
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
				t.Errorf("with the host %s the response goes to %q, want %q", c.host, to, c.to)
			}
		}
	})
}

// TestRestoredTabsShareOneSignIn checks that when a browser without cookies restores its tabs, one sign-in brings them all to their pages.
func TestRestoredTabsShareOneSignIn(t *testing.T) {
	hostsBubble(t, func(s *signInCluster) {
		v := s.multiHostBrowser()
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
				if strings.Contains(address, "/callback?") { // the sign-in host's own tab skips one redirect, so it has already arrived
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
				t.Errorf("%s leads to %s: %d %s, want 200 at the same address", pages[i], end, a.status, a.code)
			}
		}
		ids := map[uint64]bool{}
		for _, nd := range s.nodes {
			for _, id := range nd.signInIDs() {
				ids[id] = true
			}
		}
		if len(ids) != 1 {
			t.Errorf("the tabs have %d sign-ins, want one, so that a sign-out ends all", len(ids))
		}
	})
}

// TestDisallowedUserIsSignedOutOfSecondaryHost checks that a user who is no longer allowed is signed out of the secondary host,
// even without a cookie for the sign-in host. The retry link leads to the requested page.
func TestDisallowedUserIsSignedOutOfSecondaryHost(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	hostsBubble(t, func(s *signInCluster) {
		s.change(func(c *Settings) { s.addWiki(c, s.settings(signInURL, "group:finance")) })
		s.provider.User = map[string]any{"sub": "a", "preferred_username": "ada", "groups": []string{"finance"}}
		v := s.multiHostBrowser()
		defer v.leave()
		v.lands(wikiURL + "/")
		time.Sleep(time.Hour + time.Minute)
		v.at(signInURL).cookies = map[string]string{} // browsers delete the cookies of hosts that they are only redirected through
		s.provider.User = map[string]any{"sub": "a", "preferred_username": "ada", "groups": []string{"former"}}
		if a, at := v.open(wikiURL + "/"); a.code != "sign_in_not_allowed" {
			t.Errorf("the recheck = %d %s at %s, want sign_in_not_allowed", a.status, a.code, at)
		}
		if a := v.at(wikiURL).get(s.nodes[0], "/data"); a.status != http.StatusUnauthorized {
			t.Errorf("the secondary host responds with %d, want 401", a.status)
		}
		s.provider.User = nil // the user cancels at the provider
		if a, at := v.open(wikiURL + "/doc/sales?x=1&y"); a.code != "sign_in_refused" ||
			!strings.Contains(a.body, `href="`+wikiURL+`/doc/sales?x=1&amp;y"`) {
			t.Errorf("a canceled sign-in = %d %s at %s: %s; want sign_in_refused with a link to the page", a.status, a.code, at, a.body)
		}
	})
}

// TestProviderOutageBlocksOnlyStrictHosts checks that users of a strict host get an explanation while the provider is down, and that other
// hosts keep working.
func TestProviderOutageBlocksOnlyStrictHosts(t *testing.T) {
	hostsBubble(t, func(s *signInCluster) {
		s.change(func(c *Settings) {
			both := s.settings(signInURL, "everybody")
			both.Strict, both.Recheck = true, time.Minute
			s.addWiki(c, both)
			both.Strict = false // this affects only the sign-in host, because addWiki has copied the settings
		})
		v := s.multiHostBrowser()
		defer v.leave()
		v.lands(wikiURL + "/")
		s.down.Store(true)
		time.Sleep(12 * time.Minute)
		if a, at := v.open(wikiURL + "/"); a.code != "sign_in_provider" {
			t.Errorf("opening the strict host = %d %s at %s, want sign_in_provider", a.status, a.code, at)
		}
		v.lands(signInURL + "/")
	})
}
