package door

import (
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/wire/http1"
)

func TestOnlyTrustedProxyMaySendIdentityHeaders(t *testing.T) {
	known := []string{
		"X-Forwarded-User", "X-Forwarded-Email", "X-WEBAUTH-USER", "X-WebAuth-Role", "Remote-User", "Remote-Groups", "X-Remote-User",
		"Shiny-Server-Credentials", "RStudio-Connect-Credentials", "X-Auth-Request-User", "X-authentik-username", "X-Pomerium-Claim-Email",
		"Cf-Access-Authenticated-User-Email", "X-Amzn-Oidc-Identity", "X-Goog-Authenticated-User-Email", "X-MS-CLIENT-PRINCIPAL-NAME",
		"MS-ASPNETCORE-WINAUTHTOKEN", "Tailscale-User-Login", "X-Streamlit-User", "X-Qlik-User", "SM-User",
		"OIDC-Claim-Sub", "X-SSL-Client-S-DN",
	}
	harmless := []string{
		"Accept", "User-Agent", "Referer", "Cache-Control", "Sec-Fetch-Site", "X-Requested-With", "X-CSRF-Token",
		"X-Auth-Token", "X-User-Id",
		"X-Qlik-Xrfkey", "X-XSRFToken", "Cf-Access-Jwt-Assertion", "X-Scope-Orgid", "If-None-Match", "Remote", "X", "X-", "Re",
	}
	fromProxies := []string{"X-Forwarded-Port", "X-Forwarded-Prefix", "X-Forwarded-Server"}
	for _, c := range []struct {
		name     string
		trusted  bool
		identity IdentitySettings
		user     UserSettings
		sent     []string
		want     bool // the engine receives the sent headers
	}{
		{"a stranger's", false, IdentitySettings{Trusted: true}, UserSettings{}, known, false},
		{"a stranger's, in a new cluster", false, IdentityHeaders(), UserSettings{}, known, false},
		{"a stranger's, although named", false, IdentityHeaders(known...), UserSettings{}, known, false},
		{"a stranger's of a name that only the settings know", false, IdentityHeaders("X-Acme-Sso"), UserSettings{}, []string{"X-Acme-Sso", "x.acme.sso"}, false},
		{"a stranger's in the user's header", false, IdentityHeaders(), UserHeader("X-Acme-User", true), []string{"X-Acme-User", "X.Acme.User"}, false},
		{"a stranger's token", false, IdentityHeaders(), UserHeader("X-Auth-Request-Access-Token", false), []string{"X-Auth-Request-Access-Token"}, true},
		{"a stranger's harmless ones", false, IdentityHeaders(), UserSettings{}, harmless, true},
		{"a stranger's word on the proxy", false, IdentityHeaders(), UserSettings{}, fromProxies, false},
		{"a proxy's, as ever", true, IdentitySettings{Trusted: true}, UserSettings{}, append(known, "X.Forwarded.User", "X_Remote_User"), true},
		{"a proxy's, of which nobody says that it writes them", true, IdentityHeaders(), UserSettings{}, known, false},
		{"a proxy's, as the settings name them", true, IdentityHeaders("remote-user", "X-Forwarded-Email"), UserSettings{}, []string{"Remote-User", "X-Forwarded-Email"}, true},
		{"the same in a form that the proxy does not write", true, IdentityHeaders("Remote-User"), UserSettings{}, []string{"Remote_User", "Remote.User"}, false},
		{"a proxy's user", true, IdentityHeaders(), UserHeader("X-Forwarded-User", true), []string{"X-Forwarded-User"}, true},
		{"another form of a proxy's user", true, IdentityHeaders(), UserHeader("X-Acme-User", true), []string{"X.Acme.User", "X_Acme_User"}, false},
		{"a proxy's harmless ones", true, IdentityHeaders(), UserSettings{}, slices.Concat(harmless, fromProxies), true},
		{"a proxy speaks as an agent", true, IdentitySettings{Trusted: true}, UserSettings{}, []string{"X-Usher-Session", "X.Usher.Session", "x_usher_door"}, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			h := newHeadReader("10.1.1.1")
			if h.settings.Identity, h.settings.User = c.identity, c.user; c.trusted {
				h.settings.TrustedNetworks = prefixes("10.0.0.0/8")
			}
			for _, name := range c.sent {
				got := h.read(t, "GET / HTTP/1.1\r\nHost: a\r\n"+name+": root\r\n\r\n").sent(t)
				if _, there := got[http.CanonicalHeaderKey(name)]; there != c.want {
					t.Errorf("the engine sees %s: %v, want %v", name, there, c.want)
				}
			}
		})
	}
	// Alternative spellings that PHP, CGI and WSGI treat as the same names.
	h := newHeadReader("10.1.1.1")
	h.settings.Identity = IdentityHeaders()
	for _, name := range slices.Concat(known, fromProxies[:0], []string{
		"X-Forwarded-For", "X-Real-IP", "X-Usher-Session", "X-Request-Id",
	}) {
		for _, mark := range []string{".", "_", "~", "+", "!", "|"} {
			form := strings.ReplaceAll(name, "-", mark)
			if got := h.read(t, "GET / HTTP/1.1\r\nHost: a\r\n"+form+": root\r\n\r\n").sent(t); len(got[http.CanonicalHeaderKey(form)]) > 0 {
				t.Errorf("the engine sees %s, want it dropped", form)
			}
		}
	}
}

// TestDroppedIdentityHeaderIsLoggedOnce checks that a dropped identity header is logged once per change of the settings.
func TestDroppedIdentityHeaderIsLoggedOnce(t *testing.T) {
	var log bytes.Buffer
	h := newHeadReader("10.1.1.1")
	h.door.log = zerolog.New(&log)
	for i, c := range []struct {
		trusted bool
		head    string
		want    int // number of log lines
	}{
		{false, "Remote-User: root\r\n", 0}, {true, "Accept: */*\r\nX.Remote.User: root\r\n", 0},
		{true, "Accept: */*\r\nRemote-User: ada\r\n", 1}, {true, "", 0},
	} {
		h.settings = DefaultSettings()
		if h.settings.Identity = IdentityHeaders(); c.trusted {
			h.settings.TrustedNetworks = prefixes("10.0.0.0/8")
		}
		for range 3 {
			h.read(t, "GET / HTTP/1.1\r\nHost: a\r\n"+c.head+"\r\n").free()
		}
		if got := strings.Count(log.String(), `"header":"Remote-User"`); got != c.want || strings.Count(log.String(), "\n") != c.want {
			t.Errorf("case %d: the log has %s, want %d lines about Remote-User", i, log.String(), c.want)
		}
		log.Reset()
	}
}

func TestIdentityHeadersAreRemovedFromTrailers(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		for _, nd := range s.nodes {
			nd.engine.on(func(w http.ResponseWriter, r *http.Request) {
				buf := make([]byte, 64)
				for {
					if _, err := r.Body.Read(buf); err != nil {
						break
					}
				}
				if len(r.Trailer) > 0 {
					t.Errorf("the engine sees the trailers %v, want none", r.Trailer)
				}
			})
		}
		for range 4 {
			a, err := s.raw(s.nodes[0], "POST / HTTP/1.1\r\nHost: a\r\nTrailer: Remote-User\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n0\r\nRemote-User: root\r\n\r\n")
			if err != nil || a.status != http.StatusOK {
				t.Fatalf("POST with trailers = %d, %v; want 200", a.status, err)
			}
		}
	})
}

// headEngine records the headers of the last request.
type headEngine struct {
	bareEngine
	last atomic.Pointer[string]
}

func newHeadEngine(tb testing.TB) *headEngine {
	e := &headEngine{bareEngine: bareEngine{listen(tb)}}
	go func() {
		for {
			c, err := e.l.Accept()
			if err != nil {
				return
			}
			go func() {
				defer c.Close()
				for {
					head, err := readHead(c)
					if err != nil {
						return
					}
					e.last.Store(&head)
					if _, err := io.WriteString(c, cleanAnswer); err != nil {
						return
					}
				}
			}()
		}
	}()
	return e
}

func (e *headEngine) Dial(ctx context.Context) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "tcp", e.Host())
}

// assertTold returns settings that send "told NAME" in the named headers, and nothing for eve.
func assertTold(names ...string) AssertionSettings {
	known := map[string][]byte{"ada": []byte("told ada")}
	return Assert(names, func(user []byte, _ string) []byte { return known[string(user)] }, nil)
}

// forgedForms returns spellings that some engines treat as equal to name.
func forgedForms(name string) []string {
	forms := []string{name, strings.ToLower(name), strings.ToUpper(name)}
	for _, mark := range []string{"_", ".", "~", "+", "!", "|"} {
		forms = append(forms, strings.ReplaceAll(name, "-", mark), strings.ToUpper(strings.Replace(name, "-", mark, 1)))
	}
	return forms
}

// TestClientsCannotForgeTheDoorsIdentityHeaders checks that only the door can set the identity headers, for every user, sender and path.
func TestClientsCannotForgeTheDoorsIdentityHeaders(t *testing.T) {
	names := []string{"X-WEBAUTH-USER", "Shiny-Server-Credentials", "Authorization", "X-Acme-Login-Name"}
	cert, pool := certificate(t)
	for _, trusted := range []bool{false, true} {
		engine := newHeadEngine(t)
		p := newPairWithEngine(t, engine, func(c *Config) {
			set := *c.Settings()
			set.User, set.Assertion = UserHeader("X-Token", false), assertTold(names...)
			if trusted { // as in a cluster that accepts all identity headers from its proxies
				set.TrustedNetworks = prefixes("127.0.0.0/8")
				set.Identity = IdentitySettings{Trusted: true}
			}
			c.Settings, c.Identify = func() *Settings { return &set }, identifyByWord
			c.TLS = &tls.Config{Certificates: []tls.Certificate{cert}, MinVersion: tls.VersionTLS12}
		})
		for _, way := range []struct {
			name   string
			http2  bool
			fast   bool
			fields map[string]string
		}{
			{"fast path", false, true, nil},
			{"slow path", false, false, map[string]string{"Te": "trailers"}},
			{"HTTP/2", true, true, nil},
			{"HTTP/2, slow path", true, false, map[string]string{"Te": "trailers"}},
			{"WebSocket", false, false, map[string]string{"Connection": "Upgrade", "Upgrade": "websocket", "Sec-WebSocket-Version": "13", "Sec-WebSocket-Key": "dGhlIHNhbXBsZSBub25jZQ=="}},
		} {
			for at := range p.users {
				for _, user := range []string{"", "ada", "eve"} {
					name := fmt.Sprintf("%s, door %d, trusted %v, user %q", way.name, at, trusted, user)
					client := secureClient(p, at, pool, way.http2)
					ask := func(cookie string, fields map[string]string) *http.Response {
						r, err := http.NewRequest(http.MethodGet, "https://"+p.users[at].Addr().String()+"/doc/sales", nil)
						testkit.OK(t, err)
						for name, value := range fields {
							r.Header.Set(name, value)
						}
						r.Header.Set("User-Agent", "Mozilla/5.0") // A program would get no cookie.
						if user != "" {
							r.Header.Set("X-Token", user)
						}
						if cookie != "" {
							r.Header.Set("Cookie", cookie)
						}
						for _, name := range names {
							for _, form := range forgedForms(name) {
								r.Header[form] = []string{"root", "root"}
							}
						}
						resp, err := client.Do(r)
						if err != nil {
							t.Fatalf("request (%s): %v", name, err)
						}
						_, _ = io.Copy(io.Discard, resp.Body)
						_ = resp.Body.Close()
						return resp
					}
					first := ask("", nil).Cookies()
					if len(first) == 0 {
						t.Fatalf("%s: no session", name)
					}
					before := testutil.ToFloat64(p.doors[at].metrics.fastPath)
					ask(first[0].Name+"="+first[0].Value, way.fields)
					for testutil.ToFloat64(p.doors[at].metrics.inFlight) > 0 { // wait until the door has finished the request
						runtime.Gosched()
					}
					if fast := testutil.ToFloat64(p.doors[at].metrics.fastPath) > before; fast != way.fast {
						t.Errorf("%s: took the fast path: %v, want %v", name, fast, way.fast)
					}
					head := *engine.last.Load()
					if strings.Contains(head, "root") {
						t.Errorf("%s: the engine got a forged value:\n%s", name, head)
					}
					for _, field := range names {
						want := 0
						if user == "ada" {
							want = 1
						}
						if n := strings.Count(head, "\n"+http.CanonicalHeaderKey(field)+": told ada\n"); n != want {
							t.Errorf("%s: the engine got %s %d times, want %d: %s", name, field, n, want, head)
						}
					}
					client.CloseIdleConnections()
				}
			}
		}
	}
}

func TestDoorOverwritesIdentityHeaderSentByProxy(t *testing.T) {
	h := newHeadReader("10.1.1.1")
	h.settings.TrustedNetworks, h.settings.User, h.settings.Assertion = prefixes("10.0.0.0/8"), UserHeader("X-Remote-User", true),
		assertTold("X-WEBAUTH-USER")
	h.settings.User.Identify = identifyByWord
	r := h.read(t, "GET / HTTP/1.1\r\nHost: a\r\nX-Remote-User: ada\r\nX-Webauth-User: eve\r\n\r\n")
	if r.user = []byte("ada"); r.refused != nil && r.refused != page.NotReady {
		t.Fatalf("the request is refused with %+v, want it accepted", r.refused)
	}
	got := r.sent(t)
	if got["X-Remote-User"] != nil || !slices.Equal(got["X-Webauth-User"], []string{"told ada"}) {
		t.Errorf("the engine gets %v, want only the door's X-Webauth-User", got)
	}
}

// TestConfiguredHeaderCannotOverrideIdentityHeader checks that an application's header change is ignored if that header later becomes an
// identity header.
func TestConfiguredHeaderCannotOverrideIdentityHeader(t *testing.T) {
	set := DefaultSettings()
	own := *set
	own.Assertion = assertTold("X-WEBAUTH-USER")
	own.Application = ApplicationSettings{
		Name: "own", Request: []HeaderChange{ChangeHeader("x-webauth-user", "admin"), ChangeHeader("X-Tenant", "bi")},
	}
	set.AddApplications([]*Settings{&own}, func(string) string { return "own" })
	if left := own.Application.Request; len(left) != 1 || left[0].name != "X-Tenant" {
		t.Errorf("the application's header changes are %+v, want only X-Tenant", left)
	}
}

func TestPublicKeysAreServedOnlyIfConfigured(t *testing.T) {
	bubble(t, 1, func(s *testCluster) {
		b := s.browser()
		defer b.closeConnections()
		if a := b.get(s.nodes[0], ownPath+"keys"); a.status != http.StatusNotFound {
			t.Errorf("without keys: %d, want 404", a.status)
		}
		s.change(func(c *Settings) {
			c.Assertion = Assert([]string{"X-Id"}, func([]byte, string) []byte { return nil },
				func() (string, []byte) { return "text/plain", []byte("keys") })
		})
		if a := b.get(s.nodes[0], ownPath+"Keys"); a.status != http.StatusOK || a.header.Get("Content-Type") != "text/plain" {
			t.Errorf("GET of the keys = %d %v, want 200 text/plain", a.status, a.header)
		}
		if a, err := b.do(s.nodes[0], http.MethodPost, ownPath+"keys", ""); err != nil || a.status != http.StatusMethodNotAllowed {
			t.Errorf("POST: %d, %v, want 405", a.status, err)
		}
	})
}

func TestIdentityIsOmittedOnlyFromMatchingWebSockets(t *testing.T) {
	set := DefaultSettings()
	set.Assertion = assertTold("Authorization").ExceptWebSockets(func(query string, cookies []string) bool {
		return query == "token" && len(cookies) > 0
	})
	for _, c := range []struct {
		webSocket   bool
		query, want string
	}{{true, "token", ""}, {true, "other", "told ada"}, {false, "token", "told ada"}} {
		r, h := &request{Request: new(http1.Request), set: set, user: []byte("ada")}, http.Header{"Cookie": {"session=1"}}
		r.WebSocket, r.Query = c.webSocket, []byte(c.query)
		if r.assert(h); h.Get("Authorization") != c.want {
			t.Errorf("WebSocket %t with the query %q: the identity is %q, want %q", c.webSocket, c.query, h.Get("Authorization"), c.want)
		}
	}
}

func TestIdentifyingAKnownUserAllocatesNothing(t *testing.T) {
	testtier.SkipUnderRace(t, "the race detector allocates memory")
	settings := DefaultSettings()
	settings.User, settings.Assertion = UserHeader("X-Token", false), assertTold("X-WEBAUTH-USER")
	p := newPairWith(t, func(c *Config) { c.Settings, c.Identify = func() *Settings { return settings }, identifyByWord })
	for at, where := range []string{"remote", "local"} {
		v := p.visitorWith(t, at, "", "User-Agent: Mozilla/5.0\r\nX-Token: ada\r\nX-Webauth-User: root\r\n")
		v.visit()
		if n := v.allocations(); n > 0 {
			t.Errorf("%s: %v allocations for a request, want none", where, n)
		}
	}
}
