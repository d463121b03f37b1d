package admin

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// TestProviders checks that a provider's secret is never returned, and survives changes to other fields.
func TestProviders(t *testing.T) { synctest.Test(t, testProviders) }

func testProviders(t *testing.T) {
	r := newTestCluster(t)
	c, ctx := r.client(n1, r.tok.admin), t.Context()
	spec := api.ProviderChange{ProviderSpec: api.ProviderSpec{Issuer: "https://corp.example", ClientID: "usher", Allow: []string{"everybody"}}, Secret: "canary"}
	p, err := c.PutProvider(ctx, "corp", spec, api.IfAbsent())
	if err != nil {
		t.Fatal(err)
	}
	if p.NameClaim != "preferred_username" || p.GroupsClaim != "groups" || strings.Join(p.Scopes, ",") != "email,profile" || !p.HasSecret || p.InUse || p.Callback != "" {
		t.Errorf("%+v", p)
	}
	spec.Secret, spec.Scopes = "", []string{"groups"}
	if p, err = c.PutProvider(ctx, "corp", spec, api.IfMatch(p.Etag)); err != nil || !p.HasSecret || len(p.Scopes) != 1 {
		t.Errorf("%+v, %v", p, err)
	}
	spec.Secret = "two\nlines"
	if _, err := c.PutProvider(ctx, "corp", spec); err == nil {
		t.Error("a secret of two lines")
	}
	r.tr.must(t, &fsm.SetSetting{Key: "sign_in.provider", Value: "corp"})
	r.tr.must(t, &fsm.SetSetting{Key: "sign_in.url", Value: "https://bi.example/"})
	if p, err = c.Provider(ctx, "corp"); err != nil || !p.InUse || p.Callback != "https://bi.example/usher/sign-in/callback" {
		t.Errorf("%+v, %v", p, err)
	}
	var refused *api.Problem
	if err := c.RemoveProvider(ctx, "corp"); !errors.As(err, &refused) || !strings.Contains(refused.Detail, "sign_in.provider") {
		t.Errorf("removed while it is in use: %v", err)
	}
	if err := c.SignOutUser(ctx, " ada@corp.example/x "); err != nil {
		t.Fatal(err)
	}
	if got := r.tr.fsm.View().SignOuts(); len(got) != 1 || got[0].User != "ada@corp.example/x" {
		t.Errorf("signed out: %+v", got)
	}
}

func TestProviderScopesAndGroupsClaim(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		c, ctx := r.client(n1, r.tok.admin), t.Context()
		put := func(spec api.ProviderSpec) api.Provider {
			t.Helper()
			p, err := c.PutProvider(ctx, "corp", api.ProviderChange{ProviderSpec: spec})
			if err != nil {
				t.Fatal(err)
			}
			return p
		}
		p := put(api.ProviderSpec{Issuer: "https://corp.example", ClientID: "usher", Allow: []string{"domain:corp.example"}, Scopes: []string{"groups"}, NoGroupsClaim: true})
		if len(p.Warnings) != 2 || !strings.HasSuffix(p.Warnings[1], "use --scope groups --scope profile --scope email") {
			t.Errorf("warnings with the scope groups alone: %q", p.Warnings)
		}
		if got, err := c.TestProvider(ctx, "corp"); err != nil || !strings.Contains(strings.Join(got.HostProblems, "\n"), "the scope profile is not requested") {
			t.Errorf("its test: %+v, %v", got, err)
		}
		p.Scopes = []string{"email", "groups", "profile"}
		if p = put(p.ProviderSpec); p.GroupsClaim != "" || len(p.Warnings) != 0 {
			t.Errorf("after changing only the scopes: %+v", p)
		}
		p.Allow = []string{"group:finance"}
		if _, err := c.PutProvider(ctx, "corp", api.ProviderChange{ProviderSpec: p.ProviderSpec}); err == nil {
			t.Error("a group is allowed without a claim for groups")
		}
		p.GroupsClaim = "roles"
		if p = put(p.ProviderSpec); p.GroupsClaim != "roles" || p.NoGroupsClaim {
			t.Errorf("after naming a claim: %+v", p)
		}
	})
}
