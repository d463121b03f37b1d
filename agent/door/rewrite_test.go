package door

import (
	"net/http"
	"slices"
	"strings"
	"testing"
)

// TestOwnAddresses checks that only URLs that point at the engine, or downgrade https to http, are rewritten.
func TestOwnAddresses(t *testing.T) {
	plain := ownAddress{engine: "127.0.0.1:3838", asked: []byte("bi.example:8080")}
	tls := ownAddress{engine: "10.0.0.5:80", told: "Inner.example", asked: []byte("bi.example"), secure: true}
	cleartext := ownAddress{engine: "10.0.0.5:443", told: "bi.example", asked: []byte("bi.example")}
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
			t.Errorf("%s: %s: %q, want %q", c.name, c.value, got, want)
		}
	}
}

func TestCookieForms(t *testing.T) {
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

// TestRedirectsToTheEngine checks that redirects keep users on the door and that engine cookies work, through every door and on
// both paths.
func TestRedirectsToTheEngine(t *testing.T) {
	bubble(t, 2, func(s *site) {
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
			for _, whole := range []bool{false, true} {
				s.whole.Store(whole)
				b, before := s.browser(), s.fast()
				for i := range 8 {
					a := b.get(s.nodes[i%2], "/here", "X-Forwarded-Proto", "https")
					cookies := slices.DeleteFunc(slices.Clone(a.header["Set-Cookie"]), func(f string) bool { return strings.Contains(f, cookieName) })
					if a.status != http.StatusFound || a.header.Get("Location") != c.location || !slices.Equal(cookies, []string{c.cookie}) {
						t.Errorf("%+v, whole way %v: %d, to %s with %q", c.rewrite, whole, a.status, a.header.Get("Location"), cookies)
					}
				}
				if (s.fast() > before) == whole {
					t.Errorf("%v took the fast path, whole way %v", s.fast()-before, whole)
				}
				b.leaveConnections()
			}
		}
	})
}
