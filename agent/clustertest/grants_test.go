package clustertest

import (
	"net/http"
	"testing"
	"testing/synctest"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/oidc"
)

// TestGrants: what is granted on one node counts at every door, for the groups that the provider names, and for as long as the
// grant is there.
func TestGrants(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		provider := signInProvider(t, c)
		ctx, client := t.Context(), c.Node(2).API()
		_, err := client.PutProvider(ctx, "corp", api.ProviderChange{
			ProviderSpec: api.ProviderSpec{Issuer: signInIssuer, ClientID: "usher", Allow: []string{oidc.Everybody}}, Secret: "secret",
		})
		if err != nil {
			t.Fatal(err)
		}
		for _, s := range [][2]string{{"sign_in.url", signInURL}, {"sign_in.provider", "corp"}, {"user.source", "sign-in"}} {
			set(t, c.Node(1), s[0], s[1])
		}
		c.Settle()
		v := &signInBrowser{c, map[string]string{}}
		v.signIn(provider, "/doc/sales")
		expect := func(when string, want int) {
			t.Helper()
			for _, n := range c.Up() {
				for range 2 { // the first may open a session
					if status, code := v.ask(n); status != want {
						t.Errorf("%s, %s: %d %s, want %d", when, n.Name, status, code, want)
					}
				}
			}
		}
		grant := func(name, document string, to ...string) {
			t.Helper()
			if _, err := client.PutGrant(ctx, name, api.GrantSpec{Document: document, To: to}, api.IfAbsent()); err != nil {
				t.Fatal(err)
			}
			c.Settle()
		}
		expect("without grants", http.StatusOK)
		grant("other", "Other", "signed-in")
		expect("after the first grant", http.StatusForbidden)
		grant("sales", "s*", "group:/Finance")
		expect("granted to a group", http.StatusOK)
		r, err := client.ExplainRoute(ctx, api.RouteQuery{Document: "sales", User: "ada"}, "", api.InGroups("x", "finance"))
		if err != nil || r.Grant != "sales" || r.Refused != "" {
			t.Errorf("explained: %q %q, %v", r.Grant, r.Refused, err)
		}
		if r, err = client.ExplainRoute(ctx, api.RouteQuery{Document: "sales", User: "eve"}, ""); err != nil || r.Grant != "" || r.Refused == "" {
			t.Errorf("explained for somebody else: %q %q, %v", r.Grant, r.Refused, err)
		}
		if r, err = client.ExplainRoute(ctx, api.RouteQuery{Path: "/doc/sales", User: "eve"}, ""); err != nil || r.Grant != "" || r.Refused == "" {
			t.Errorf("explained by a path: %q %q, %v", r.Grant, r.Refused, err)
		}
		if err := client.RemoveGrant(ctx, "sales"); err != nil {
			t.Fatal(err)
		}
		c.Settle()
		expect("the grant is removed", http.StatusForbidden)
	})
}
