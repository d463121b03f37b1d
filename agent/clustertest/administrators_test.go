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

// administrator is a browser at the consoles and doors of a cluster, all of them at localhost.
type administrator struct {
	c        *Cluster
	provider *oidctest.Provider
	cookies  map[string]string
}

func (a *administrator) do(at *Node, method, address, body string) *http.Response {
	a.c.T.Helper()
	u, err := url.Parse(address)
	if err != nil {
		a.c.T.Fatal(err)
	}
	to := at.Config.API.Listen
	if u.Port() == "8080" {
		to = at.Config.Door.Listen
	}
	r, err := http.NewRequestWithContext(a.c.T.Context(), method, "http://"+to+u.RequestURI(), strings.NewReader(body))
	if err != nil {
		a.c.T.Fatal(err)
	}
	r.Host = u.Host
	r.Header.Set("Accept", "text/html")
	if method != http.MethodGet {
		r.Header.Set("Content-Type", "application/json")
	}
	for name, value := range a.cookies {
		r.AddCookie(&http.Cookie{Name: name, Value: value})
	}
	resp, err := a.c.Browser().Do(r)
	if err != nil {
		a.c.T.Fatal(err)
	}
	for _, k := range resp.Cookies() {
		if a.cookies[k.Name] = k.Value; k.MaxAge < 0 {
			delete(a.cookies, k.Name)
		}
	}
	b, err := io.ReadAll(resp.Body)
	if err != nil {
		a.c.T.Fatal(err)
	}
	_ = resp.Body.Close()
	resp.Body = io.NopCloser(strings.NewReader(string(b)))
	return resp
}

// signIn follows the links from a node's console through any door and the provider back to it. It returns the last response.
func (a *administrator) signIn(at, door *Node) *http.Response {
	a.c.T.Helper()
	address := console + "/console/sign-in"
	for range 10 {
		if strings.HasPrefix(address, a.provider.Issuer) {
			w := httptest.NewRecorder()
			a.provider.ServeHTTP(w, httptest.NewRequest(http.MethodGet, address, nil))
			address = w.Header().Get("Location")
			continue
		}
		by := at
		if !strings.HasPrefix(address, console) {
			by = door
		}
		resp := a.do(by, http.MethodGet, address, "")
		to := resp.Header.Get("Location")
		if to == "" {
			to = strings.TrimPrefix(resp.Header.Get("Refresh"), "0; url=")
		}
		if to == "" || to == console+"/console/" {
			return resp
		}
		address = to
	}
	a.c.T.Fatalf("it goes in circles at %s", address)
	return nil
}

const console = "http://localhost:14748"

// TestAdministratorsSignIn: one signs in at a follower's console, changes a setting there, and has no rights any more once the
// provider says that she is out of the group.
func TestAdministratorsSignIn(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3, func(n *Node) { n.Config.API.Listen = n.Host.IP() + ":14748" })
		const door = "http://localhost:8080"
		provider := oidctest.New("http://127.0.0.1:5556", "usher", "secret", door+"/usher/sign-in/callback")
		for _, n := range c.Up() { // each simulated machine has its own loopback
			ln, err := n.Host.Listen(t.Context(), "tcp", "127.0.0.1:5556")
			if err != nil {
				t.Fatal(err)
			}
			s := &http.Server{Handler: provider}
			go func() { _ = s.Serve(ln) }() // ends with Close
			t.Cleanup(func() { _ = s.Close() })
		}
		client := c.Node(1).API()
		spec := api.ProviderChange{ProviderSpec: api.ProviderSpec{Issuer: provider.Issuer, ClientID: "usher", Allow: []string{oidc.Everybody}}, Secret: "secret"}
		if _, err := client.PutProvider(t.Context(), "corp", spec); err != nil {
			t.Fatal(err)
		}
		for key, value := range map[string]string{
			"sign_in.url": door, "sign_in.provider": "corp", "sign_in.consoles": console, "sign_in.roles": "group:finance=admin", "sign_in.recheck": "1m",
		} {
			set(t, c.Node(1), key, value)
		}
		c.Settle()

		central := c.WaitCentral()
		follower, other := c.Node(1), c.Node(2)
		if follower == central {
			follower, other = c.Node(2), c.Node(3)
		}
		ada := &administrator{c, provider, map[string]string{}}
		if resp := ada.signIn(follower, other); resp.Header.Get("Location") != console+"/console/" {
			b, _ := io.ReadAll(resp.Body) // reading from memory cannot fail
			t.Fatalf("signing in: %s %s", resp.Status, b)
		}
		change := func(at *Node, want int, why string) {
			t.Helper()
			if resp := ada.do(at, http.MethodPut, console+"/v1/settings/log.level", `{"value": "warn"}`); resp.StatusCode != want {
				b, _ := io.ReadAll(resp.Body) // reading from memory cannot fail
				t.Errorf("%s, %s: %s %s", why, at.Name, resp.Status, b)
			}
		}
		for _, n := range c.Up() {
			change(n, http.StatusOK, "signed in")
		}
		if s, err := client.Setting(t.Context(), "log.level"); err != nil || s.By != "user:corp/ada" {
			t.Errorf("the setting is by %q, %v", s.By, err)
		}

		provider.Lock()
		provider.User["groups"] = []string{"hr"}
		provider.Unlock()
		time.Sleep(time.Minute) // sign_in.recheck
		for _, n := range c.Up() {
			change(n, http.StatusUnauthorized, "sign_in.recheck")
		}
		if resp := ada.signIn(follower, other); resp.StatusCode != http.StatusForbidden {
			t.Errorf("out of the group: %s", resp.Status)
		}
		change(follower, http.StatusUnauthorized, "out of the group")

		set(t, central, "sign_in.roles", "group:hr=admin")
		if resp := ada.signIn(follower, other); resp.Header.Get("Location") != console+"/console/" {
			t.Errorf("with another group: %s", resp.Status)
		}
		change(follower, http.StatusOK, "with another group")
		if err := client.SignOutUser(t.Context(), "ada"); err != nil {
			t.Fatal(err)
		}
		change(follower, http.StatusUnauthorized, "signed out, says the central node at the latest")
	})
}
