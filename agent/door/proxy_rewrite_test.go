package door

import (
	"net/http"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/door/internal/hostname"
	"github.com/ushercluster/usher/agent/wire/http1"
)

// TestOnlyEnginesOwnAddressIsRewritten checks that only URLs that point at the engine, or downgrade https to http, are rewritten.
func TestOnlyEnginesOwnAddressIsRewritten(t *testing.T) {
	plain := ownAddress{engine: "127.0.0.1:3838", public: []byte("bi.example:8080")}
	tls := ownAddress{engine: "10.0.0.5:80", hostHeader: "Inner.example", public: []byte("bi.example"), secure: true}
	cleartext := ownAddress{engine: "10.0.0.5:443", hostHeader: "bi.example", public: []byte("bi.example")}
	for _, c := range []struct {
		o                 ownAddress
		name, value, want string
	}{
		{plain, "Location", "http://127.0.0.1:3838/a?b=c#d", "/a?b=c#d"},
		{plain, "location", "HTTP://LocalHost:3838", "/"},
		{plain, "Location", "//127.0.0.1:3838?q", "/?q"},
		{plain, "Content-Location", "http://[::1]:3838/a", "/a"},
		{plain, "Location", "http://127.0.0.1:3838//evil.example/", "/.//evil.example/"},
		{plain, "Location", `http://127.0.0.1:3838/\evil.example/`, `/./\evil.example/`},
		{plain, "Location", `http://127.0.0.1:3838\\evil.example/`, `/.\\evil.example/`},
		{plain, "Location", "http://127.0.0.1:3838/\t/evil.example/", ""},
		{plain, "Location", "http://127.0.0.1:3838.evil.example/", ""},
		{plain, "Location", "http://127.0.0.1:3838@evil.example/", ""},
		{plain, "Location", "http://127.0.0.1/", ""},
		{plain, "Location", "http:///a", ""},
		{plain, "Location", "/a", ""},
		{plain, "Location", "http://bi.example:8080/a", ""},
		{plain, "Location", "https://bi.example/a", ""},
		{plain, "Refresh", "5; url=http://127.0.0.1:3838/a", "5; url=/a"},
		{plain, "Refresh", "0;URL='http://127.0.0.1:3838'", "0;URL='/'"},
		{plain, "Refresh", "5", ""},
		{plain, "X-Location", "http://127.0.0.1:3838/", ""},
		{plain, "Set-Cookie", "a=b; Domain=localhost; Path=/", "a=b; Path=/"},
		{plain, "Set-Cookie", "a=b; domain=.127.0.0.1", "a=b"},
		{plain, "Set-Cookie", "a=b; Domain=example", ""},
		{plain, "Set-Cookie", "a=b; Domain=other.example; Path=/", ""},
		{tls, "Location", "http://bi.example/a", "/a"},
		{tls, "Location", "http://BI.example/a", "/a"},
		{tls, "Location", "http://bi.example:8080/a", ""},
		{tls, "Location", "https://bi.example/a", ""},
		{tls, "Location", "http://inner.example/a", "/a"},
		{tls, "Location", "https://inner.example:444/a", ""},
		{tls, "Location", "http://10.0.0.5/a", "/a"},
		{tls, "Set-Cookie", "a=b; Domain=inner.example", "a=b"},
		{tls, "Set-Cookie", "a=b; Domain=bi.example", ""},
		{cleartext, "Location", "https://bi.example/a", ""}, // rewriting this would cause a redirect loop
	} {
		got, changed := c.o.rewrite([]byte("x"), []byte(c.name), []byte(c.value))
		if want := c.want; changed != (want != "") || changed && string(got) != "x"+want {
			t.Errorf("rewrite(%s: %s) = %q, want %q", c.name, c.value, got, want)
		}
	}
}

func TestEngineCookiesGetConfiguredSameSite(t *testing.T) {
	const field = "a=b;Path=/; secure; SameSite=lax;Partitioned; HttpOnly"
	for _, c := range []struct {
		form   CookieForm
		secure bool
		want   string
	}{
		{CookiesSecure, false, field},
		{CookiesSecure, true, "a=b;Path=/; SameSite=lax;Partitioned; HttpOnly; Secure"},
		{CookiesLax, false, "a=b;Path=/; secure; HttpOnly; SameSite=Lax"},
		{CookiesStrict, true, "a=b;Path=/; HttpOnly; Secure; SameSite=Strict"},
		{CookiesNone, false, field},
		{CookiesNone, true, "a=b;Path=/; HttpOnly; Secure; SameSite=None"},
		{CookiesPartitioned, false, field},
		{CookiesPartitioned, true, "a=b;Path=/; HttpOnly; Secure; SameSite=None; Partitioned"},
	} {
		if got := string(c.form.appendSetCookie(nil, []byte(field), c.secure)); got != c.want {
			t.Errorf("%s, TLS %v: %q, want %q", c.form, c.secure, got, c.want)
		}
	}
}

// TestRedirectsAndCookiesLoseTheEnginesAddress checks that redirects keep users on the door and that engine cookies work, through
// every door and on both paths.
func TestRedirectsAndCookiesLoseTheEnginesAddress(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		for _, nd := range s.nodes {
			nd.engine.on(func(w http.ResponseWriter, r *http.Request) {
				w.Header().Set("Location", "http://127.0.0.1:3838/there?a=b")
				w.Header().Add("Set-Cookie", "theirs=1; Domain=localhost; Path=/")
				w.WriteHeader(http.StatusFound)
			})
		}
		for _, c := range []struct {
			rewrite          *RewriteSettings
			location, cookie string
		}{
			{nil, "http://127.0.0.1:3838/there?a=b", "theirs=1; Domain=localhost; Path=/"},
			{&RewriteSettings{Redirects: true}, "/there?a=b", "theirs=1; Path=/"},
			{&RewriteSettings{Redirects: true, Cookies: CookiesPartitioned}, "/there?a=b", "theirs=1; Path=/; Secure; SameSite=None; Partitioned"},
			{&RewriteSettings{Cookies: CookiesStrict}, "http://127.0.0.1:3838/there?a=b", "theirs=1; Domain=localhost; Path=/; Secure; SameSite=Strict"},
		} {
			s.change(func(set *Settings) { set.Rewrite, set.TrustedNetworks = c.rewrite, prefixes("10.9.0.0/16") })
			for _, slow := range []bool{false, true} {
				s.slowPathOnly.Store(slow)
				b, before := s.browser(), s.fast()
				for i := range 8 {
					a := b.get(s.nodes[i%2], "/here", "X-Forwarded-Proto", "https")
					cookies := slices.DeleteFunc(slices.Clone(a.header["Set-Cookie"]),
						func(f string) bool { return strings.Contains(f, cookieName) })
					if a.status != http.StatusFound || a.header.Get("Location") != c.location ||
						!slices.Equal(cookies, []string{c.cookie}) {
						t.Errorf("%+v, slow path %v: %d to %s with %q, want 302 to %s with %q",
							c.rewrite, slow, a.status, a.header.Get("Location"), cookies, c.location, c.cookie)
					}
				}
				if (s.fast() > before) == slow {
					t.Errorf("%v requests took the fast path, want none only if it is disabled (%v)", s.fast()-before, slow)
				}
				b.closeConnections()
			}
		}
	})
}

// TestPathPrefixRoutesToItsApplication checks that a path reaches only its application's engines, through every door and on the
// fast and the slow path. Engines get the prefix unless it is stripped, and users always see it.
func TestPathPrefixRoutesToItsApplication(t *testing.T) {
	for _, strip := range []bool{false, true} {
		twoApplications(t, func(own *Settings) {
			own.Application.Hosts, own.Application.StripPrefix = []string{"app.example/wiki/", "*.example/a/b/"}, strip
		}, func(s *testCluster) {
			for _, nd := range s.nodes[2:] {
				nd.engine.on(func(w http.ResponseWriter, r *http.Request) {
					w.Header().Set("Location", "/login?to=/")
					w.Header()["Set-Cookie"] = []string{"a=1; Path=/; HttpOnly", "b=2", "__Host-c=3; Path=/; Secure"}
					w.Header().Set("X-Got", r.RequestURI+"|"+r.Header.Get("X-Forwarded-Prefix"))
				})
			}
			for _, slow := range []bool{false, true} {
				s.slowPathOnly.Store(slow)
				b, before := s.browser(), s.fast()
				for i := range 8 {
					b.host = "app.example:80"
					for path, wiki := range map[string]bool{
						"/": false, "/wikipedia": false, "/Wiki/": false, "/%77iki/": false, "/a/b/x": true, "/wiki/": true,
						"/wiki/a/../b?c=d": true,
					} {
						a := b.get(s.nodes[i%4], path, "X-Forwarded-Prefix", "/other")
						if a.status != http.StatusOK || (a.seen.Engine == "") != wiki {
							t.Fatalf("GET %s, slow path %v = %d %s from %q, want 200 (from the wiki: %t)",
								path, slow, a.status, a.code, a.seen.Engine, wiki)
						}
						if !wiki {
							continue
						}
						prefix, got, location, cookie := "", path+"|", "/login?to=/", "a=1; Path=/; HttpOnly"
						if strip {
							if prefix = "/wiki"; strings.HasPrefix(path, "/a/b") {
								prefix = "/a/b"
							}
							got, location, cookie = strings.TrimPrefix(path, prefix)+"|"+prefix, prefix+location,
								"a=1; HttpOnly; Path="+prefix+"/"
						}
						cookies := a.header["Set-Cookie"]
						if a.header.Get("X-Got") != got || a.header.Get("Location") != location || !slices.Contains(cookies, cookie) ||
							!slices.Contains(cookies, "b=2") || !slices.Contains(cookies, "__Host-c=3; Path=/; Secure") {
							t.Errorf("%s, strip %v, slow path %v: the engine got %q and the user %v, want %q, Location %s and the cookie %s",
								path, strip, slow, a.header.Get("X-Got"), a.header, got, location, cookie)
						}
					}
				}
				if (s.fast() > before) == slow {
					t.Errorf("%v requests took the fast path, want none only if it is disabled (%v)", s.fast()-before, slow)
				}
				if a := b.get(s.nodes[0], "/wiki?x"); strip &&
					(a.status != http.StatusPermanentRedirect || a.header.Get("Location") != "/wiki/?x") ||
					!strip && a.header.Get("X-Got") != "/wiki?x|" {
					t.Errorf("GET /wiki?x = %d %v, want a redirect that adds the slash only if the prefix is stripped", a.status, a.header)
				}
				if a := b.get(s.nodes[0], "/wiki/x/%2ewell-known/usher/sessions"); a.status != http.StatusNotFound {
					s.t.Errorf("a user's request for the states of all sessions got status %d, want 404", a.status)
				}
				if a := b.get(s.nodes[0], "/wiki/.well-known/usher/load"); strip && a.status != http.StatusNotFound {
					t.Errorf("GET of a private path under the prefix = %d, want 404", a.status)
				}
				b.closeConnections()
			}
		})
	}
}

func TestPrefixIsAddedOnlyToOwnAbsolutePaths(t *testing.T) {
	r := &request{
		Request: &http1.Request{}, set: &Settings{}, prefix: []byte("/wiki"), client: client{host: []byte("bi.example"), secure: true},
	}
	for _, c := range []struct{ name, value, want string }{
		{"Location", "/", "/wiki/"},
		{"Location", "/wiki", ""},
		{"Location", "/wiki/a", ""},
		{"Location", "/wikis", "/wiki/wikis"},
		{"Location", "a", ""},
		{"Location", "//other.example/", ""},
		{"Location", "//bi.example/a", "//bi.example/wiki/a"},
		{"Location", "https://BI.example/a", "https://BI.example/wiki/a"},
		{"Location", "https://bi.example/wiki/a", ""},
		{"Location", "https://bi.example", "https://bi.example/wiki/"},
		{"Location", "https://bi.example?a=/", "https://bi.example/wiki/?a=/"},
		{"Location", "https://bi.example:8443/a", ""},
		{"Location", "https://bi.example:443/a", "https://bi.example:443/wiki/a"},
		{"Location", "http://bi.example/a", ""},
		{"Refresh", "1; url='/a'", "1; url='/wiki/a'"},
		{"Refresh", "1", ""},
		{"Set-Cookie", "a=b; path=/x; Secure", "a=b; Secure; Path=/wiki/x"},
		{"Set-Cookie", "a=b; path=/wiki/x", ""},
		{"Set-Cookie", "a=b", ""},
		{"X-Other", "/", ""},
	} {
		got, changed := r.addPrefix([]byte("x"), []byte(c.name), []byte(c.value), false)
		if changed != (c.want != "") || changed && string(got) != "x"+c.want || !changed && string(got) != "x" {
			t.Errorf("addPrefix(%s: %s) = %q, want %q", c.name, c.value, got, c.want)
		}
	}
}

// TestSignInReturnsToApplicationUnderAPath checks that users return to the requested path after signing in, although the sign-in
// pages are outside the application's path.
func TestSignInReturnsToApplicationUnderAPath(t *testing.T) {
	signInBubble(t, 2, func(s *signInCluster) {
		s.change(func(c *Settings) {
			own := *c
			own.Application = ApplicationSettings{Name: "wiki", Hosts: []string{c.SignIn.Host() + "/wiki/"}, StripPrefix: true}
			c.AddApplications([]*Settings{&own}, func(string) string { return "wiki" })
		})
		b := s.browser()
		defer b.closeConnections()
		b.host = hostname.OfOrigin(signInURL)
		a, at := s.open(b, "/wiki/page?x", s.nodes[0], s.nodes[1])
		if a.status != http.StatusOK || a.seen.Path != "/page?x" || !strings.HasSuffix(at, "/wiki/page?x") {
			t.Errorf("after signing in: %d %s, engine path %q at %s; want /page?x at /wiki/page?x", a.status, a.code, a.seen.Path, at)
		}
	})
}

// TestSignInWorksUnderPathOfSecondaryHost covers a host on which only an application under a path uses sign-in.
func TestSignInWorksUnderPathOfSecondaryHost(t *testing.T) {
	signInAtAPath(t, func(*Settings) {})
	signInAtAPath(t, func(rest *Settings) { rest.SignIn = nil })
}

func signInAtAPath(t *testing.T, change func(rest *Settings)) {
	t.Helper()
	hostsBubble(t, func(s *signInCluster) {
		s.change(func(c *Settings) {
			change(c)
			own := *c.applications.named["wiki"]
			own.Application = ApplicationSettings{Name: "wiki", Hosts: []string{"wiki.example.test/wiki/"}}
			c.AddApplications([]*Settings{&own}, ownerByName)
		})
		v := s.multiHostBrowser()
		defer v.leave()
		v.lands(wikiURL + "/wiki/page?x")
		b := v.at(wikiURL)
		kept := b.cookies[passCookie]
		_, err := b.do(s.nodes[0], http.MethodPost, "/usher/sign-out", "")
		testkit.OK(t, err)
		b.cookies[passCookie] = kept
		if a := b.get(s.nodes[1], "/wiki/data"); a.status != http.StatusUnauthorized {
			t.Errorf("signed out: %d, want 401", a.status)
		}
	})
}

// TestDocumentCookiesSpareOtherApplicationOnHost checks that document cookies do not evict the session cookie of another
// application on the host, and that engine cookies are deleted with the right path.
func TestDocumentCookiesSpareOtherApplicationOnHost(t *testing.T) {
	twoApplications(t, func(own *Settings) {
		own.Application.Hosts, own.Application.StripPrefix, own.Session.Scope = []string{"app.example/wiki/"}, true, ScopeDocument
	}, func(s *testCluster) {
		b := s.browser()
		defer b.closeConnections()
		b.host = "app.example"
		first := b.ok(s.nodes[0], "/").seen.Header.Get(fieldSession)
		b.cookies["sid~0123456789abcdef"] = "of a session that is over"
		fields := b.ok(s.nodes[0], "/wiki/doc/first").header["Set-Cookie"]
		if !slices.ContainsFunc(fields, func(f string) bool { return strings.HasPrefix(f, "sid~0123456789abcdef=; Path=/wiki/;") }) {
			t.Errorf("cookies: %q, want the stale cookie deleted with Path=/wiki/", fields)
		}
		for i := range maxDocumentCookies + 2 {
			time.Sleep(time.Second)
			b.ok(s.nodes[0], "/wiki/doc/"+strconv.Itoa(i))
		}
		if got := b.ok(s.nodes[0], "/").seen.Header.Get(fieldSession); got != first {
			t.Error("the other application's session on this host was lost")
		}
	})
}

// FuzzAddPrefix checks that a header gains nothing but prefixes and slashes, and that it is only appended if it changes.
func FuzzAddPrefix(f *testing.F) {
	f.Add(`</a>; title="\"<", <https://bi.example:443>, </wiki`)
	f.Add("//bi.example/wiki?a#b")
	r := &request{
		Request: &http1.Request{Method: []byte("GET"), Path: []byte("/")}, set: &Settings{}, prefix: []byte("/wiki"),
		client: client{host: []byte("bi.example"), secure: true},
	}
	without := func(s string) string { return strings.NewReplacer("/", "", "w", "", "i", "", "k", "").Replace(s) }
	f.Fuzz(func(t *testing.T, value string) {
		for _, name := range []string{"Link", "Location", "Refresh"} {
			got, changed := r.addPrefix(nil, []byte(name), []byte(value), false)
			if changed && without(string(got)) != without(value) || !changed && len(got) > 0 {
				t.Errorf("%s: %q becomes %q, want only the prefix added", name, value, got)
			}
		}
	})
}
