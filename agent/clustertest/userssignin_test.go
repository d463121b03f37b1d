package clustertest

import (
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/oidc"
	"github.com/ushercluster/usher/agent/auth/oidc/oidctest"
)

// signInBrowser is a browser with cookies that any door takes for the same site.
type signInBrowser struct {
	c       *Cluster
	cookies map[string]string
}

func (v *signInBrowser) get(at *Node, path string, fields ...string) *http.Response {
	v.c.T.Helper()
	r, err := http.NewRequestWithContext(v.c.T.Context(), http.MethodGet, at.Door()+path, nil)
	if err != nil {
		v.c.T.Fatal(err)
	}
	r.Header.Set("Accept", "text/html")
	for i := 0; i < len(fields); i += 2 {
		r.Header.Set(fields[i], fields[i+1])
	}
	for name, value := range v.cookies {
		r.AddCookie(&http.Cookie{Name: name, Value: value})
	}
	resp, err := v.c.Browser().Do(r)
	if err != nil {
		v.c.T.Fatal(err)
	}
	for _, c := range resp.Cookies() {
		v.cookies[c.Name] = c.Value
	}
	_, _ = io.Copy(io.Discard, resp.Body) // only the headers matter
	_ = resp.Body.Close()
	return resp
}

// ask is like get, but looks like a request from a script.
func (v *signInBrowser) ask(at *Node) (status int, code string) {
	v.c.T.Helper()
	r, err := http.NewRequestWithContext(v.c.T.Context(), http.MethodGet, at.Door()+"/doc/sales", nil)
	if err != nil {
		v.c.T.Fatal(err)
	}
	for name, value := range v.cookies {
		r.AddCookie(&http.Cookie{Name: name, Value: value})
	}
	resp, err := v.c.Browser().Do(r)
	if err != nil {
		v.c.T.Fatal(err)
	}
	_ = resp.Body.Close()
	return resp.StatusCode, resp.Header.Get("X-Usher-Error")
}

const signInURL, signInIssuer = "http://localhost:8080", "http://127.0.0.1:5556"

// signInProvider starts a fake identity provider on each machine's loopback.
func signInProvider(t *testing.T, c *Cluster) *oidctest.Provider {
	t.Helper()
	provider := oidctest.New(signInIssuer, "usher", "secret", signInURL+"/usher/sign-in/callback")
	for _, n := range c.Up() {
		ln, err := n.Host.Listen(t.Context(), "tcp", "127.0.0.1:5556")
		if err != nil {
			t.Fatal(err)
		}
		s := &http.Server{Handler: provider}
		go func() { _ = s.Serve(ln) }() // ends with Close
		t.Cleanup(func() { _ = s.Close() })
	}
	return provider
}

// signIn begins at one door and ends at another one.
func (v *signInBrowser) signIn(provider http.Handler, path string) {
	v.c.T.Helper()
	resp, w := v.get(v.c.Node(1), path), httptest.NewRecorder()
	provider.ServeHTTP(w, httptest.NewRequest(http.MethodGet, resp.Header.Get("Location"), nil))
	back, ok := strings.CutPrefix(w.Header().Get("Location"), signInURL)
	if !ok {
		v.c.T.Fatalf("%s, then %d %s", resp.Status, w.Code, w.Body)
	}
	if resp = v.get(v.c.Node(2), back); resp.Header.Get("Location") != signInURL+path {
		v.c.T.Fatalf("the answer: %s %v", resp.Status, resp.Header)
	}
}

// TestUsersSignIn starts a sign-in at one door and finishes it at another. All doors then know the user, until an operator signs
// them out or a node that knows the keys is removed.
func TestUsersSignIn(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		provider := signInProvider(t, c)
		ctx, client := t.Context(), c.Node(2).API()
		spec := api.ProviderChange{ProviderSpec: api.ProviderSpec{Issuer: signInIssuer, ClientID: "usher", Allow: []string{oidc.Everybody}}, Secret: "other"}
		if _, err := client.PutProvider(ctx, "corp", spec); err != nil {
			t.Fatal(err)
		}
		set(t, c.Node(1), "sign_in.url", signInURL)
		set(t, c.Node(1), "sign_in.provider", "corp")
		c.WaitSame()
		if got, err := client.TestProvider(ctx, "corp"); err != nil || got.OK || !strings.Contains(got.Problem, "secret") {
			t.Errorf("with a wrong secret: %+v, %v", got, err)
		}
		spec.Secret = "secret"
		if _, err := client.PutProvider(ctx, "corp", spec); err != nil {
			t.Fatal(err)
		}
		if got, err := client.TestProvider(ctx, "corp"); err != nil || !got.OK {
			t.Errorf("with the right one: %+v, %v", got, err)
		}
		set(t, c.Node(1), "user.source", "sign-in")
		c.Settle()

		v := &signInBrowser{c, map[string]string{}}
		signIn := func() {
			t.Helper()
			v.signIn(provider, "/doc/sales")
			for _, n := range c.Up() {
				if resp := v.get(n, "/doc/sales"); resp.StatusCode != http.StatusOK {
					t.Errorf("%s: %s %s", n.Name, resp.Status, resp.Header.Get("X-Usher-Error"))
				}
			}
		}
		signedOut := func(why string) {
			t.Helper()
			for _, n := range c.Up() {
				if resp := v.get(n, "/doc/sales"); resp.StatusCode != http.StatusSeeOther {
					t.Errorf("%s, %s: %s", why, n.Name, resp.Status)
				}
			}
		}
		signIn()
		if got, err := client.TestProvider(ctx, "corp"); err != nil || !strings.Contains(strings.Join(got.Steps, "\n"), `"ada", in 1 groups (finance)`) {
			t.Errorf("the test after a login at this node: %+v, %v", got, err)
		}
		c.Settle()
		l, err := client.Sessions(ctx, api.SessionFilter{User: "ada"})
		if err != nil || len(l.Items) != 1 {
			t.Errorf("sessions of ada: %+v, %v", l.Items, err)
		}
		if err := client.SignOutUser(ctx, "ada"); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * time.Second)
		if l, err = client.Sessions(ctx, api.SessionFilter{User: "ada"}); err != nil || len(l.Items) != 0 {
			t.Errorf("sessions of ada, who is signed out: %+v, %v", l.Items, err)
		}
		signedOut("signed out by an operator")
		signIn()
		logout := url.Values{"logout_token": {provider.LogoutToken(map[string]any{"sub": "u1"})}}
		resp, err := c.Browser().PostForm(c.Node(3).Door()+"/usher/sign-in/logout", logout)
		if err != nil || resp.StatusCode != http.StatusOK {
			t.Fatalf("a logout: %v, %v", resp, err)
		}
		_ = resp.Body.Close()
		time.Sleep(2 * time.Second)
		signedOut("signed out by the provider")
		signIn()
		spec.Secret, spec.Allow = "", []string{"group:admins"}
		if _, err := client.PutProvider(ctx, "corp", spec); err != nil {
			t.Fatal(err)
		}
		c.Settle()
		signedOut("no longer allowed")

		spec.Allow = []string{"group:finance"}
		if _, err := client.PutProvider(ctx, "corp", spec); err != nil {
			t.Fatal(err)
		}
		c.Settle()
		signIn()
		if err := c.Node(1).API().RemoveNode(ctx, "n3", false); err != nil {
			t.Fatal(err)
		}
		_ = c.Node(3).Ended() // it was removed
		c.Settle()
		signedOut("a server was removed")
		signIn()

		set(t, c.Node(1), "sign_in.recheck", "1m")
		time.Sleep(time.Minute)
		signedOut("sign_in.recheck")
		scripts := func(want int, why string) {
			t.Helper()
			for _, n := range c.Up() {
				if status, code := v.ask(n); status != want {
					t.Errorf("%s, %s: %d %s", why, n.Name, status, code)
				}
			}
		}
		scripts(http.StatusOK, "a script goes on")
		time.Sleep(10 * time.Minute)
		scripts(http.StatusOK, "and on")
		set(t, c.Node(1), "sign_in.strict", "true")
		c.Settle()
		scripts(http.StatusUnauthorized, "sign_in.strict")
		set(t, c.Node(1), "sign_in.strict", "false")
		signIn()
		set(t, c.Node(1), "sign_in.life", "5m")
		time.Sleep(5 * time.Minute)
		scripts(http.StatusUnauthorized, "sign_in.life")
		set(t, c.Node(1), "sign_in.access", "open")
		c.Settle()
		scripts(http.StatusOK, "sign_in.access")
	})
}
