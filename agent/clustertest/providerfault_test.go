package clustertest

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/oidc"
)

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
