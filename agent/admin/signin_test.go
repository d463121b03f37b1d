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
	got := b.r.overTCP(id, request{method: method, path: path, body: body, header: h})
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
		r.t.Fatalf("POST /v1/sign-in = %d %s with the cookie %v, want 200 and a cookie", got.status, got.body, b.cookie)
	}
	return b
}

func (b *browser) want(status int, id peer.ID, method, path, body string, change ...func(map[string]string)) {
	b.r.t.Helper()
	if got := b.do(id, method, path, body, change...); got.status != status {
		b.r.t.Errorf("%s %s = %d, want %d: %s", method, path, got.status, status, got.body)
	}
}

func TestSignInCookieAuthorizesOnlySameOriginRequests(t *testing.T) {
	synctest.Test(t, testSignInCookieAuthorizesOnlySameOriginRequests)
}

func testSignInCookieAuthorizesOnlySameOriginRequests(t *testing.T) {
	r := newTestCluster(t)
	b := r.signIn(r.tok.Admin)
	if k := b.cookie; k.Name != cookie.Console || !k.HttpOnly || k.SameSite != http.SameSiteLaxMode || k.Path != "/" || k.Secure ||
		k.MaxAge != 0 || strings.Contains(k.Value, r.tok.Admin) {
		t.Errorf("the cookie is %+v, want an HttpOnly, Lax session cookie for / without the token", k)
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
	// A page that the door serves on the same host is same-site, but must not be able to use the cookie.
	b.want(401, n1, "GET", "/v1/status", "", with("Sec-Fetch-Site", "same-site"))
	b.want(401, n1, "GET", "/v1/status", "", with("Authorization", "Bearer "+r.tok.Unknown))
	b.want(401, n1, "GET", "/v1/status", "", without("Cookie"), with("Authorization", "Bearer "+b.cookie.Value))
	b.want(401, n1, "GET", "/v1/status", "", with("Cookie", cookie.Console+"=a; "+cookie.Console+"="+b.cookie.Value))
	sealed, err := base64.RawURLEncoding.DecodeString(strings.TrimPrefix(b.cookie.Value, "ushp_"))
	testkit.OK(t, err)
	sealed[bytes.Index(sealed, r.tr.FSM.View().Token(statetest.TokenID(r.tok.Admin)).Hash)] ^= 1
	other := "ushp_" + base64.RawURLEncoding.EncodeToString(sealed)
	// A cookie whose token hash has been altered is rejected.
	b.want(401, n1, "GET", "/v1/status", "", with("Cookie", cookie.Console+"="+other))
	b.want(200, n1, "DELETE", "/v1/sign-in", "")
	b.want(401, n1, "GET", "/v1/status", "")
}

func TestSignInCookieHasTheTokensRights(t *testing.T) {
	synctest.Test(t, testSignInCookieHasTheTokensRights)
}

func testSignInCookieHasTheTokensRights(t *testing.T) {
	r := newTestCluster(t)
	for _, token := range []string{r.tok.Viewer, r.tok.Operator, r.tok.Admin} {
		b := r.signIn(token)
		v, now := r.tr.FSM.View(), r.tr.Now()
		want, _ := r.node[n1].s.CheckCredential(v, token, now)
		got, _ := r.node[n1].s.CheckCredential(v, b.cookie.Value, now)
		got.SignIn, got.Secret = nil, want.Secret
		if !reflect.DeepEqual(got, want) {
			t.Errorf("CheckCredential(cookie) = %+v, want the token's %+v", got, want)
		}
	}
}

func TestSignInCookieEndsOnRevocationOrTimeout(t *testing.T) {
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
				t.Fatalf("CheckCredential of a fresh cookie = %q, want it valid", why)
			}
			end(r, who.ID)
			b.want(401, n1, "GET", "/v1/status", "")
			if who.CheckStillValid(r.tr.FSM.View(), r.tr.Now()) == nil {
				t.Error("CheckStillValid succeeded for an ended sign-in, want an error")
			}
			if got := r.forward(b.cookie.Value); got != 401 {
				t.Errorf("forwarding a command with the ended cookie = %d, want 401", got)
			}
		})
	}
}

// Blocking queries do not count as activity.
func TestActivityRenewsSignInUpToItsLifetime(t *testing.T) {
	synctest.Test(t, testActivityRenewsSignInUpToItsLifetime)
}

func testActivityRenewsSignInUpToItsLifetime(t *testing.T) {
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

func TestInvalidCookiesCountAsFailedSignIns(t *testing.T) {
	synctest.Test(t, testInvalidCookiesCountAsFailedSignIns)
}

func testInvalidCookiesCountAsFailedSignIns(t *testing.T) {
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
		r.t.Fatalf("POST /v1/sign-in/links = %d %s, want 201", got.status, got.body)
	}
	code, ok := strings.CutPrefix(link.URL, "http://127.0.0.1:14748/console/link/")
	if !ok || !link.Expires.Equal(r.tr.Now().Add(signin.LinkLifetime)) {
		r.t.Errorf("the link is %+v, want the console's URL, valid for LinkLifetime", link)
	}
	return "/v1/sign-in/links/" + code
}

func TestSignInLinkWorksOnceOnItsNode(t *testing.T) {
	synctest.Test(t, testSignInLinkWorksOnceOnItsNode)
}

func testSignInLinkWorksOnceOnItsNode(t *testing.T) {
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
					t.Errorf("GET of the link = %d %s with the cookie %v, want 200 with %s and no cookie",
						got.status, got.body, b.cookie, c.kind)
				}
			}
			b.want(404, n2, "POST", link, "") // The link works only on n1, which created it.
			b.want(200, n1, "POST", link, "")
			b.want(404, n1, "POST", link, "")
			if b.cookie == nil {
				t.Fatal("the browser has no cookie after using the link, want one")
			}
			for _, id := range []peer.ID{n1, n2} {
				if got := b.do(id, "GET", "/v1/whoami", ""); got.status != 200 || !strings.Contains(string(got.body), c.kind) {
					t.Errorf("GET /v1/whoami at %s = %d %s, want 200 with %s", id, got.status, got.body, c.kind)
				}
				b.want(200, id, "POST", "/v1/nodes/beta/drain", "{}")
				b.want(415, id, "POST", "/v1/nodes/beta/drain", "{}", func(h map[string]string) { h["Content-Type"] = "text/plain" })
			}
			b.want(422, n1, "POST", "/v1/sign-in/links", "") // A browser cannot create links.
		})
	}
}

func TestSignInLinksAndTheirCookiesExpire(t *testing.T) {
	synctest.Test(t, testSignInLinksAndTheirCookiesExpire)
}

func testSignInLinksAndTheirCookiesExpire(t *testing.T) {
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
			q := request{
				method: "POST", path: "/console/enter", host: tt.host,
				header: map[string]string{"Origin": tt.origin, "Accept": "text/html,*/*"},
			}
			got := r.do(t.Context(), n1, rest.OriginTCP, q)
			if body := string(got.body); got.status != tt.status || !strings.HasPrefix(got.header.Get("Content-Type"), "text/html") ||
				!strings.Contains(body, "Host $http_host") || !strings.Contains(body, "--api-name") {
				t.Errorf("%s: POST /console/enter = %d %s, want %d and a page with the proxy's configuration",
					tt.name, got.status, body, tt.status)
			}
			q.path = "/v1/sign-in"
			r.do(t.Context(), n1, rest.OriginTCP, q).problem(t) // API paths still get a JSON error.
		}
	})
}

func TestCookieIsSecureBehindTLS(t *testing.T) {
	for name, value := range map[string]string{
		"Origin": "https://console.example", "X-Forwarded-Proto": "https", "Cookie": "__Host-usher_tls=1", "Via": "plain",
	} {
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
				t.Errorf("POST /v1/sign-in = %d with the cookies %q, want Secure: %t", got.status, got.header["Set-Cookie"], want)
			}
		})
	}
}

func TestScopedTokenReadsOnlyEnginesOnNodesInItsScope(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		r.tr.Must(t, &fsm.UpdateNode{ID: n1, Tags: &[]string{"fin"}})
		client := r.client(n1, r.token(fsm.RoleOperator, []string{"nothing"}, []string{"fin"}))
		all, err := r.client(n1, r.tok.Admin).Engines(t.Context())
		if err != nil || len(all.Items) < 2 {
			t.Fatalf("Engines = %+v, %v; want at least two", all, err)
		}
		for _, e := range all.Items {
			got, err := client.Engine(t.Context(), e.ID)
			if (err == nil) != (e.Node.ID == n1) || len(got.Documents) > 0 {
				t.Errorf("Engine(%s) = %+v, %v; want success only on alpha, and no documents", e.ID, got, err)
			}
		}
	})
}
