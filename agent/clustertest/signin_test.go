package clustertest

import (
	"encoding/base64"
	"encoding/binary"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/oidc"
	"github.com/ushercluster/usher/agent/base/testkit"
)

// TestConsoleCookieWorksEverywhereAndIsHiddenFromEngines signs in to one node's console, and then reads and writes through another,
// non-central node. Cookies are not specific to a port, so doors receive this one too, and must hide it from engines.
func TestConsoleCookieWorksEverywhereAndIsHiddenFromEngines(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var clock offsetClock
		c := newClusterWithEngines(t, 3, clock.use)
		ask := func(method, url, body string, cookie *http.Cookie) *http.Response {
			req, err := http.NewRequestWithContext(t.Context(), method, url, strings.NewReader(body))
			testkit.OK(t, err)
			req.Header.Set("Content-Type", "application/json")
			if cookie != nil {
				req.AddCookie(cookie)
			}
			resp, err := c.Browser().Do(req)
			testkit.OK(t, err)
			resp.Body.Close()
			return resp
		}
		resp := ask("POST", "http://"+c.nodes[0].Config.API.Listen+"/v1/sign-in", `{"token": "`+c.Token+`"}`, nil)
		if resp.StatusCode != http.StatusOK || len(resp.Cookies()) != 1 {
			t.Fatalf("sign in: %s, %d cookies; want 200 and one", resp.Status, len(resp.Cookies()))
		}
		cookie := resp.Cookies()[0]
		for _, n := range c.nodes {
			resp := ask("PUT", "http://"+n.Config.API.Listen+"/v1/settings/log.level", `{"value": "warn"}`, cookie)
			if resp.StatusCode != http.StatusOK {
				t.Errorf("a write on %s: %s, want 200", n.Name, resp.Status)
			}
			u := c.NewBrowser(n)
			u.jar.SetCookies(&url.URL{Path: "/"}, []*http.Cookie{cookie, {Name: "a", Value: "b"}})
			for range 3 { // the first request opens a session; later ones take the fast path
				if got := u.Get("/").Header.Get("Cookie"); got != "a=b" {
					t.Errorf("the engine behind %s sees the cookies %q, want only a=b", n.Name, got)
				}
			}
		}
		clock.advance(time.Hour)
		if resp := ask("GET", "http://"+c.nodes[2].Config.API.Listen+"/v1/status", "", cookie); resp.StatusCode != http.StatusUnauthorized {
			t.Errorf("GET with the cookie after an hour: %s, want 401", resp.Status)
		}
	})
}

// TestDoorsSendConfiguredFrameAncestors checks that every door sends the cluster's or the application's allowed embedding sites, and
// that invalid sites are rejected.
func TestDoorsSendConfiguredFrameAncestors(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSignInCluster(t)
		client := s.Node(1).API()
		_, err := client.SetSetting(t.Context(), "sign_in.frames", "*")
		if err == nil || !strings.Contains(err.Error(), "https://intranet.example.com") {
			t.Errorf("set sign_in.frames = *: %v, want an error with an example", err)
		}
		set(t, s.Node(1), "sign_in.access", "open")
		set(t, s.Node(1), "sign_in.frames", "https://intranet.example")
		wiki := api.ApplicationSpec{
			Hosts: []string{"wiki.localhost"}, Engines: []string{"wiki"},
			Settings: map[string]string{"sign_in.frames": "https://*.shop.example"},
		}
		_, err = client.PutApplication(t.Context(), "wiki", wiki)
		testkit.OK(t, err)
		s.Settle()
		for door := range s.up {
			for host, want := range map[string]string{
				"localhost": "https://intranet.example:443", "wiki.localhost": "https://*.shop.example:443",
			} {
				r := s.NewBrowser(s.Node(door + 1)).OnHost(host).Get("/")
				if got := r.header.Get("Content-Security-Policy"); got != "frame-ancestors 'self' "+want {
					t.Errorf("GET %s at door %d: %v with the policy %q, want the ancestor %s", host, door+1, r, got, want)
				}
			}
		}
	})
}

// cookieKey returns the number of the key that sealed the browser's session cookie. It follows the version; see package
// agent/auth/cookie.
func (b browser) cookieKey() uint64 {
	b.t.Helper()
	for _, k := range b.jar.all() {
		if raw, err := base64.RawURLEncoding.DecodeString(k.Value); k.Name == "usher" && err == nil && len(raw) > 9 {
			return binary.BigEndian.Uint64(raw[1:])
		}
	}
	b.t.Fatal("the browser has no session cookie, want one")
	return 0
}

// TestSessionCookiesSurviveKeyRotation checks that after the weekly key rotation, a cookie sealed with the old key still reaches its
// session at every door.
func TestSessionCookiesSurviveKeyRotation(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var ahead atomic.Int64
		c := New(t, 2, func(n *Node) {
			n.Now = func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }
		})
		set(t, c.Node(1), "door.show_node", "true")
		c.Settle()
		visit := func(at *Node) *tab {
			b := &tab{browser: c.NewBrowser(nil), document: "sales"}
			b.load(at)
			return b
		}
		b := visit(c.Node(1))
		old := b.cookieKey()
		sessions := func() []api.Session {
			all, err := c.Node(1).API().Sessions(t.Context(), api.SessionFilter{})
			if err != nil || len(all.Missing) > 0 {
				t.Fatalf("list sessions: %v, missing %v", err, all.Missing)
			}
			return all.Items
		}
		first := sessions()[0]

		// A new key is created after a week, but not used until every door has it.
		ahead.Add(int64(7*24*time.Hour + time.Minute))
		time.Sleep(5 * time.Second)
		if k := visit(c.Node(2)).cookieKey(); k != old {
			t.Errorf("key %d seals cookies as soon as it is created, want the old key %d", k, old)
		}

		// An hour later it seals new cookies, and the old cookie still reaches its session.
		ahead.Add(int64(time.Hour))
		time.Sleep(5 * time.Second)
		for _, n := range c.Up() {
			if k := visit(n).cookieKey(); k != old+1 {
				t.Errorf("a newcomer at %s has a cookie of key %d, want %d", n.Name, k, old+1)
			}
			b.load(n)
		}
		all := sessions()
		i := slices.IndexFunc(all, func(s api.Session) bool { return s.ID == first.ID })
		if i < 0 || all[i].Requests != first.Requests+2 || len(all) != 4 {
			t.Errorf("the session was %+v, and now there are %+v; want it with two more requests, and three new ones", first, all)
		}
		if k := b.cookieKey(); k != old {
			t.Errorf("the session's cookie has key %d, want the old key %d", k, old)
		}
	})
}

func TestBadIDTokenIsReportedByEveryNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		ctx, provider := t.Context(), c.EnableSignIn()

		// One door receives a token from the wrong issuer.
		const cause = "from another issuer"
		provider.Change = func(_, claims map[string]any) { claims["iss"] = "https://other.example" }
		b := c.NewBrowser(c.Node(3))
		callback := visitProvider(provider, b.Navigate("/").location()).Header().Get("Location")
		b.Navigate(strings.TrimPrefix(callback, signInURL))
		time.Sleep(3 * time.Second) // let gossip spread the failed sign-in to all nodes
		for _, n := range c.Up() {
			if got, err := n.API().TestProvider(ctx, "corp"); err != nil || got.OK || !strings.Contains(got.Problem, cause) {
				t.Errorf("TestProvider at %s = %+v, %v; want the problem %q", n.Name, got, err, cause)
			}
			got, err := n.API().Status(ctx)
			if err != nil || len(got.NewUsers.Refused) != 1 || !strings.Contains(got.NewUsers.Refused[0].Reason, cause) {
				t.Errorf("the status at %s: %+v, %v; want users refused with %q", n.Name, got.NewUsers, err, cause)
			}
		}

		// After a successful sign-in, the fault remains only as a problem of that host.
		provider.Lock()
		provider.Change = nil
		provider.Unlock()
		b.SignIn(provider, "/doc/sales") // this sign-in ends at n2, while the failed one was at n3
		got, err := c.Node(1).API().TestProvider(ctx, "corp")
		if err != nil || !got.OK || !strings.Contains(strings.Join(got.Steps, "\n"), `"ada"`) ||
			!strings.Contains(strings.Join(got.HostProblems, "\n"), cause) {
			t.Errorf("TestProvider after a successful sign-in = %+v, %v; want OK for ada, and %q among the host problems", got, err, cause)
		}
	})
}

// TestUnreachableDirectoryIsReportedByEveryNode checks that every node reports a directory that one door cannot reach, for as long as it is
// in use, and without the details: /v1/health needs no token.
func TestUnreachableDirectoryIsReportedByEveryNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 2)
		ctx := t.Context()
		for name, spec := range map[string]api.ProviderSpec{
			"corp": {Kind: "ldap", URLs: []string{"ldap://127.0.0.1"}, Allow: []string{oidc.Everybody}}, "own": {Kind: "local"},
		} {
			_, err := c.Node(1).API().PutProvider(ctx, name, api.ProviderChange{ProviderSpec: spec})
			testkit.OK(t, err)
		}
		c.requireSignIn()
		check := func(want int) {
			t.Helper()
			for _, n := range c.Up() {
				got, err := n.API().Status(ctx)
				if all := got.NewUsers.Refused; err != nil || len(all) != want ||
					want > 0 && (!strings.Contains(all[0].Reason, "the directory") || strings.Contains(all[0].Reason, "127.0.0.1")) {
					t.Errorf("the status at %s: %+v, %v; want %d refusals that name the directory but not its address",
						n.Name, got.NewUsers, err, want)
				}
			}
		}
		b := c.NewBrowser(c.Node(2))
		b.submitPassword(b.passwordForm(), "ada", "ada pass")
		time.Sleep(90 * time.Second)
		check(1)
		set(t, c.Node(1), "sign_in.provider", "own")
		time.Sleep(3 * time.Second) // let gossip spread the change to all nodes
		check(0)
	})
}
