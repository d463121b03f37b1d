package clustertest

import (
	"encoding/base64"
	"encoding/binary"
	"net/http"
	"net/http/cookiejar"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/oidc"
)

// TestSignInHoldsEverywhere signs in to one node's console, and then reads and writes through another, non-central node. Cookies
// are not specific to a port, so doors receive this one too, and must hide it from engines.
func TestSignInHoldsEverywhere(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var clock later
		b := newBench(t, 3, clock.use)
		ask := func(method, url, body string, cookie *http.Cookie) *http.Response {
			req, err := http.NewRequestWithContext(t.Context(), method, url, strings.NewReader(body))
			if err != nil {
				t.Fatal(err)
			}
			req.Header.Set("Content-Type", "application/json")
			if cookie != nil {
				req.AddCookie(cookie)
			}
			resp, err := b.Browser().Do(req)
			if err != nil {
				t.Fatal(err)
			}
			resp.Body.Close()
			return resp
		}
		resp := ask("POST", "http://"+b.nodes[0].Config.API.Listen+"/v1/sign-in", `{"token": "`+b.Token+`"}`, nil)
		if resp.StatusCode != http.StatusOK || len(resp.Cookies()) != 1 {
			t.Fatalf("sign in: %s, %d cookies", resp.Status, len(resp.Cookies()))
		}
		cookie := resp.Cookies()[0]
		for _, n := range b.nodes {
			if resp := ask("PUT", "http://"+n.Config.API.Listen+"/v1/settings/log.level", `{"value": "warn"}`, cookie); resp.StatusCode != http.StatusOK {
				t.Errorf("a write on %s: %s", n.Name, resp.Status)
			}
			u := b.user(n)
			door, _ := url.Parse(n.Door()) // never fails
			u.client.Jar.SetCookies(door, []*http.Cookie{cookie, {Name: "a", Value: "b"}})
			for range 3 { // the first request opens a session; later ones take the fast path
				if got := u.get("/").Header.Get("Cookie"); got != "a=b" {
					t.Errorf("the engine behind %s sees the cookies %q", n.Name, got)
				}
			}
		}
		clock.pass(time.Hour)
		if resp := ask("GET", "http://"+b.nodes[2].Config.API.Listen+"/v1/status", "", cookie); resp.StatusCode != http.StatusUnauthorized {
			t.Errorf("after an hour: %s", resp.Status)
		}
	})
}

// TestSitesThatMayFrame checks that every door sends the cluster's or the application's allowed embedding sites, and that invalid
// sites are rejected.
func TestSitesThatMayFrame(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSignInSite(t)
		client := s.Node(1).API()
		if _, err := client.SetSetting(t.Context(), "sign_in.frames", "*"); err == nil || !strings.Contains(err.Error(), "https://intranet.example.com") {
			t.Errorf("every site: %v", err)
		}
		set(t, s.Node(1), "sign_in.access", "open")
		set(t, s.Node(1), "sign_in.frames", "https://intranet.example")
		wiki := api.ApplicationSpec{Hosts: []string{"wiki.localhost"}, Engines: []string{"wiki"}, Settings: map[string]string{"sign_in.frames": "https://*.shop.example"}}
		if _, err := client.PutApplication(t.Context(), "wiki", wiki); err != nil {
			t.Fatal(err)
		}
		s.Settle()
		for door := range s.up {
			for host, want := range map[string]string{"localhost": "https://intranet.example:443", "wiki.localhost": "https://*.shop.example:443"} {
				r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, s.Node(door+1).Door()+"/", nil)
				if err != nil {
					t.Fatal(err)
				}
				r.Host = host
				resp, err := s.Browser().Do(r)
				if err != nil {
					t.Fatal(err)
				}
				_ = resp.Body.Close()
				if got := resp.Header.Get("Content-Security-Policy"); got != "frame-ancestors 'self' "+want {
					t.Errorf("%s at door %d: %s, %q", host, door+1, resp.Status, got)
				}
			}
		}
	})
}

// key returns the number of the key that sealed the browser's session cookie. It follows the version; see package
// agent/auth/cookie.
func (b *tab) key() uint64 {
	b.t.Helper()
	for _, k := range b.client.Jar.Cookies(nil) {
		if raw, err := base64.RawURLEncoding.DecodeString(k.Value); k.Name == "usher" && err == nil && len(raw) > 9 {
			return binary.BigEndian.Uint64(raw[1:])
		}
	}
	b.t.Fatal("no session cookie")
	return 0
}

// TestCookiesOutliveTheChangeOfKeys checks that after the weekly key rotation, a cookie sealed with the old key still reaches its
// session at every door.
func TestCookiesOutliveTheChangeOfKeys(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var ahead atomic.Int64
		c := New(t, 2, func(n *Node) {
			n.Now = func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }
		})
		set(t, c.Node(1), "door.show_node", "true")
		c.Settle()
		visit := func(at *Node) *tab {
			jar, _ := cookiejar.New(nil) // never fails
			b := &tab{t: t, client: c.Browser(), document: "sales"}
			b.client.Jar = oneName{jar}
			b.load(at)
			return b
		}
		b := visit(c.Node(1))
		old := b.key()
		sessions := func() []api.Session {
			all, err := c.Node(1).API().Sessions(t.Context(), api.SessionFilter{})
			if err != nil || len(all.Missing) > 0 {
				t.Fatalf("list sessions: %v, missing %v", err, all.Missing)
			}
			return all.Items
		}
		first := sessions()[0]

		ahead.Add(int64(7*24*time.Hour + time.Minute)) // a new key is created
		time.Sleep(5 * time.Second)
		if k := visit(c.Node(2)).key(); k != old {
			t.Errorf("key %d seals at once: a door may not have it yet", k)
		}
		ahead.Add(int64(time.Hour)) // the new key comes into use
		time.Sleep(5 * time.Second)
		for _, n := range c.Up() {
			if k := visit(n).key(); k != old+1 {
				t.Errorf("a newcomer at %s has a cookie of key %d, want %d", n.Name, k, old+1)
			}
			b.load(n)
		}
		all := sessions()
		if i := slices.IndexFunc(all, func(s api.Session) bool { return s.ID == first.ID }); i < 0 || all[i].Requests != first.Requests+2 || len(all) != 4 {
			t.Errorf("the session %+v was asked twice more, and three came; now there are %+v", first, all)
		}
		if k := b.key(); k != old {
			t.Errorf("the session has a new cookie, of key %d: the old one was not tried", k)
		}
	})
}

// TestProviderFaultIsKnownEverywhere checks that every node reports a bad ID token that one door has received.
func TestProviderFaultIsKnownEverywhere(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		ctx, provider := t.Context(), signInProvider(t, c)
		spec := api.ProviderChange{ProviderSpec: api.ProviderSpec{Issuer: signInIssuer, ClientID: "usher", Allow: []string{oidc.Everybody}}, Secret: "secret"}
		if _, err := c.Node(1).API().PutProvider(ctx, "corp", spec); err != nil {
			t.Fatal(err)
		}
		set(t, c.Node(1), "sign_in.url", signInURL)
		set(t, c.Node(1), "sign_in.provider", "corp")
		set(t, c.Node(1), "user.source", "sign-in")
		c.Settle()

		const cause = "from another issuer"
		provider.Change = func(_, claims map[string]any) { claims["iss"] = "https://other.example" }
		v, w := &signInBrowser{c, map[string]string{}}, httptest.NewRecorder()
		provider.ServeHTTP(w, httptest.NewRequest(http.MethodGet, v.get(c.Node(3), "/").Header.Get("Location"), nil))
		v.get(c.Node(3), strings.TrimPrefix(w.Header().Get("Location"), signInURL))
		time.Sleep(3 * time.Second) // for gossip
		for _, n := range c.Up() {
			if got, err := n.API().TestProvider(ctx, "corp"); err != nil || got.OK || !strings.Contains(got.Problem, cause) {
				t.Errorf("the test at %s: %+v, %v", n.Name, got, err)
			}
			if got, err := n.API().Status(ctx); err != nil || len(got.NewUsers.Refused) != 1 || !strings.Contains(got.NewUsers.Refused[0].Reason, cause) {
				t.Errorf("the status at %s: %+v, %v", n.Name, got.NewUsers, err)
			}
		}

		provider.Lock()
		provider.Change = nil
		provider.Unlock()
		v.signIn(provider, "/doc/sales") // ends at another node
		got, err := c.Node(1).API().TestProvider(ctx, "corp")
		if err != nil || !got.OK || !strings.Contains(strings.Join(got.Steps, "\n"), `"ada"`) || !strings.Contains(strings.Join(got.HostProblems, "\n"), cause) {
			t.Errorf("after a successful sign-in: %+v, %v", got, err)
		}
	})
}

// TestDirectoryFaultIsKnownEverywhere checks that every node reports a directory that one door cannot reach, for as long as it is
// in use, and without the details: /v1/health needs no token.
func TestDirectoryFaultIsKnownEverywhere(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 2)
		ctx := t.Context()
		for name, spec := range map[string]api.ProviderSpec{
			"corp": {Kind: "ldap", URLs: []string{"ldap://127.0.0.1"}, Allow: []string{oidc.Everybody}}, "own": {Kind: "local"},
		} {
			if _, err := c.Node(1).API().PutProvider(ctx, name, api.ProviderChange{ProviderSpec: spec}); err != nil {
				t.Fatal(err)
			}
		}
		set(t, c.Node(1), "sign_in.url", signInURL)
		set(t, c.Node(1), "sign_in.provider", "corp")
		set(t, c.Node(1), "user.source", "sign-in")
		c.Settle()
		check := func(want int) {
			t.Helper()
			for _, n := range c.Up() {
				got, err := n.API().Status(ctx)
				if all := got.NewUsers.Refused; err != nil || len(all) != want ||
					want > 0 && (!strings.Contains(all[0].Reason, "the directory") || strings.Contains(all[0].Reason, "127.0.0.1")) {
					t.Errorf("the status at %s: %+v, %v", n.Name, got.NewUsers, err)
				}
			}
		}
		v := &signInBrowser{c, map[string]string{}}
		v.post(c.Node(2), v.form(c.Node(2)), "ada", "ada pass")
		time.Sleep(90 * time.Second)
		check(1)
		set(t, c.Node(1), "sign_in.provider", "own")
		time.Sleep(3 * time.Second) // for gossip
		check(0)
	})
}
