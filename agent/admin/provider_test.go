package admin

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// TestProviders: the secret of a provider goes in and never comes out, and stays when the rest changes.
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
