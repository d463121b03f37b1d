package admin

import (
	"context"
	"errors"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/cluster/rpc"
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
	got := b.r.do(context.Background(), id, originTCP, request{method: method, path: path, body: body, header: h})
	for _, line := range got.header.Values("Set-Cookie") {
		k, err := http.ParseSetCookie(line)
		if err != nil {
			b.r.t.Fatal(err)
		}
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
	b := r.signIn(r.tok.admin)
	if k := b.cookie; k.Name != cookieName || !k.HttpOnly || k.SameSite != http.SameSiteLaxMode || k.Path != "/" || k.Secure || k.MaxAge != 0 || strings.Contains(k.Value, r.tok.admin) {
		t.Errorf("cookie %+v", k)
	}
	b.want(200, n1, "GET", "/v1/whoami", "")
	b.want(200, n2, "GET", "/v1/whoami", "") // The cookie works on a node that did not issue it.
	const debug = `{"value": "debug"}`
	b.want(200, n1, "PUT", "/v1/settings/log.level", debug)
	b.want(200, n2, "DELETE", "/v1/settings/log.level", "") // The leader checks the cookie again.
	b.want(200, n2, "POST", "/v1/central/move", `{"to": "beta"}`)
	viewer := r.signIn(r.tok.viewer)
	viewer.want(200, n1, "GET", "/v1/status", "")
	viewer.want(403, n1, "PUT", "/v1/settings/log.level", debug)
	without := func(name string) func(map[string]string) { return func(h map[string]string) { delete(h, name) } }
	with := func(name, value string) func(map[string]string) { return func(h map[string]string) { h[name] = value } }
	b.want(415, n1, "DELETE", "/v1/settings/log.level", "", without("Content-Type"))
	b.want(415, n1, "PUT", "/v1/settings/log.level", debug, with("Content-Type", "text/plain"))
	b.want(403, n1, "PUT", "/v1/settings/log.level", debug, with("Sec-Fetch-Site", "same-site"))
	b.want(403, n1, "PUT", "/v1/settings/log.level", debug, without("Sec-Fetch-Site"), with("Origin", "http://localhost:8080"))
	b.want(401, n1, "GET", "/v1/status", "", with("Sec-Fetch-Site", "same-site")) // a page served by the door on this host
	b.want(401, n1, "GET", "/v1/status", "", with("Authorization", "Bearer "+r.tok.unknown))
	b.want(401, n1, "GET", "/v1/status", "", without("Cookie"), with("Authorization", "Bearer "+b.cookie.Value))
	b.want(401, n1, "GET", "/v1/status", "", with("Cookie", cookieName+"=a; "+cookieName+"="+b.cookie.Value))
	who, why := r.node[n1].s.checkCredential(r.tr.fsm.View(), b.cookie.Value, r.tr.Now())
	if why != "" {
		t.Fatal(why)
	}
	who.pass.hash[0] ^= 1
	other, err := r.node[n1].s.sealTokenCookie(who.pass)
	if err != nil {
		t.Fatal(err)
	}
	b.want(401, n1, "GET", "/v1/status", "", with("Cookie", cookieName+"="+other)) // a cookie for a different secret
	b.want(200, n1, "DELETE", "/v1/sign-in", "")
	b.want(401, n1, "GET", "/v1/status", "")
}

func TestPassHasTheTokensRights(t *testing.T) { synctest.Test(t, testPassHasTheTokensRights) }

func testPassHasTheTokensRights(t *testing.T) {
	r := newTestCluster(t)
	for _, token := range []string{r.tok.viewer, r.tok.operator, r.tok.admin} {
		b := r.signIn(token)
		v, now := r.tr.fsm.View(), r.tr.Now()
		want, _ := r.node[n1].s.checkCredential(v, token, now)
		got, _ := r.node[n1].s.checkCredential(v, b.cookie.Value, now)
		got.pass, got.secret = nil, want.secret
		if !reflect.DeepEqual(got, want) {
			t.Errorf("by the pass %+v, by the token %+v", got, want)
		}
	}
}

func TestPassesExpire(t *testing.T) {
	for name, end := range map[string]func(r *testCluster, id string){
		"revoked":              func(r *testCluster, id string) { r.tr.must(r.t, &fsm.RevokeToken{ID: id}) },
		"signed out":           func(r *testCluster, id string) { r.tr.must(r.t, &fsm.SignOut{ID: id}) },
		"idle":                 func(r *testCluster, _ string) { r.tr.advance(cookieIdleTimeout) },
		"of a clock far ahead": func(r *testCluster, _ string) { r.tr.advance(-2 * cookieClockSkew) },
	} {
		runInBubble(t, name, func(t *testing.T) {
			r := newTestCluster(t)
			b := r.signIn(r.tok.admin)
			who, why := r.node[n1].s.checkCredential(r.tr.fsm.View(), b.cookie.Value, r.tr.Now())
			if why != "" || who.checkStillValid(r.tr.fsm.View(), r.tr.Now()) != nil {
				t.Fatal(why)
			}
			end(r, who.id)
			b.want(401, n1, "GET", "/v1/status", "")
			if who.checkStillValid(r.tr.fsm.View(), r.tr.Now()) == nil {
				t.Error("who waits is let on")
			}
			it := rpc.ApplyItem{Token: b.cookie.Value}
			if _, p := r.node[n1].s.authorize(r.tr.fsm.View(), r.tr.Now(), peerIdentity{n2, peer.ClassServer}, it, &fsm.RequestRun{}, &callerCache{}); p == nil || p.Status != 401 {
				t.Errorf("the leader takes it from another node: %+v", p)
			}
		})
	}
}

// TestPassesAreRenewed keeps a browser active until its sign-in expires, while one of its pages waits for changes.
func TestPassesAreRenewed(t *testing.T) { synctest.Test(t, testPassesAreRenewed) }

func testPassesAreRenewed(t *testing.T) {
	r := newTestCluster(t)
	b := r.signIn(r.tok.admin)
	used := time.Duration(0)
	for ; used+cookieIdleTimeout/2 < cookieLifetime; used += cookieIdleTimeout / 2 {
		r.tr.advance(cookieIdleTimeout / 2)
		b.want(200, n2, "GET", "/v1/status", "")
	}
	r.tr.advance(cookieLifetime - used)
	b.want(401, n1, "GET", "/v1/status", "")
	b = r.signIn(r.tok.admin)
	r.tr.advance(cookieIdleTimeout / 2)
	b.want(200, n1, "GET", "/v1/status?index=1", "")
	r.tr.advance(cookieIdleTimeout / 2)
	b.want(401, n1, "GET", "/v1/status?index=1", "")
}

func TestInvalidPassesCountAsFailures(t *testing.T) {
	synctest.Test(t, testInvalidPassesCountAsFailures)
}

func testInvalidPassesCountAsFailures(t *testing.T) {
	r := newTestCluster(t)
	b := &browser{r: r, cookie: &http.Cookie{Name: cookieName, Value: tokenCookiePrefix + "AAAA"}}
	for range maxAuthFailures / 2 {
		b.want(401, n1, "GET", "/v1/status", "")
		b.want(401, n1, "POST", "/v1/sign-in", `{"token": "`+r.tok.unknown+`"}`)
	}
	b.want(429, n1, "GET", "/v1/status", "")
	b.want(429, n1, "POST", "/v1/sign-in", `{"token": "`+r.tok.unknown+`"}`)
	b.want(200, n1, "POST", "/v1/sign-in", `{"token": "`+r.tok.viewer+`"}`)
}

func FuzzReadPass(f *testing.F) {
	f.Add((&tokenCookie{tokenProof: tokenProof{id: "abc"}, signedOut: 1}).appendTo(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		if p := parseTokenCookie(b); p != nil && !slices.Equal(p.appendTo(nil), b) {
			t.Errorf("%x became %+v", b, p)
		}
	})
}
