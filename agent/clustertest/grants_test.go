package clustertest

import (
	"bytes"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/oidc"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/fsm"
)

// TestGrants checks that a grant added on one node applies at every door, to the provider's groups, until it is removed.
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

// TestWhoOpenedWhat checks that any node returns the access records of all doors, even after a restart, and names the nodes that it
// could not query.
func TestWhoOpenedWhat(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := knownUsers(t)
		client := c.Node(1).API()
		list := func(f api.AccessFilter, missing int) []api.Access {
			t.Helper()
			l, err := client.Accesses(t.Context(), f)
			if err != nil || len(l.Missing) != missing {
				t.Fatalf("%+v, %v", l, err)
			}
			return l.Items
		}
		for _, n := range c.Up() {
			get(t, c.Browser(), n.Door()+"/doc/sales")
			get(t, c.Browser(), n.Door()+"/doc/people")
		}
		time.Sleep(3 * time.Second)
		all := list(api.AccessFilter{}, 0)
		if len(all) != 6 {
			t.Fatalf("%+v", all)
		}
		for i, a := range all {
			if a.Kind != api.AccessOpened || a.Client == "" || a.Node.Name == "" || i > 0 && a.At.After(all[i-1].At) {
				t.Errorf("%d: %+v", i, a)
			}
		}
		if got := list(api.AccessFilter{Document: "peo*", Since: "1h"}, 0); len(got) != 3 || got[0].Document != "people" {
			t.Errorf("%+v", got)
		}
		// Paging returns the same records.
		var again []api.Access
		for cursor := ""; ; {
			l, err := client.Accesses(t.Context(), api.AccessFilter{}, api.Page(1, cursor))
			if err != nil {
				t.Fatal(err)
			}
			again = append(again, l.Items...)
			if cursor = l.Next; cursor == "" {
				break
			}
		}
		if len(again) != 6 || again[0] != all[0] || again[5] != all[5] {
			t.Errorf("%+v", again)
		}

		set(t, c.Node(1), "audit.access_keep", "0s")
		c.Settle()
		get(t, c.Browser(), c.Node(1).Door()+"/doc/sales")
		time.Sleep(3 * time.Second)
		if got := list(api.AccessFilter{Since: "4s"}, 0); len(got) != 0 {
			t.Errorf("%+v", got)
		}
		c.Node(3).Crash()
		time.Sleep(20 * time.Second)
		list(api.AccessFilter{}, 1)
	})
}

// TestRestoreKeepsWhoGetsIn checks that a new cluster made from a snapshot has every provider of one kind, the secret
// settings, the grants and the closed engines.
func TestRestoreKeepsWhoGetsIn(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, ctx := newGuardedSite(t), t.Context()
		s.reset()
		for _, name := range []string{"corp", "partner"} {
			spec := api.ProviderSpec{Issuer: "https://" + name + ".example", ClientID: "usher", Allow: []string{oidc.Everybody}}
			s.must(s.api.PutProvider(ctx, name, api.ProviderChange{ProviderSpec: spec, Secret: name}))
		}
		s.must(s.api.SetSetting(ctx, "user.jwt_secret", tokenSecret))
		s.must(s.api.SetSetting(ctx, "egress.proxy_password", "for the proxy"))
		s.must(s.api.SetSetting(ctx, fsm.SettingClosed, "old*"))
		var file bytes.Buffer
		s.must(nil, s.api.Snapshot(ctx, &file))
		for _, n := range s.Up() {
			n.Stop()
		}
		n := s.Add()
		n.Config.Engines = []string{"hr=builtin"}
		s.must(setup.Restore(ctx, n.Config, setup.RestoreOptions{From: &file, Key: s.Recovery, By: "root", Now: time.Now}))
		n.Start()
		n.WaitReady()
		v := n.Agent.View()
		if len(v.Providers()) != 2 || v.Secret(fsm.ProviderSecret("partner")) == nil || len(v.Grants()) != 2 || v.Access(v.Application("hr")) != fsm.AccessGranted {
			t.Errorf("%d providers and %d grants", len(v.Providers()), len(v.Grants()))
		}
		for key, want := range map[string]string{"user.jwt_secret": fsm.SealedValue, "egress.proxy_password": fsm.SealedValue, fsm.SettingClosed: "old*"} {
			if got := fsm.TextKey(key).In(v); got != want {
				t.Errorf("%s is %q, want %q", key, got, want)
			}
		}
	})
}
