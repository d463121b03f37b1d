package clustertest

import (
	"bytes"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/oidc"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/fsm"
)

func TestGrantAppliesAtEveryDoorUntilRemoved(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		provider := c.EnableSignIn()
		ctx, client := t.Context(), c.Node(2).API()
		ada := c.NewBrowser(nil)
		ada.SignIn(provider, "/doc/sales")
		expect := func(when string, want int) {
			t.Helper()
			for _, n := range c.Up() {
				for range 2 { // the first request may open a session, so send a second one too
					if r := ada.At(n).IgnoringNewCookies().Get("/doc/sales"); r.status != want {
						t.Errorf("%s: GET at %s: %v, want %d", when, n.Name, r, want)
					}
				}
			}
		}
		grant := func(name, document string, to ...string) {
			t.Helper()
			_, err := client.PutGrant(ctx, name, api.GrantSpec{Document: document, To: to}, api.IfAbsent())
			testkit.OK(t, err)
			c.Settle()
		}

		// Once any grant exists, documents without a matching grant are closed.
		expect("without grants", http.StatusOK)
		grant("other", "Other", "signed-in")
		expect("after the first grant", http.StatusForbidden)
		grant("sales", "s*", "group:/Finance")
		expect("granted to a group", http.StatusOK)

		// ExplainRoute agrees with the doors.
		r, err := client.ExplainRoute(ctx, api.RouteQuery{Document: "sales", User: "ada"}, "", api.InGroups("x", "finance"))
		if err != nil || r.Grant != "sales" || r.Refused != "" {
			t.Errorf("ExplainRoute for a member: grant %q, refused %q, %v; want the grant sales", r.Grant, r.Refused, err)
		}
		r, err = client.ExplainRoute(ctx, api.RouteQuery{Document: "sales", User: "eve"}, "")
		if err != nil || r.Grant != "" || r.Refused == "" {
			t.Errorf("ExplainRoute for another user: grant %q, refused %q, %v; want a refusal", r.Grant, r.Refused, err)
		}
		r, err = client.ExplainRoute(ctx, api.RouteQuery{Path: "/doc/sales", User: "eve"}, "")
		if err != nil || r.Grant != "" || r.Refused == "" {
			t.Errorf("ExplainRoute of a path for another user: grant %q, refused %q, %v; want a refusal", r.Grant, r.Refused, err)
		}
		testkit.OK(t, client.RemoveGrant(ctx, "sales"))
		c.Settle()
		expect("the grant is removed", http.StatusForbidden)
	})
}

// Users open documents at every door. One node's API must list the access records of all doors, and name the nodes that it could
// not query.
func TestAnyNodeListsAccessRecordsOfAllDoors(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newClusterWithNamedUsers(t)
		client := c.Node(1).API()
		list := func(f api.AccessFilter, missing int) []api.Access {
			t.Helper()
			l, err := client.Accesses(t.Context(), f)
			if err != nil || len(l.Missing) != missing {
				t.Fatalf("Accesses() = %+v, %v; want %d missing nodes", l, err, missing)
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
			t.Fatalf("the access records are %+v, want six", all)
		}
		for i, a := range all {
			if a.Kind != api.AccessOpened || a.Client == "" || a.Node.Name == "" || i > 0 && a.At.After(all[i-1].At) {
				t.Errorf("access record %d is %+v, want an opening with a client and a node, newest first", i, a)
			}
		}
		if got := list(api.AccessFilter{Document: "peo*", Since: "1h"}, 0); len(got) != 3 || got[0].Document != "people" {
			t.Errorf("the records of peo* are %+v, want three of people", got)
		}
		// Paging returns the same records.
		var again []api.Access
		for cursor := ""; ; {
			l, err := client.Accesses(t.Context(), api.AccessFilter{}, api.Page(1, cursor))
			testkit.OK(t, err)
			again = append(again, l.Items...)
			if cursor = l.Next; cursor == "" {
				break
			}
		}
		if len(again) != 6 || again[0] != all[0] || again[5] != all[5] {
			t.Errorf("paging returned %+v, want %+v", again, all)
		}

		// Nothing is recorded if audit.access_keep is 0.
		set(t, c.Node(1), "audit.access_keep", "0s")
		c.Settle()
		get(t, c.Browser(), c.Node(1).Door()+"/doc/sales")
		time.Sleep(3 * time.Second)
		if got := list(api.AccessFilter{Since: "4s"}, 0); len(got) != 0 {
			t.Errorf("with audit.access_keep = 0, the new records are %+v, want none", got)
		}
		c.Node(3).Crash()
		time.Sleep(20 * time.Second)
		list(api.AccessFilter{}, 1)
	})
}

// TestRestoreKeepsProvidersGrantsAndSecrets checks that a new cluster made from a snapshot has every provider of one kind, the secret
// settings, the grants and the closed engines.
func TestRestoreKeepsProvidersGrantsAndSecrets(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, ctx := newAccessCluster(t), t.Context()
		s.reset()
		for _, name := range []string{"corp", "partner"} {
			spec := api.ProviderSpec{Issuer: "https://" + name + ".example", ClientID: "usher", Allow: []string{oidc.Everybody}}
			s.succeeds(s.api.PutProvider(ctx, name, api.ProviderChange{ProviderSpec: spec, Secret: name}))
		}
		s.succeeds(s.api.SetSetting(ctx, "user.jwt_secret", tokenSecret))
		s.succeeds(s.api.SetSetting(ctx, "egress.proxy_password", "for the proxy"))
		s.succeeds(s.api.SetSetting(ctx, fsm.SettingClosed, "old*"))
		var file bytes.Buffer
		testkit.OK(t, s.api.Snapshot(ctx, &file))
		for _, n := range s.Up() {
			n.Stop()
		}
		n := s.Add()
		n.Config.Engines = []string{"hr=builtin"}
		s.succeeds(setup.Restore(ctx, n.Config, setup.RestoreOptions{From: &file, Key: s.Recovery, By: "root", Now: time.Now}))
		n.Start()
		n.WaitReady()
		v := n.Agent.View()
		if len(v.Providers()) != 2 || v.Secret(fsm.ProviderSecret("partner")) == nil || len(v.Grants()) != 2 ||
			v.Access(v.Application("hr")) != fsm.AccessGranted {
			t.Errorf("the restored cluster has %d providers and %d grants, want two of each, with their secrets and access mode",
				len(v.Providers()), len(v.Grants()))
		}
		for key, want := range map[string]string{
			"user.jwt_secret": fsm.SealedValue, "egress.proxy_password": fsm.SealedValue, fsm.SettingClosed: "old*",
		} {
			if got := fsm.TextKey(key).In(v); got != want {
				t.Errorf("%s is %q, want %q", key, got, want)
			}
		}
	})
}

func TestRestartDoesNotRecordAnOpeningAgain(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1, twoEngines(t))
		n, b := c.Node(1), c.NewBrowser(c.Node(1))
		c.Settle()
		b.Get("/doc/sales")
		n.Stop()
		n.Start()
		c.Settle()
		b.Get("/doc/people")
		b.Get("/doc/sales")
		time.Sleep(3 * time.Second)
		l, err := n.API().Accesses(t.Context(), api.AccessFilter{Kind: api.AccessOpened})
		if err != nil || len(l.Items) != 2 || l.Items[0].Document != "people" {
			t.Errorf("the openings are %+v, %v; want one of people, and an earlier one of sales", l.Items, err)
		}
	})
}
