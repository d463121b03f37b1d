package door

import (
	"bytes"
	"context"
	"errors"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/auth/oidc"
	"github.com/ushercluster/usher/agent/auth/oidc/oidctest"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/door/ending"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/door/signin"
)

const (
	signInURL  = "https://app.example.test"
	passCookie = hostPrefix + cookie.Pass
)

// signInCluster is a cluster whose users sign in.
type signInCluster struct {
	*testCluster
	provider *oidctest.Provider
	outs     atomic.Pointer[pass.SignOuts]
	keys     atomic.Pointer[[]Key]
	down     atomic.Bool  // the provider is unreachable
	deaf     atomic.Bool  // the cluster cannot record sign-outs
	asked    atomic.Int32 // number of sign-out requests to the cluster
}

// RoundTrip passes a door's request to the fake provider.
func (s *signInCluster) RoundTrip(r *http.Request) (*http.Response, error) {
	if s.down.Load() {
		return nil, errors.New("connection refused")
	}
	w := httptest.NewRecorder()
	if r.Body == nil {
		r.Body = http.NoBody
	}
	s.provider.ServeHTTP(w, r)
	return w.Result(), nil
}

// signOut notes a sign-out, as the cluster does.
func (s *signInCluster) signOut(change func(*pass.SignOuts)) {
	old := s.outs.Load()
	now := &pass.SignOuts{All: old.All, Passes: map[uint64]bool{}, Users: map[string]uint64{}, Logouts: map[uint64]uint64{}}
	maps.Copy(now.Passes, old.Passes)
	maps.Copy(now.Users, old.Users)
	maps.Copy(now.Logouts, old.Logouts)
	change(now)
	s.outs.Store(now)
}

func signInBubble(t *testing.T, n int, f func(*signInCluster)) {
	t.Helper()
	signInBubbleWith(t, n, func(*node, *Config) {}, f)
}

func signInBubbleWith(t *testing.T, n int, configure func(*node, *Config), f func(*signInCluster)) {
	t.Helper()
	s := &signInCluster{provider: oidctest.New("https://corp.example", "usher", "secret", signInURL+"/usher/sign-in/callback")}
	s.outs.Store(&pass.SignOuts{})
	s.keys.Store(&[]Key{{ID: 3, Key: [32]byte{3}}})
	bubbleWith(t, n, func(nd *node, c *Config) {
		configure(nd, c)
		c.PassKeys, c.SignOuts = func() []Key { return *s.keys.Load() }, s.outs.Load
		c.SignOut = func(_ context.Context, _ string, id uint64) error {
			s.asked.Add(1)
			if s.deaf.Load() {
				return errors.New("no quorum")
			}
			s.signOut(func(o *pass.SignOuts) { o.Passes[id] = true })
			return nil
		}
		c.LogOut = func(_ context.Context, of uint64) error {
			if s.deaf.Load() {
				return errors.New("no quorum")
			}
			s.signOut(func(o *pass.SignOuts) { o.Logouts[of] = 1 })
			return nil
		}
	}, func(inner *testCluster) {
		s.testCluster = inner
		s.provider.Now = time.Now
		s.change(func(c *Settings) {
			c.User, c.SignIn = UserSettings{}, s.settings(signInURL, oidc.Everybody)
		})
		f(s)
	})
}

func (s *signInCluster) settings(at string, allow ...string) *signin.Settings {
	return &signin.Settings{
		Provider: oidc.New(oidc.Config{
			Issuer: s.provider.Issuer, ClientID: "usher", Secret: "secret", NameClaim: "preferred_username",
			GroupsClaim: "groups", Allow: allow,
			Client: &http.Client{Transport: s}, Now: time.Now,
		}),
		Name: "corp", URL: at, Life: 12 * time.Hour, Recheck: time.Hour, Named: func(name string) (string, error) { return name, nil },
	}
}

// open requests a page and follows all redirects. Each request goes to the next door in steps, and the last door serves the rest.
// It returns the final response and its path.
func (s *signInCluster) open(b *browser, path string, steps ...*node) (answer, string) {
	s.t.Helper()
	at := path
	for range 20 {
		a := b.get(steps[0], at, "Accept", "text/html", "Sec-Fetch-Site", "cross-site")
		if steps = steps[min(1, len(steps)-1):]; a.status != http.StatusSeeOther {
			return a, at
		}
		to := a.header.Get("Location")
		if strings.HasPrefix(to, s.provider.Issuer) {
			to = s.visitProvider(to)
		}
		rest, ok := strings.CutPrefix(to, signInURL)
		if !ok || !strings.HasPrefix(rest, "/") {
			s.t.Fatalf("sent to %q, want a path on the sign-in host", to)
		}
		at = rest
	}
	s.t.Fatalf("the redirects from %s do not end; the last one is to %s", path, at)
	return answer{}, ""
}

// visitProvider returns the URL to which the provider redirects the browser.
func (s *signInCluster) visitProvider(to string) string {
	s.t.Helper()
	w := httptest.NewRecorder()
	s.provider.ServeHTTP(w, httptest.NewRequest(http.MethodGet, to, nil))
	if w.Code != http.StatusFound {
		s.t.Fatalf("the provider says %d %s, want 302", w.Code, w.Body)
	}
	return w.Header().Get("Location")
}

// signIn signs a browser in as user.
func (s *signInCluster) signIn(b *browser, user string) answer {
	s.t.Helper()
	s.provider.Lock()
	s.provider.User = map[string]any{"sub": "id of " + user, "preferred_username": user, "groups": []string{"finance"}}
	s.provider.Unlock()
	a, _ := s.open(b, "/", s.nodes...)
	if a.status != http.StatusOK || b.cookies[passCookie] == "" {
		s.t.Fatalf("%s is not signed in: %d %s", user, a.status, a.body)
	}
	return a
}

// users returns the users of all sessions.
func (s *signInCluster) users() []string {
	var out []string
	for _, nd := range s.nodes {
		for _, info := range nd.door.Sessions(nil) {
			out = append(out, info.User)
		}
	}
	slices.Sort(out)
	return out
}

// TestSignInCanFinishAtAnotherDoor checks that one door can finish a login that another started. The user reaches the requested
// page, the owner knows the user, and the engine sees none of the sign-in.
func TestSignInCanFinishAtAnotherDoor(t *testing.T) {
	signInBubble(t, 2, func(s *signInCluster) {
		b := s.browser()
		defer b.closeConnections()
		a, at := s.open(b, "/doc/sales?x=%2F1&y", s.nodes[0], s.nodes[1])
		if a.status != http.StatusOK || at != "/doc/sales?x=%2F1&y" {
			t.Fatalf("the sign-in ends with %d at %s: %s, want 200 at the requested page", a.status, at, a.body)
		}
		for i := range 6 { // repeat to cover the fast path
			a = b.ok(s.nodes[i%2], "/data")
			if got := strings.Join(a.seen.Header["Cookie"], "; "); strings.Contains(got, "usher") {
				t.Errorf("the engine sees %q, want none of the door's cookies", got)
			}
			for name := range a.seen.Header {
				if isUsherField(name) && name != fieldSession && name != fieldDoor {
					t.Errorf("the engine sees %s", name)
				}
			}
		}
		if got := s.users(); !slices.Equal(got, []string{"ada"}) {
			t.Errorf("sessions of %q, want only ada's", got)
		}
		if s.provider.Logins != 1 {
			t.Errorf("%d logins, want 1", s.provider.Logins)
		}
	})
}

// TestOnlyTopLevelPagesRedirectToProvider checks that only top-level pages are redirected to the provider. Other requests get no
// login cookie, because those would pile up.
func TestOnlyTopLevelPagesRedirectToProvider(t *testing.T) {
	signInBubble(t, 1, func(s *signInCluster) {
		for _, c := range []struct {
			name, method string
			fields       []string
			status       int
			body         string
		}{
			{"a page", "GET", []string{"Sec-Fetch-Dest", "document"}, 303, ""},
			{"a page in cleartext", "GET", []string{"Accept", "text/html,*/*"}, 303, ""},
			{"a script's request", "GET", []string{"Sec-Fetch-Dest", "empty", "Accept", "text/html"}, 401, "You need to sign in"},
			{"a program", "GET", nil, 401, "You need to sign in"},
			{"a picture", "GET", []string{"Sec-Fetch-Dest", "image"}, 401, "You need to sign in"},
			{"a frame", "GET", []string{"Sec-Fetch-Dest", "iframe", "Accept", "text/html"}, 401, `target="_top"`},
			{"a form", "POST", []string{"Sec-Fetch-Dest", "document", "Accept", "text/html"}, 401, `target="_blank"`},
			{"a head", "HEAD", []string{"Accept", "text/html"}, 401, ""},
			{"a preflight, which comes without cookies", "OPTIONS", []string{"Origin", "https://a.example", "Access-Control-Request-Method", "GET"}, 401, ""},
			{"other options", "OPTIONS", nil, 401, ""},
		} {
			b := s.browser()
			a, err := b.do(s.nodes[0], c.method, "/", "", c.fields...)
			testkit.OK(t, err)
			if a.status != c.status || !strings.Contains(a.body, c.body) || (len(b.cookies) > 0) != (c.status == 303) {
				t.Errorf("%s: %d %v %s, want %d with %q, and cookies only with 303", c.name, a.status, b.cookies, a.body, c.status, c.body)
			}
			b.closeConnections()
		}
		b := s.browser()
		if _, resp, err := b.dial(s.nodes[0], "/ws"); err == nil || resp == nil || resp.StatusCode != http.StatusUnauthorized {
			t.Errorf("a WebSocket: %v, %v, want 401", resp, err)
		}
		b.closeConnections()
		if n := s.nodes[0].engine.requests(); n != 0 {
			t.Errorf("the engine got %d anonymous requests, want none", n)
		}
	})
}

// callbackOf begins a login in a browser, and returns where the provider sends it.
func (s *signInCluster) callbackOf(b *browser, path string) string {
	s.t.Helper()
	a := b.get(s.nodes[0], path, "Accept", "text/html")
	return strings.TrimPrefix(s.visitProvider(a.header.Get("Location")), signInURL)
}

// TestAnotherBrowsersCallbackDoesNotSignIn checks that opening another browser's callback URL does not sign the victim in as the attacker.
func TestAnotherBrowsersCallbackDoesNotSignIn(t *testing.T) {
	signInBubble(t, 2, func(s *signInCluster) {
		mallory, ada := s.browser(), s.browser()
		defer mallory.closeConnections()
		defer ada.closeConnections()
		s.provider.User = map[string]any{"sub": "m", "preferred_username": "mallory", "groups": []string{"x"}}
		planted := s.callbackOf(mallory, "/doc/trap")
		ada.get(s.nodes[0], "/", "Accept", "text/html") // she has a pending login in another tab
		s.provider.User = map[string]any{"sub": "a", "preferred_username": "ada", "groups": []string{"x"}}
		if a, _ := s.open(ada, planted, s.nodes[1]); a.status != http.StatusOK {
			t.Fatalf("opening the planted callback = %d %s, want 200 after ada's own sign-in", a.status, a.body)
		}
		if got := s.users(); !slices.Equal(got, []string{"ada"}) {
			t.Errorf("sessions of %q, want only ada's", got)
		}
		before := ada.cookies[passCookie]
		planted = s.callbackOf(mallory, "/doc/trap") // repeat the attack now that ada is signed in
		if a, at := s.open(ada, planted, s.nodes[0]); a.status != http.StatusOK || at != "/doc/trap" || ada.cookies[passCookie] != before {
			t.Errorf("opening the planted callback while signed in = %d at %s, want 200 at /doc/trap with the same cookie", a.status, at)
		}
	})
}

func TestProviderResponseIsValidOnlyOnce(t *testing.T) {
	signInBubble(t, 1, func(s *signInCluster) {
		b := s.browser()
		defer b.closeConnections()
		callback := s.callbackOf(b, "/doc/sales")
		if a := b.get(s.nodes[0], callback); a.status != http.StatusSeeOther || b.cookies[passCookie] == "" {
			t.Fatalf("the callback = %d %s, want 303 and a sign-in cookie", a.status, a.body)
		}
		asked := 0
		s.provider.Serve = func(_ http.ResponseWriter, r *http.Request) bool { asked++; return false }
		first := b.cookies[passCookie]
		if a := b.get(s.nodes[0], callback); a.status != http.StatusSeeOther || a.header.Get("Location") != signInURL+"/doc/sales" ||
			b.cookies[passCookie] != first || asked > 0 {
			t.Errorf("the second time, the provider was asked %d times: %d %v, want no call, the same cookie and a redirect to the page",
				asked, a.status, a.header)
		}
		s.provider.Serve = nil
		delete(b.cookies, passCookie) // simulate an attacker who finds the callback URL in the browser's history
		if a := b.get(s.nodes[0], callback); a.status != http.StatusSeeOther ||
			!strings.HasPrefix(a.header.Get("Location"), s.provider.Issuer) || b.cookies[passCookie] != "" {
			t.Errorf("the used callback without a sign-in cookie = %d %v, want a new redirect to the provider", a.status, a.header)
		}
	})
}

// TestInvalidCodesCauseFewProviderCalls checks that invalid codes cause only a limited number of calls to the provider, and that
// other users can still sign in.
func TestInvalidCodesCauseFewProviderCalls(t *testing.T) {
	signInBubble(t, 1, func(s *signInCluster) {
		b, ada := s.browser(), s.browser()
		defer b.closeConnections()
		defer ada.closeConnections()
		begun, err := url.Parse(b.get(s.nodes[0], "/", "Accept", "text/html").header.Get("Location"))
		testkit.OK(t, err)
		asked := 0
		s.provider.Serve = func(_ http.ResponseWriter, r *http.Request) bool {
			if r.URL.Path == "/token" {
				asked++
			}
			return false
		}
		answer := "/usher/sign-in/callback?state=" + begun.Query().Get("state")
		if a := b.get(s.nodes[0], answer); a.code != "sign_in_answer" || asked > 0 {
			t.Errorf("without a code: %s after %d calls to the provider, want sign_in_answer after none", a.code, asked)
		}
		kept := maps.Clone(b.cookies)
		if b.get(s.nodes[0], answer+"&code=bad"); asked != 1 {
			t.Errorf("the provider was asked %d times, want once", asked)
		}
		if b.get(s.nodes[0], answer+"&code=bad"); asked != 1 {
			t.Error("the login cookie was accepted twice")
		}
		for range 100 {
			b.cookies = maps.Clone(kept)
			b.get(s.nodes[0], answer+"&code=bad")
		}
		if a := b.get(s.nodes[0], answer+"&code=bad"); a.status != http.StatusTooManyRequests || asked != failuresAtOnce {
			t.Errorf("the provider was called %d times and the last response is %d, want failuresAtOnce and 429", asked, a.status)
		}
		time.Sleep(time.Minute)
		s.signIn(ada, "ada")
	})
}

// TestPlantedSignInCookiesAreIgnored checks that cookies that another host or a network attacker could plant are ignored.
func TestPlantedSignInCookiesAreIgnored(t *testing.T) {
	signInBubble(t, 1, func(s *signInCluster) {
		b := s.browser()
		defer b.closeConnections()
		s.signIn(b, "mallory")
		value := b.cookies[passCookie]
		for name, want := range map[string]int{
			cookie.Pass: 401, passCookie + crossSuffix: 401, "usher": 401, hostPrefix + cookie.Login(0): 401,
			hostPrefix + cookie.Console: 401, passCookie: 200,
		} {
			b.cookies = map[string]string{name: value}
			if a := b.get(s.nodes[0], "/data"); a.status != want {
				t.Errorf("%s: %d, want %d", name, a.status, want)
			}
		}
		for name, value := range map[string]string{
			"changed": value[:len(value)-12] + "AAAAAAAAAAAA", "another kind": s.sealed(pass.Begun), "empty": "",
		} {
			b.cookies = map[string]string{passCookie: value}
			if a := b.get(s.nodes[0], "/data"); a.status != 401 {
				t.Errorf("the sign-in cookie %q gets %d, want 401", name, a.status)
			}
		}
	})
}

// TestReplacementSessionIsNotSharedBetweenUsers checks that the replacement of an ended session is not shared with another user who
// has the same cookie.
func TestReplacementSessionIsNotSharedBetweenUsers(t *testing.T) {
	signInBubble(t, 1, func(s *signInCluster) {
		nd, ada, mallory := s.nodes[0], s.browser(), s.browser()
		defer ada.closeConnections()
		defer mallory.closeConnections()
		s.signIn(mallory, "mallory")
		nd.door.CloseSession(nd.door.Sessions(nil)[0].ID, ending.Closed)
		s.signIn(ada, "ada")
		ada.cookies[cookieName] = mallory.cookies[cookieName]
		hers := ada.ok(nd, "/").seen.Header.Get(fieldSession)
		_, err := ada.do(nd, http.MethodPost, "/usher/sign-out", "")
		testkit.OK(t, err)
		time.Sleep(2 * time.Second)
		if mallory.ok(nd, "/").seen.Header.Get(fieldSession) == hers {
			t.Error("mallory's request reached the engine in ada's session")
		}
	})
}

// sealed returns valid sign-in data that is sealed as the given kind.
func (s *signInCluster) sealed(kind pass.Kind) string {
	p := pass.Pass{ID: 1, Host: "app.example.test", Provider: "corp", Subject: "a", Name: "ada", At: time.Now()}
	b, err := p.Encode()
	testkit.OK(s.t, err)
	text, err := s.nodes[0].door.passes.Seal(kind, b)
	testkit.OK(s.t, err)
	return text
}

func TestEnginesCannotSetSignInCookies(t *testing.T) {
	signInBubble(t, 2, func(s *signInCluster) {
		for _, nd := range s.nodes {
			nd.engine.on(func(w http.ResponseWriter, _ *http.Request) {
				for _, name := range []string{
					passCookie, cookie.Pass, " =" + cookie.Pass, hostPrefix + cookie.Login(0), "own", "usher-own",
				} {
					w.Header().Add("Set-Cookie", name+"=planted; Path=/; Secure")
				}
			})
		}
		b := s.browser()
		defer b.closeConnections()
		s.signIn(b, "ada")
		for i := range 6 { // repeat to cover the fast path
			got := b.ok(s.nodes[i%2], "/").header["Set-Cookie"]
			if want := []string{"own=planted; Path=/; Secure", "usher-own=planted; Path=/; Secure"}; !slices.Equal(got, want) {
				t.Errorf("request %d sets %q, want only the engine's own cookies", i, got)
			}
		}
	})
}

// TestEnginesGetSignedInUserInHeader checks that engines get the user in the configured header, whatever the client sends in it.
func TestEnginesGetSignedInUserInHeader(t *testing.T) {
	signInBubble(t, 2, func(s *signInCluster) {
		s.change(func(c *Settings) {
			c.Assertion = Assert([]string{"X-Who"}, func(user []byte, _ string) []byte { return user }, nil)
		})
		var got []string
		for _, nd := range s.nodes {
			nd.engine.on(func(_ http.ResponseWriter, r *http.Request) { got = append(got, strings.Join(r.Header["X-Who"], "|")) })
		}
		b := s.browser()
		defer b.closeConnections()
		s.signIn(b, "ada")
		for i := range 6 {
			b.get(s.nodes[i%2], "/", "X-Who", "root")
		}
		if want := slices.Repeat([]string{"ada"}, 7); !slices.Equal(got, want) {
			t.Errorf("the engines got the users %q, want ada seven times", got)
		}
	})
}

// TestSignedInResponsesArePrivate checks that responses are private if sign-in is required, and unchanged if the site is open.
func TestSignedInResponsesArePrivate(t *testing.T) {
	signInBubble(t, 2, func(s *signInCluster) {
		for _, nd := range s.nodes {
			nd.engine.on(func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path == "/logo.png" {
					w.Header()["Cache-Control"] = []string{"max-age=3600", "public"}
					w.Header().Set("CDN-Cache-Control", "max-age=60")
				}
			})
		}
		b := s.browser()
		defer b.closeConnections()
		s.signIn(b, "ada")
		check := func(path, want, cdn string) {
			t.Helper()
			for i := range 4 { // repeat to cover the fast path
				h := b.ok(s.nodes[i%2], path).header
				if got := strings.Join(h["Cache-Control"], ", "); got != want || h.Get("CDN-Cache-Control") != cdn {
					t.Errorf("%s, request %d: Cache-Control %q and CDN-Cache-Control %q, want %q and %q",
						path, i, got, h.Get("CDN-Cache-Control"), want, cdn)
				}
			}
		}
		check("/", "private", "")
		check("/logo.png", "private, max-age=3600", "")
		s.change(func(c *Settings) {
			open := *c.SignIn
			open.Open = true
			c.SignIn = &open
		})
		check("/logo.png", "max-age=3600, public", "max-age=60")
	})
}

func TestSignInCookieIsBoundToHostAndProvider(t *testing.T) {
	signInBubble(t, 1, func(s *signInCluster) {
		s.change(func(c *Settings) {
			own := *c
			own.Application = ApplicationSettings{Name: "wiki", Hosts: []string{"wiki.example"}}
			own.SignIn = s.settings("https://wiki.example", oidc.Everybody)
			c.AddApplications([]*Settings{&own}, func(string) string { return "wiki" })
		})
		p := pass.Pass{ID: 1, Provider: "corp", Subject: "a", Name: "ada", At: time.Now()}
		for _, c := range []struct {
			host, provider string
			want           int
		}{{"wiki.example", "corp", 200}, {"app.example.test", "corp", 401}, {"wiki.example", "other", 401}} {
			p.Host, p.Provider = c.host, c.provider
			text, err := s.nodes[0].door.sealPass(&p)
			testkit.OK(t, err)
			b := s.browser()
			b.host, b.cookies[passCookie] = "wiki.example", text
			if a := b.get(s.nodes[0], "/data"); a.status != c.want {
				t.Errorf("a cookie for %s by %s gets %d %s, want %d", c.host, c.provider, a.status, a.body, c.want)
			}
			b.closeConnections()
		}
	})
}

func TestSignInNeverRedirectsToAnotherHost(t *testing.T) {
	signInBubble(t, 1, func(s *signInCluster) {
		for path, want := range map[string]string{
			"//evil.example/x": "//evil.example/x", "/\\evil.example": "/\\evil.example", "/%2F/evil.example": "/%2F/evil.example",
			"/@evil.example": "/@evil.example", "/" + strings.Repeat("x", pass.MaxPath): "/",
		} {
			raw, err := s.raw(s.nodes[0], "GET "+path+" HTTP/1.1\r\nHost: app.example.test\r\nAccept: text/html\r\n\r\n")
			testkit.OK(t, err)
			if raw.status != http.StatusSeeOther {
				t.Errorf("GET %.40s = %d, want 303", path, raw.status)
				continue
			}
			b := s.browser()
			for _, c := range (&http.Response{Header: raw.header}).Cookies() {
				b.cookies[c.Name] = c.Value
			}
			callback := strings.TrimPrefix(s.visitProvider(raw.header.Get("Location")), signInURL)
			if got := b.get(s.nodes[0], callback).header.Get("Location"); got != signInURL+want {
				t.Errorf("%.40s leads to %.80s, want %.80s", path, got, signInURL+want)
			}
			if u, err := url.Parse(signInURL + want); err == nil && u.Host != "app.example.test" {
				t.Errorf("the path %s names the host %s, want app.example.test", want, u.Host)
			}
			b.closeConnections()
		}
	})
}

func TestUserOutsideAllowedGroupsIsRefusedDespiteProviderAccount(t *testing.T) {
	signInBubble(t, 1, func(s *signInCluster) {
		b := s.browser()
		defer b.closeConnections()
		s.change(func(c *Settings) { c.SignIn = s.settings(signInURL, "group:admins") })
		a, _ := s.open(b, "/", s.nodes[0])
		if a.status != http.StatusForbidden || a.code != "sign_in_not_allowed" || b.cookies[passCookie] != "" {
			t.Errorf("a user outside the allowed group gets %d %s %v, want 403 sign_in_not_allowed without a sign-in cookie",
				a.status, a.code, b.cookies)
		}
		s.provider.User = nil
		if a, _ := s.open(b, "/", s.nodes[0]); a.code != "sign_in_refused" {
			t.Errorf("a user who cancels gets %d %s, want sign_in_refused", a.status, a.code)
		}
	})
}

// TestFailingSignInStopsAfterThreeTries checks that lost cookies and repeatedly invalid responses end on an error page instead of a
// redirect loop.
func TestFailingSignInStopsAfterThreeTries(t *testing.T) {
	for name, forget := range map[string]func(*browser){
		"no cookies":  func(b *browser) { b.cookies = map[string]string{} },
		"no pass":     func(b *browser) { delete(b.cookies, passCookie) },
		"wrong nonce": func(*browser) {},
	} {
		signInBubble(t, 1, func(s *signInCluster) {
			if name == "wrong nonce" {
				s.provider.Change = func(_, claims map[string]any) { claims["nonce"] = "other" }
			}
			b := s.browser()
			defer b.closeConnections()
			at := "/"
			for range 20 {
				a := b.get(s.nodes[0], at, "Accept", "text/html")
				if forget(b); a.status != http.StatusSeeOther {
					want := "sign_in_cookies"
					if name == "wrong nonce" {
						want = "sign_in_provider"
					}
					if a.code != want || s.provider.Logins != maxTries {
						t.Errorf("%s: %d %s after %d logins, want %s after %d", name, a.status, a.code, s.provider.Logins, want, maxTries)
					}
					return
				}
				if at = a.header.Get("Location"); strings.HasPrefix(at, s.provider.Issuer) {
					at = s.visitProvider(at)
				}
				at = strings.TrimPrefix(at, signInURL)
			}
			t.Errorf("%s: the redirects do not end", name)
		})
	}
}

// TestCookieWithRetiredKeyGets401AndWithNewerKeyGets503 checks that keys known to a removed node become invalid, and that a key
// that has not reached a door yet does not force a new sign-in.
func TestCookieWithRetiredKeyGets401AndWithNewerKeyGets503(t *testing.T) {
	signInBubble(t, 1, func(s *signInCluster) {
		b := s.browser()
		defer b.closeConnections()
		s.signIn(b, "ada")
		s.keys.Store(&[]Key{{ID: 4, Key: [32]byte{4}}})
		fresh := s.browser() // a new connection has an empty cache
		defer fresh.closeConnections()
		maps.Copy(fresh.cookies, b.cookies)
		for who, b := range map[string]*browser{"the same connection": b, "another one": fresh} {
			if a := b.get(s.nodes[0], "/data"); a.status != http.StatusUnauthorized {
				t.Errorf("%s: a cookie with a retired key gets %d, want 401", who, a.status)
			}
		}
		s.keys.Store(&[]Key{{ID: 2, Key: [32]byte{2}}})
		if a := b.get(s.nodes[0], "/", "Accept", "text/html"); a.status != http.StatusServiceUnavailable || retryAfter(a) != 1 {
			t.Errorf("a cookie with a key that has not arrived gets %d %v, want 503 and Retry-After 1", a.status, a.header)
		}
	})
}

// TestOnlyPageLoadsAreRecheckedWithProvider checks that after an hour, only page loads are rechecked with the provider. While it is
// unreachable, the user continues until the cookie expires.
func TestOnlyPageLoadsAreRecheckedWithProvider(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	signInBubble(t, 2, func(s *signInCluster) {
		s.change(func(c *Settings) {
			short := *c.SignIn
			short.Life = 3 * time.Hour // short, because simulating the doors' sweeps is slow
			c.SignIn = &short
		})
		b := s.browser()
		defer b.closeConnections()
		session := s.signIn(b, "ada").seen.Header.Get(fieldSession)
		first := b.cookies[passCookie]
		time.Sleep(25 * time.Minute)
		b.ok(s.nodes[0], "/")
		time.Sleep(25 * time.Minute)
		b.ok(s.nodes[0], "/")
		// A recheck is due, but scripts continue, and so do pages while the provider is down.
		time.Sleep(11 * time.Minute)
		b.ok(s.nodes[0], "/data", "Sec-Fetch-Dest", "empty")
		s.down.Store(true)
		b.ok(s.nodes[0], "/doc/sales", "Accept", "text/html")
		if b.cookies[passCookie] != first {
			t.Error("the sign-in cookie changed while the provider was down")
		}
		// Once the provider is back, the next page renews the cookie and keeps the session.
		s.down.Store(false)
		time.Sleep(10 * time.Second)
		a, _ := s.open(b, "/doc/sales", s.nodes[1], s.nodes[0])
		if a.status != http.StatusOK || b.cookies[passCookie] == first || s.provider.Logins != 2 {
			t.Fatalf("the recheck = %d after %d logins, want 200 and a new cookie after 2", a.status, s.provider.Logins)
		}
		if got := a.seen.Header.Get(fieldSession); got != session {
			t.Error("the session was lost")
		}
		// Without further page loads, the sign-in expires.
		for range 8 {
			time.Sleep(25 * time.Minute)
			if a := b.get(s.nodes[0], "/data"); a.status != http.StatusOK {
				if a.status != http.StatusUnauthorized {
					t.Errorf("GET after the sign-in's life = %d, want 401", a.status)
				}
				return
			}
		}
		t.Error("the sign-in cookie never expired")
	})
}

// TestStrictSignInEndsAfterMissedRecheck checks that a sign-in ends ten minutes after a missed recheck.
func TestStrictSignInEndsAfterMissedRecheck(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	signInBubble(t, 2, func(s *signInCluster) {
		s.change(func(c *Settings) {
			strict := *c.SignIn
			strict.Strict, strict.Recheck = true, time.Minute
			c.SignIn = &strict
		})
		for _, nd := range s.nodes {
			nd.engine.on(echoAt("/ws"))
		}
		idle, busy := s.browser(), s.browser()
		defer idle.closeConnections()
		defer busy.closeConnections()
		s.signIn(idle, "ada")
		s.signIn(busy, "ada")
		w, _, err := idle.dial(s.nodes[0], "/ws")
		testkit.OK(t, err)
		time.Sleep(10 * time.Minute)
		w.say(t, "hello")
		idle.ok(s.nodes[1], "/data")
		s.open(busy, "/", s.nodes...)
		synctest.Sleep(time.Minute + 2*time.Second)
		if len(w.code) == 0 {
			t.Error("the WebSocket is still open")
		}
		if a := idle.get(s.nodes[1], "/data"); a.status != http.StatusUnauthorized {
			t.Errorf("a script: %d, want 401", a.status)
		}
		busy.ok(s.nodes[1], "/data")
	})
}

// echoAt has a WebSocket at one path, and empty pages elsewhere.
func echoAt(path string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == path {
			echo(w, r)
		}
	}
}

func TestEnginesGetOnlyConfiguredGroups(t *testing.T) {
	signInBubble(t, 2, func(s *signInCluster) {
		s.change(func(c *Settings) {
			c.Assertion = Assert([]string{"X-Groups"}, func(_ []byte, groups string) []byte {
				return []byte(strings.ReplaceAll(groups, "\n", ";"))
			}, nil).WithGroups([]string{"board", "finance", "sales"})
		})
		s.provider.User = map[string]any{"sub": "a", "preferred_username": "ada", "groups": []string{"Sales", "union", "/finance"}}
		b := s.browser()
		defer b.closeConnections()
		s.open(b, "/", s.nodes...)
		for i := range 4 { // repeat to cover the fast path
			if got := b.ok(s.nodes[i%2], "/").seen.Header.Get("X-Groups"); got != "finance;sales;" {
				t.Errorf("request %d: X-Groups is %q, want finance;sales;", i, got)
			}
		}
	})
}

// TestCacheableIdentityHeaderIsComputedOncePerConnection checks that a header value declared with AssertionSettings.Lasting is
// computed once per connection and cookie, and again after the settings change.
func TestCacheableIdentityHeaderIsComputedOncePerConnection(t *testing.T) {
	signInBubble(t, 1, func(s *signInCluster) {
		b := s.browser()
		defer b.closeConnections()
		s.signIn(b, "ada")
		for _, domain := range []string{"@before", "@after"} {
			var made atomic.Int32
			s.change(func(c *Settings) {
				c.Assertion = Assert([]string{"X-Who"}, func(user []byte, _ string) []byte {
					made.Add(1)
					return []byte(string(user) + domain)
				}, nil).Lasting()
			})
			for i := range 4 {
				if got := b.ok(s.nodes[0], "/").seen.Header.Get("X-Who"); got != "ada"+domain {
					t.Errorf("request %d: X-Who is %q, want ada%s", i, got, domain)
				}
			}
			if n := made.Load(); n != 1 {
				t.Errorf("the value for %s was computed %d times, want once", domain, n)
			}
		}
	})
}

// TestFailedRecheckAlsoSignsOutScripts checks that a failed recheck also signs out scripts with the same cookie, which are never
// rechecked.
func TestFailedRecheckAlsoSignsOutScripts(t *testing.T) {
	signInBubble(t, 1, func(s *signInCluster) {
		b, script := s.browser(), s.browser()
		defer b.closeConnections()
		defer script.closeConnections()
		s.change(func(c *Settings) { c.SignIn = s.settings(signInURL, "group:finance") })
		s.signIn(b, "ada")
		maps.Copy(script.cookies, b.cookies)
		time.Sleep(time.Hour)
		s.provider.Lock()
		s.provider.User["groups"] = []string{"sales"}
		s.provider.Unlock()
		if a, _ := s.open(b, "/", s.nodes[0]); a.code != "sign_in_not_allowed" || b.cookies[passCookie] != "" {
			t.Errorf("the recheck = %d %s %v, want sign_in_not_allowed without a sign-in cookie", a.status, a.code, b.cookies)
		}
		if a := script.get(s.nodes[0], "/data"); a.status != http.StatusUnauthorized {
			t.Errorf("a script with the same cookie gets %d, want 401", a.status)
		}
	})
}

// TestSigningInStartsANewSession checks that signing in starts a new session, because the old one may be planted, and that anonymous users
// cannot join a signed-in session.
func TestSigningInStartsANewSession(t *testing.T) {
	signInBubble(t, 2, func(s *signInCluster) {
		s.change(func(c *Settings) {
			open := *c.SignIn
			open.Open = true
			c.SignIn = &open
		})
		b, nobody := s.browser(), s.browser()
		defer b.closeConnections()
		defer nobody.closeConnections()
		planted := nobody.ok(s.nodes[0], "/").seen.Header.Get(fieldSession)
		b.cookies["usher"] = nobody.cookies["usher"]
		if a, _ := s.open(b, "/usher/sign-in", s.nodes[0]); a.status != http.StatusOK {
			t.Fatalf("the sign-in = %d %s, want 200", a.status, a.body)
		}
		own := b.ok(s.nodes[0], "/").seen.Header.Get(fieldSession)
		if own == planted {
			t.Error("ada is in the session that was planted")
		}
		nobody.cookies["usher"] = b.cookies["usher"]
		for i := range 4 {
			if got := nobody.ok(s.nodes[i%2], "/").seen.Header.Get(fieldSession); got == own {
				t.Errorf("request %d: an anonymous user is in ada's session", i)
			}
			nobody.cookies["usher"] = b.cookies["usher"]
		}
	})
}

// TestRestartedOwnerKeepsUsersSessionsApart checks that a restarted owner adopts a session only for its own user.
func TestRestartedOwnerKeepsUsersSessionsApart(t *testing.T) {
	signInBubble(t, 1, func(s *signInCluster) {
		b := s.browser()
		defer b.closeConnections()
		restart := func() {
			s.nodes[0].stop(t)
			s.start(s.nodes[0])
			time.Sleep(3 * time.Second)
		}
		session := func() session.ID { // compare full IDs: the test's random source restarts, so short IDs repeat
			b.ok(s.nodes[0], "/")
			return s.nodes[0].door.Sessions(nil)[0].ID
		}
		s.signIn(b, "ada")
		ada := session()
		restart()
		if session() != ada {
			t.Error("ada has lost her session")
		}
		restart()
		delete(b.cookies, passCookie) // the sign-in cookie has expired, but the session cookie remains
		s.signIn(b, "bob")
		if session() == ada {
			t.Error("bob is in ada's session")
		}
	})
}

// TestNewSignInDoesNotReviveSignedOutSessions checks that signing in again before the next sweep does not keep the signed-out
// sessions open.
func TestNewSignInDoesNotReviveSignedOutSessions(t *testing.T) {
	for door := range 2 { // the session is local to one of the doors
		signInBubble(t, 2, func(s *signInCluster) {
			for _, nd := range s.nodes {
				nd.engine.on(func(w http.ResponseWriter, r *http.Request) {
					if r.URL.Path == "/ws" {
						echo(w, r)
					}
				})
			}
			b, thief, nd := s.browser(), s.browser(), s.nodes[door]
			defer b.closeConnections()
			defer thief.closeConnections()
			s.signIn(b, "ada")
			maps.Copy(thief.cookies, b.cookies)
			w, _, err := thief.dial(nd, "/ws")
			testkit.OK(t, err)
			w.say(t, "hello")
			s.signOut(func(o *pass.SignOuts) { o.Users["ada"] = 10 })
			b.cookies[passCookie], err = nd.door.sealPass(&pass.Pass{
				ID: 99, Host: "app.example.test", Provider: "corp", Subject: "id of ada", Name: "ada", At: time.Now(), Revision: 10,
			})
			testkit.OK(t, err)
			b.ok(nd, "/")
			synctest.Sleep(2 * time.Second)
			select {
			case <-w.code:
			default:
				t.Errorf("at %s the thief's WebSocket is still open", nd.name)
			}
			s.signOut(func(o *pass.SignOuts) { o.All = 100 })
			time.Sleep(2 * time.Second)
		})
	}
}

// TestSigningInAsAnotherUserSignsOutTheFirst checks that the previous user is signed out and loses all open streams.
func TestSigningInAsAnotherUserSignsOutTheFirst(t *testing.T) {
	signInBubble(t, 1, func(s *signInCluster) {
		s.nodes[0].engine.on(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/ws" {
				echo(w, r)
			}
		})
		b, copied := s.browser(), s.browser()
		defer b.closeConnections()
		defer copied.closeConnections()
		s.signIn(b, "ada")
		copied.cookies[passCookie] = b.cookies[passCookie]
		w, _, err := b.dial(s.nodes[0], "/ws")
		testkit.OK(t, err)
		w.say(t, "hello")
		s.provider.Lock()
		s.provider.User = map[string]any{"sub": "id of bob", "preferred_username": "bob"}
		s.provider.Unlock()
		if a, _ := s.open(b, "/usher/sign-in", s.nodes[0]); a.status != http.StatusOK {
			t.Fatalf("bob's sign-in = %d %s, want 200", a.status, a.body)
		}
		synctest.Wait()
		select {
		case <-w.code:
		default:
			t.Error("ada's WebSocket is still open")
		}
		if a := copied.get(s.nodes[0], "/"); a.status != http.StatusUnauthorized {
			t.Errorf("ada's sign-in cookie gets %d, want 401", a.status)
		}
		if got := s.users(); !slices.Equal(got, []string{"bob"}) {
			t.Errorf("sessions of %q, want only bob's", got)
		}
		s.signOut(func(o *pass.SignOuts) { o.All = 100 })
		time.Sleep(2 * time.Second)
	})
}

// TestSignOutEndsAllCookiesSessionsAndStreams checks that signing out revokes all copies of the cookie and ends the sessions,
// WebSockets and streams at every door.
func TestSignOutEndsAllCookiesSessionsAndStreams(t *testing.T) {
	for name, signOut := range map[string]func(*signInCluster, *browser){
		"by the user": func(s *signInCluster, b *browser) {
			if a, err := b.do(s.nodes[0], http.MethodPost, "/usher/sign-out", ""); err != nil || a.status != http.StatusSeeOther ||
				b.cookies[passCookie] != "" {
				s.t.Errorf("sign-out = %d %v, %v; want 303 and the cookie deleted", a.status, a.header, err)
			}
		},
		"by the provider": func(s *signInCluster, _ *browser) {
			if a := s.logOut(s.provider.LogoutToken(map[string]any{"sub": "id of ada"})); a.status != http.StatusOK {
				s.t.Errorf("logout = %d %s, want 200", a.status, a.body)
			}
		},
		"by an operator": func(s *signInCluster, _ *browser) { s.signOut(func(o *pass.SignOuts) { o.Users["ada"] = 1 }) },
		"everybody":      func(s *signInCluster, _ *browser) { s.signOut(func(o *pass.SignOuts) { o.All = 1 }) },
	} {
		signInBubble(t, 2, func(s *signInCluster) {
			for _, nd := range s.nodes {
				nd.engine.on(func(w http.ResponseWriter, r *http.Request) {
					switch r.URL.Path {
					case "/ws":
						echo(w, r)
					case "/events":
						w.Header().Set("Content-Type", "text/event-stream")
						_, _ = io.WriteString(w, "data: 1\n\n")
						_ = http.NewResponseController(w).Flush()
						<-r.Context().Done()
					}
				})
			}
			b, thief := s.browser(), s.browser() // the thief has a copy of the sign-in cookie and a separate session
			defer b.closeConnections()
			defer thief.closeConnections()
			s.signIn(b, "ada")
			thief.cookies[passCookie] = b.cookies[passCookie]
			thief.ok(s.nodes[1], "/")
			var open []*webSocketClient
			ended := make(chan error, 4)
			for _, who := range []*browser{b, thief} {
				for _, nd := range s.nodes {
					w, _, err := who.dial(nd, "/ws")
					testkit.OK(t, err)
					w.say(t, "hello")
					open = append(open, w)
					resp, err := who.client.Do(func() *http.Request { r := who.request(nd, "/events"); r.Host = "app.example.test"; return r }())
					if err != nil || resp.StatusCode != http.StatusOK {
						t.Fatalf("open the event stream = %v, %v; want 200", resp, err)
					}
					go func() {
						_, err := io.Copy(io.Discard, resp.Body)
						_ = resp.Body.Close()
						ended <- err
					}()
				}
			}
			signOut(s, b)
			synctest.Sleep(2 * time.Second)
			for i, w := range open {
				select {
				case code := <-w.code:
					if code != websocket.StatusServiceRestart {
						t.Errorf("%s: WebSocket %d ends with %d, want 1012", name, i, code)
					}
				default:
					t.Errorf("%s: WebSocket %d is still open", name, i)
				}
			}
			if len(ended) != 4 {
				t.Errorf("%s: %d of 4 streams have ended", name, len(ended))
			}
			if n := s.sessions(); n != 0 {
				t.Errorf("%s: %d sessions are left, want none", name, n)
			}
			for _, nd := range s.nodes {
				if a := thief.get(nd, "/"); a.status != http.StatusUnauthorized {
					t.Errorf("%s: the copied cookie at %s gets %d, want 401", name, nd.name, a.status)
				}
			}
		})
	}
}

// TestSignInsWithSameClientKeyHaveSeparateSessions checks that two browsers of one user get separate sessions even if they have the
// same client key, so that a sign-out ends only its own browser's session.
func TestSignInsWithSameClientKeyHaveSeparateSessions(t *testing.T) {
	signInBubble(t, 1, func(s *signInCluster) {
		s.change(func(c *Settings) { c.Session.ClientKeyQuery = "client" })
		s.nodes[0].engine.on(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/ws" {
				echo(w, r)
			}
		})
		one, two := s.browser(), s.browser()
		defer one.closeConnections()
		defer two.closeConnections()
		s.signIn(one, "ada")
		delete(one.cookies, "usher")
		w, _, err := one.dial(s.nodes[0], "/ws?client=office")
		testkit.OK(t, err)
		w.say(t, "hello")
		s.signIn(two, "ada")
		delete(two.cookies, "usher")
		two.ok(s.nodes[0], "/?client=office")
		if a, err := one.do(s.nodes[0], http.MethodPost, "/usher/sign-out", ""); err != nil || a.status != http.StatusSeeOther {
			t.Fatalf("sign-out = %d, %v; want 303", a.status, err)
		}
		synctest.Sleep(2 * time.Second)
		select {
		case <-w.code:
		default:
			t.Error("the WebSocket is still open")
		}
		two.ok(s.nodes[0], "/?client=office")
		s.signOut(func(o *pass.SignOuts) { o.All = 100 })
		time.Sleep(2 * time.Second)
	})
}

// TestSignOutNeedsSameOriginAndIsRetried checks that another site cannot sign a user out, and that the final page does not redirect.
func TestSignOutNeedsSameOriginAndIsRetried(t *testing.T) {
	signInBubble(t, 1, func(s *signInCluster) {
		b := s.browser()
		defer b.closeConnections()
		s.signIn(b, "ada")
		if a := b.get(s.nodes[0], "/usher/sign-out", "Sec-Fetch-Site", "cross-site"); a.status != http.StatusOK ||
			!strings.Contains(a.body, `<form method="post">`) {
			t.Errorf("by a link: %d %s, want a confirmation form", a.status, a.body)
		}
		if a, _ := b.do(s.nodes[0], http.MethodPost, "/usher/sign-out", "",
			"Sec-Fetch-Site", "cross-site"); a.status != http.StatusForbidden {
			t.Errorf("by another site: %d, want 403", a.status)
		}
		b.ok(s.nodes[0], "/")
		copied := b.cookies[passCookie]
		s.deaf.Store(true) // the cluster has no quorum
		a, _ := b.do(s.nodes[0], http.MethodPost, "/usher/sign-out", "")
		page := b.get(s.nodes[0], a.header.Get("Location"))
		if page.status != http.StatusOK || !strings.Contains(page.body, "as soon as possible") ||
			!strings.Contains(page.body, `href="https://corp.example/end?client_id=usher"`) {
			t.Errorf("the signed-out page without a quorum = %d %s, want a notice of the delay and a link to the provider",
				page.status, page.body)
		}
		b.cookies[passCookie] = copied // repeat the sign-out with the same cookie
		for range 3 {
			if a, err := b.do(s.nodes[0], http.MethodPost, "/usher/sign-out", ""); err != nil ||
				!strings.HasSuffix(a.header.Get("Location"), "?later") {
				t.Errorf("repeated sign-out = %d %v, %v; want a redirect to ?later", a.status, a.header, err)
			}
			b.cookies[passCookie] = copied
		}
		s.asked.Store(0)
		time.Sleep(2*signOutRetry + time.Second)
		if n := s.asked.Load(); n != 2 {
			t.Errorf("the cluster was asked %d times in two retry intervals, want 2", n)
		}
		s.deaf.Store(false)
		time.Sleep(2 * signOutRetry)
		if len(s.outs.Load().Passes) != 1 {
			t.Error("the sign-out was forgotten")
		}
	})
}

func TestProviderOutageShowsPageThatNamesIt(t *testing.T) {
	signInBubble(t, 1, func(s *signInCluster) {
		b := s.browser()
		defer b.closeConnections()
		s.down.Store(true)
		if a := b.get(s.nodes[0], "/", "Accept", "text/html"); a.status != http.StatusServiceUnavailable ||
			!strings.Contains(a.body, "provider corp") {
			t.Errorf("GET during the outage = %d %s, want 503 with the provider's name", a.status, a.body)
		}
	})
}

func TestSignedInRequestsAllocateNothing(t *testing.T) {
	testtier.SkipUnderRace(t, "the race detector allocates memory")
	settings := DefaultSettings()
	settings.SignIn = &signin.Settings{Name: "corp", URL: "https://app", Life: time.Hour, Recheck: time.Hour}
	outs := &pass.SignOuts{}
	p := newPairWith(t, func(c *Config) {
		c.Settings = func() *Settings { return settings }
		c.PassKeys = func() []Key { return keyRing }
		c.SignOuts = func() *pass.SignOuts { return outs }
	})
	value, err := p.doors[0].sealPass(&pass.Pass{ID: 1, Host: "app", Provider: "corp", Subject: "1", Name: "ada", At: time.Now()})
	testkit.OK(t, err)
	for at, where := range []string{"remote", "local"} {
		v := p.visitorWith(t, at, "", "Cookie: "+passCookie+"="+value+"\r\n")
		// Browsers send a single Cookie header.
		v.request = bytes.Replace(v.request, []byte("\r\nCookie: "+passCookie), []byte("; "+passCookie), 1)
		if n := v.allocations(); n > 0 {
			t.Errorf("%s: %v allocations for a request, want none", where, n)
		}
	}
	if got := p.doors[1].Sessions(nil); len(got) != 2 || got[0].User != "ada" {
		t.Errorf("the sessions are %+v, want two of ada", got)
	}
}

// sealPass returns the value of a sign-in cookie for p.
func (d *Door) sealPass(p *pass.Pass) (string, error) {
	plain, err := p.Encode()
	if err != nil {
		return "", err
	}
	return d.passes.Seal(pass.SignedIn, plain)
}
