package admin

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"net/http"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/admin/internal/statetest"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/admin/signin"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// testSealer does not encrypt, but recognizes what it has sealed.
type testSealer struct{}

func (testSealer) Seal(plain []byte) ([]byte, error) { return append([]byte("sealed"), plain...), nil }

func (testSealer) Open(sealed []byte) ([]byte, error) {
	if plain, ok := strings.CutPrefix(string(sealed), "sealed"); ok {
		return []byte(plain), nil
	}
	return nil, errors.New("not sealed here")
}

// browser stores a cookie and sends the headers of a same-origin page.
type browser struct {
	r      *testCluster
	cookie *http.Cookie
}

func (b *browser) do(id peer.ID, method, path, body string, change ...func(map[string]string)) reply {
	b.r.t.Helper()
	h := map[string]string{"Sec-Fetch-Site": "same-origin", "Content-Type": "application/json"}
	if b.cookie != nil {
		h["Cookie"] = b.cookie.Name + "=" + b.cookie.Value
	}
	for _, c := range change {
		c(h)
	}
	got := b.r.do(context.Background(), id, rest.OriginTCP, request{method: method, path: path, body: body, header: h})
	for _, line := range got.header.Values("Set-Cookie") {
		k, err := http.ParseSetCookie(line)
		testkit.OK(b.r.t, err)
		if b.cookie = k; k.MaxAge < 0 {
			b.cookie = nil
		}
	}
	return got
}

func (r *testCluster) signIn(token string) *browser {
	r.t.Helper()
	b := &browser{r: r}
	if got := b.do(n1, "POST", "/v1/sign-in", `{"token": "`+token+`"}`); got.status != 200 || b.cookie == nil {
		r.t.Fatalf("sign in: %d %s, cookie %v", got.status, got.body, b.cookie)
	}
	return b
}

func (b *browser) want(status int, id peer.ID, method, path, body string, change ...func(map[string]string)) {
	b.r.t.Helper()
	if got := b.do(id, method, path, body, change...); got.status != status {
		b.r.t.Errorf("%s %s: %d, want %d: %s", method, path, got.status, status, got.body)
	}
}

func TestSignIn(t *testing.T) { synctest.Test(t, testSignIn) }

func testSignIn(t *testing.T) {
	r := newTestCluster(t)
	b := r.signIn(r.tok.Admin)
	if k := b.cookie; k.Name != cookie.Console || !k.HttpOnly || k.SameSite != http.SameSiteLaxMode || k.Path != "/" || k.Secure || k.MaxAge != 0 || strings.Contains(k.Value, r.tok.Admin) {
		t.Errorf("cookie %+v", k)
	}
	b.want(200, n1, "GET", "/v1/whoami", "")
	b.want(200, n2, "GET", "/v1/whoami", "") // The cookie works on a node that did not issue it.
	const debug = `{"value": "debug"}`
	b.want(200, n1, "PUT", "/v1/settings/log.level", debug)
	b.want(200, n2, "DELETE", "/v1/settings/log.level", "") // The leader checks the cookie again.
	b.want(200, n2, "POST", "/v1/central/move", `{"to": "beta"}`)
	viewer := r.signIn(r.tok.Viewer)
	viewer.want(200, n1, "GET", "/v1/status", "")
	viewer.want(403, n1, "PUT", "/v1/settings/log.level", debug)
	without := func(name string) func(map[string]string) { return func(h map[string]string) { delete(h, name) } }
	with := func(name, value string) func(map[string]string) { return func(h map[string]string) { h[name] = value } }
	b.want(415, n1, "DELETE", "/v1/settings/log.level", "", without("Content-Type"))
	b.want(415, n1, "PUT", "/v1/settings/log.level", debug, with("Content-Type", "text/plain"))
	b.want(403, n1, "PUT", "/v1/settings/log.level", debug, with("Sec-Fetch-Site", "same-site"))
	b.want(403, n1, "PUT", "/v1/settings/log.level", debug, without("Sec-Fetch-Site"), with("Origin", "http://localhost:8080"))
	b.want(401, n1, "GET", "/v1/status", "", with("Sec-Fetch-Site", "same-site")) // a page served by the door on this host
	b.want(401, n1, "GET", "/v1/status", "", with("Authorization", "Bearer "+r.tok.Unknown))
	b.want(401, n1, "GET", "/v1/status", "", without("Cookie"), with("Authorization", "Bearer "+b.cookie.Value))
	b.want(401, n1, "GET", "/v1/status", "", with("Cookie", cookie.Console+"=a; "+cookie.Console+"="+b.cookie.Value))
	sealed, err := base64.RawURLEncoding.DecodeString(strings.TrimPrefix(b.cookie.Value, "ushp_"))
	testkit.OK(t, err)
	sealed[bytes.Index(sealed, r.tr.FSM.View().Token(statetest.TokenID(r.tok.Admin)).Hash)] ^= 1
	other := "ushp_" + base64.RawURLEncoding.EncodeToString(sealed)
	b.want(401, n1, "GET", "/v1/status", "", with("Cookie", cookie.Console+"="+other)) // a cookie for a different secret
	b.want(200, n1, "DELETE", "/v1/sign-in", "")
	b.want(401, n1, "GET", "/v1/status", "")
}

func TestPassHasTheTokensRights(t *testing.T) { synctest.Test(t, testPassHasTheTokensRights) }

func testPassHasTheTokensRights(t *testing.T) {
	r := newTestCluster(t)
	for _, token := range []string{r.tok.Viewer, r.tok.Operator, r.tok.Admin} {
		b := r.signIn(token)
		v, now := r.tr.FSM.View(), r.tr.Now()
		want, _ := r.node[n1].s.CheckCredential(v, token, now)
		got, _ := r.node[n1].s.CheckCredential(v, b.cookie.Value, now)
		got.SignIn, got.Secret = nil, want.Secret
		if !reflect.DeepEqual(got, want) {
			t.Errorf("by the pass %+v, by the token %+v", got, want)
		}
	}
}

func TestPassesExpire(t *testing.T) {
	for name, end := range map[string]func(r *testCluster, id string){
		"revoked":              func(r *testCluster, id string) { r.tr.Must(r.t, &fsm.RevokeToken{ID: id}) },
		"signed out":           func(r *testCluster, id string) { r.tr.Must(r.t, &fsm.SignOut{ID: id}) },
		"idle":                 func(r *testCluster, _ string) { r.tr.Advance(signin.CookieIdleTimeout) },
		"of a clock far ahead": func(r *testCluster, _ string) { r.tr.Advance(-2 * signin.CookieClockSkew) },
	} {
		runInBubble(t, name, func(t *testing.T) {
			r := newTestCluster(t)
			b := r.signIn(r.tok.Admin)
			who, why := r.node[n1].s.CheckCredential(r.tr.FSM.View(), b.cookie.Value, r.tr.Now())
			if why != "" || who.CheckStillValid(r.tr.FSM.View(), r.tr.Now()) != nil {
				t.Fatal(why)
			}
			end(r, who.ID)
			b.want(401, n1, "GET", "/v1/status", "")
			if who.CheckStillValid(r.tr.FSM.View(), r.tr.Now()) == nil {
				t.Error("who waits is let on")
			}
			if got := r.forward(b.cookie.Value); got != 401 {
				t.Errorf("the leader takes it from another node: %d", got)
			}
		})
	}
}

// TestPassesAreRenewed keeps a browser active until its sign-in expires, while one of its pages waits for changes.
func TestPassesAreRenewed(t *testing.T) { synctest.Test(t, testPassesAreRenewed) }

func testPassesAreRenewed(t *testing.T) {
	r := newTestCluster(t)
	b := r.signIn(r.tok.Admin)
	used := time.Duration(0)
	for ; used+signin.CookieIdleTimeout/2 < signin.CookieLifetime; used += signin.CookieIdleTimeout / 2 {
		r.tr.Advance(signin.CookieIdleTimeout / 2)
		b.want(200, n2, "GET", "/v1/status", "")
	}
	r.tr.Advance(signin.CookieLifetime - used)
	b.want(401, n1, "GET", "/v1/status", "")
	b = r.signIn(r.tok.Admin)
	r.tr.Advance(signin.CookieIdleTimeout / 2)
	b.want(200, n1, "GET", "/v1/status?index=1", "")
	r.tr.Advance(signin.CookieIdleTimeout / 2)
	b.want(401, n1, "GET", "/v1/status?index=1", "")
}

func TestInvalidPassesCountAsFailures(t *testing.T) {
	synctest.Test(t, testInvalidPassesCountAsFailures)
}

func testInvalidPassesCountAsFailures(t *testing.T) {
	r := newTestCluster(t)
	b := &browser{r: r, cookie: &http.Cookie{Name: cookie.Console, Value: "ushp_" + "AAAA"}}
	for range rest.MaxAuthFailures / 2 {
		b.want(401, n1, "GET", "/v1/status", "")
		b.want(401, n1, "POST", "/v1/sign-in", `{"token": "`+r.tok.Unknown+`"}`)
	}
	b.want(429, n1, "GET", "/v1/status", "")
	b.want(429, n1, "POST", "/v1/sign-in", `{"token": "`+r.tok.Unknown+`"}`)
	b.want(200, n1, "POST", "/v1/sign-in", `{"token": "`+r.tok.Viewer+`"}`)
}

func withConsoleURL(_ peer.ID, c *Config) { c.ConsoleURL = "http://127.0.0.1:14748" }

// link creates a sign-in link, over the socket or with a token.
func (r *testCluster) link(from rest.Origin, token string) string {
	r.t.Helper()
	got := r.do(context.Background(), n1, from, request{method: "POST", path: "/v1/sign-in/links", token: token})
	var link api.SignInLink
	if err := json.Unmarshal([]byte(got.body), &link); err != nil || got.status != 201 {
		r.t.Fatalf("%d %s", got.status, got.body)
	}
	code, ok := strings.CutPrefix(link.URL, "http://127.0.0.1:14748/console/link/")
	if !ok || !link.Expires.Equal(r.tr.Now().Add(signin.LinkLifetime)) {
		r.t.Errorf("link %+v", link)
	}
	return "/v1/sign-in/links/" + code
}

func TestSignInLinks(t *testing.T) { synctest.Test(t, testSignInLinks) }

func testSignInLinks(t *testing.T) {
	r := newTestCluster(t, withConsoleURL)
	for name, c := range map[string]struct {
		from  rest.Origin
		token string
		kind  string
	}{"by the socket": {rest.OriginSocket, "", `"kind":"local"`}, "with a token": {rest.OriginTCP, r.tok.Operator, `"kind":"token"`}} {
		runStep(t, name, func(t *testing.T) {
			link, b := r.link(c.from, c.token), &browser{r: r}
			for range 2 { // A GET does not consume the link.
				if got := b.do(n1, "GET", link, ""); got.status != 200 || !strings.Contains(string(got.body), c.kind) || b.cookie != nil {
					t.Errorf("%d %s, cookie %v", got.status, got.body, b.cookie)
				}
			}
			b.want(404, n2, "POST", link, "") // n2 did not create the link.
			b.want(200, n1, "POST", link, "")
			b.want(404, n1, "POST", link, "")
			if b.cookie == nil {
				t.Fatal("the browser has no pass")
			}
			for _, id := range []peer.ID{n1, n2} {
				if got := b.do(id, "GET", "/v1/whoami", ""); got.status != 200 || !strings.Contains(string(got.body), c.kind) {
					t.Errorf("%s: %d %s", id, got.status, got.body)
				}
				b.want(200, id, "POST", "/v1/nodes/beta/drain", "{}")
				b.want(415, id, "POST", "/v1/nodes/beta/drain", "{}", func(h map[string]string) { h["Content-Type"] = "text/plain" })
			}
			b.want(422, n1, "POST", "/v1/sign-in/links", "") // A browser cannot create links.
		})
	}
}

func TestSignInLinksEnd(t *testing.T) { synctest.Test(t, testSignInLinksEnd) }

func testSignInLinksEnd(t *testing.T) {
	r := newTestCluster(t, withConsoleURL)
	late, b := r.link(rest.OriginSocket, ""), &browser{r: r}
	r.tr.Advance(signin.LinkLifetime)
	b.want(404, n1, "GET", late, "")
	b.want(404, n1, "POST", late, "")
	b.want(200, n1, "POST", r.link(rest.OriginSocket, ""), "")
	r.tr.Advance(signin.CookieLifetime - 1)
	b.want(200, n2, "GET", "/v1/whoami", "")
	r.tr.Advance(1)
	b.want(401, n2, "GET", "/v1/whoami", "")
}

func TestBrowserBehindAProxyIsToldWhatToConfigure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		for _, tt := range []struct {
			name, host, origin string
			status             int
		}{
			{"the proxy replaces Host", "", "http://console.example", http.StatusForbidden},
			{"the proxy drops the port", "localhost", "http://localhost:8000", http.StatusForbidden},
			{"the name is not configured", "console.example", "http://console.example", http.StatusMisdirectedRequest},
		} {
			q := request{method: "POST", path: "/console/enter", host: tt.host, header: map[string]string{"Origin": tt.origin, "Accept": "text/html,*/*"}}
			got := r.do(t.Context(), n1, rest.OriginTCP, q)
			if body := string(got.body); got.status != tt.status || !strings.HasPrefix(got.header.Get("Content-Type"), "text/html") ||
				!strings.Contains(body, "Host $http_host") || !strings.Contains(body, "--api-name") {
				t.Errorf("%s: %d %s", tt.name, got.status, body)
			}
			q.path = "/v1/sign-in"
			r.do(t.Context(), n1, rest.OriginTCP, q).problem(t) // API paths still get a JSON error.
		}
	})
}

func TestCookieIsSecureBehindTLS(t *testing.T) {
	for name, value := range map[string]string{"Origin": "https://console.example", "X-Forwarded-Proto": "https", "Cookie": "__Host-usher_tls=1", "Via": "plain"} {
		runInBubble(t, name, func(t *testing.T) {
			r := newTestCluster(t)
			got := r.do(t.Context(), n1, rest.OriginTCP, request{
				method: "POST", path: "/v1/sign-in", body: `{"token": "` + r.tok.Admin + `"}`,
				header: map[string]string{name: value, "Sec-Fetch-Site": "same-origin", "Content-Type": "application/json"},
			})
			secure := map[string]bool{}
			for _, k := range (&http.Response{Header: got.header}).Cookies() {
				secure[k.Name] = k.Secure
			}
			want := value != "plain"
			if is, set := secure[cookie.Console]; !set || is != want || secure["__Host-usher_tls"] != want {
				t.Errorf("%d %q", got.status, got.header["Set-Cookie"])
			}
		})
	}
}

func TestScopedTokenReadsItsEngines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		r.tr.Must(t, &fsm.UpdateNode{ID: n1, Tags: &[]string{"fin"}})
		client := r.client(n1, r.token(fsm.RoleOperator, []string{"nothing"}, []string{"fin"}))
		all, err := r.client(n1, r.tok.Admin).Engines(t.Context())
		if err != nil || len(all.Items) < 2 {
			t.Fatal(all, err)
		}
		for _, e := range all.Items {
			got, err := client.Engine(t.Context(), e.ID)
			if (err == nil) != (e.Node.ID == n1) || len(got.Documents) > 0 {
				t.Errorf("%s: %+v, %v", e.ID, got, err)
			}
		}
	})
}
