package qliksense_test

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/clustertest"
	"github.com/ushercluster/usher/agent/placement/rules"
	"github.com/ushercluster/usher/cmd/usher/internal/migrate/qliksense"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestClusterAcceptsThePlanAndReimportChangesNothing(t *testing.T) {
	synctest.Test(t, testClusterAcceptsThePlanAndReimportChangesNothing)
}

func testClusterAcceptsThePlanAndReimportChangesNothing(t *testing.T) {
	ctx, c := t.Context(), clustertest.New(t, 1).Node(1).API()
	var export qliksense.Export
	for _, name := range []string{"proxies.json", "rules.json", "services.json", "nodes.json"} {
		file, err := os.ReadFile(filepath.Join("testdata", name))
		testkit.OK(t, err)
		testkit.OK(t, export.Add(file))
	}
	plan := func() qliksense.Plan {
		s := qliksense.State{
			Domain: "bi.example.com", ValidName: peer.ValidName, CheckRule: rules.Check,
			Preset: map[string]string{"door.websocket_idle": "0s", "engine.health_probe": "tcp"},
			Nodes: []qliksense.Node{
				{Name: "alpha", Addresses: []string{"bi-1.corp.example:443"}},
				{Name: "beta", Addresses: []string{"bi-2.corp.example:443"}},
			},
			Applications: map[string]api.ApplicationSpec{}, Rules: map[string]api.RuleSpec{}, Providers: map[string]api.ProviderSpec{},
		}
		applications, err := api.All(ctx, func(ctx context.Context, opts ...api.Option) (api.List[api.Application], error) {
			return c.Applications(ctx, opts...)
		})
		testkit.OK(t, err)
		for _, a := range applications.Items {
			s.Applications[a.Name] = a.ApplicationSpec
		}
		all, err := c.Rules(ctx)
		testkit.OK(t, err)
		for _, one := range all.Items {
			s.Rules[one.Name] = api.RuleSpec{Resource: one.Resource, Condition: one.Condition}
		}
		providers, err := c.Providers(ctx)
		testkit.OK(t, err)
		for _, p := range providers.Items {
			s.Providers[p.Name] = p.ProviderSpec
		}
		return export.Plan(s)
	}
	first := plan()
	if len(first.Changes) != 7 {
		t.Errorf("the plan has %d changes, want 7", len(first.Changes))
	}
	for _, ch := range first.Changes {
		var err error
		switch {
		case ch.Application != nil:
			_, err = c.PutApplication(ctx, ch.Name, *ch.Application)
		case ch.Provider != nil:
			_, err = c.PutProvider(ctx, ch.Name, *ch.Provider, api.IfAbsent())
		case ch.Rule != nil:
			_, err = c.PutRule(ctx, ch.Name, *ch.Rule)
		}
		if err != nil {
			t.Errorf("storing %s %s = %v, want no error", ch.What, ch.Name, err)
		}
	}
	for _, ch := range plan().Changes {
		t.Errorf("a second plan changes %s %s from %s to %s, want no changes", ch.What, ch.Name, ch.Now, ch.Then)
	}
}

func TestImportedPatternMatchesTheWholeID(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := clustertest.New(t, 1)
		client := c.Node(1).API()
		var export qliksense.Export
		testkit.OK(t, export.Add([]byte(`{"resourceFilter": "App_*", "rule": "resource.id matches \"[0-7s]\\\\w*\""}`)))
		plan := export.Plan(qliksense.State{CheckRule: rules.Check})
		if len(plan.Changes) != 1 {
			t.Fatalf("planned %+v, want one rule", plan)
		}
		_, err := client.PutRule(t.Context(), "sense", *plan.Changes[0].Rule)
		testkit.OK(t, err)
		c.Settle()
		for key, want := range map[string]bool{"1a": true, "sense:1A": true, "a1": false, "sense:a1": false} {
			r, err := client.ExplainRoute(t.Context(), api.RouteQuery{Document: key}, "")
			if err != nil || (r.Engines[0].Verdict == api.RouteChosen) != want {
				t.Errorf("%s for %s: %+v, %v; want eligible %t", plan.Changes[0].Rule.Condition, key, r.Engines, err, want)
			}
		}
	})
}
