package admin

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// TestFindGrants searches grants by grantee, and by the name of a document that they match.
func TestFindGrants(t *testing.T) { synctest.Test(t, testFindGrants) }

func testFindGrants(t *testing.T) {
	r := newTestCluster(t)
	for name, g := range map[string]fsm.Grant{
		"all": {Document: "*", To: []string{"signed-in"}}, "money": {Document: "Finance*", To: []string{"group:finance"}},
		"hook": {Path: "/hook", To: []string{"anyone"}}, "q1": {Document: "Q1 sales", To: []string{"user:ada"}},
	} {
		g.Name = name
		r.tr.must(t, &fsm.PutGrant{Grant: g})
	}
	c := r.client(n1, r.tok.viewer)
	for search, want := range map[string][]string{
		"": {"all", "hook", "money", "q1"}, "Finance2026": {"all", "money"}, "group:finance": {"money"}, "user:ada": {"q1"}, "q1 SALES": {"all", "q1"}, "/hook": {"all", "hook"},
	} {
		l, err := c.Grants(t.Context(), api.Search(search), api.Sort("name"))
		if err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, g := range l.Items {
			got = append(got, g.Name)
		}
		if !slices.Equal(got, want) || l.Totals == nil || l.Totals.States[fsm.DefaultApplication] != len(want) {
			t.Errorf("%q: %v with %+v, want %v", search, got, l.Totals, want)
		}
	}
}

// TestNobodyGranted restricts an application that has no grants. The response must warn about that, and so must the list of
// warnings until it is fixed.
func TestNobodyGranted(t *testing.T) { synctest.Test(t, testNobodyGranted) }

func testNobodyGranted(t *testing.T) {
	r := newTestCluster(t)
	ctx := context.Background()
	c := r.client(n1, r.tok.admin)
	warned := func() (names []string) {
		t.Helper()
		all, err := c.Warnings(ctx)
		if err != nil {
			t.Fatal(err)
		}
		for _, w := range all.Items {
			if w.Code != api.WarnNobodyGranted {
				continue
			}
			if names = append(names, w.Object.Name); w.Severity != api.SeverityCritical || !strings.Contains(w.Next, "usher grant add") {
				t.Errorf("%+v", w)
			}
		}
		return names
	}
	grant := func(application string) {
		t.Helper()
		if _, err := c.PutGrant(ctx, "all-"+application, api.GrantSpec{Application: application, Document: "*", To: []string{"signed-in"}}); err != nil {
			t.Fatal(err)
		}
	}
	r.tr.must(t, &fsm.SetSetting{Key: "user.source", Value: "header"})
	s, err := c.SetSetting(ctx, "sign_in.access", "granted")
	if err != nil || len(s.Warnings) != 1 || !strings.Contains(s.Warnings[0], "nobody gets into application default") || !slices.Equal(warned(), []string{"default"}) {
		t.Errorf("%v, %v, %v", s.Warnings, warned(), err)
	}
	if s, err := c.SetSetting(ctx, "site.title", "Example"); err != nil || len(s.Warnings) != 0 {
		t.Errorf("another setting: %v, %v", s.Warnings, err)
	}
	spec := api.ApplicationSpec{Hosts: []string{"bi.example"}, Engines: []string{"built*"}}
	a, err := c.PutApplication(ctx, "bi", spec)
	if err != nil || len(a.HostProblems) != 0 || len(warned()) != 0 {
		t.Errorf("the cluster's granted is of the default application alone, which has no engines any more: %v, %v, %v", a.HostProblems, warned(), err)
	}
	spec.Settings = map[string]string{"sign_in.access": "granted"}
	a, err = c.PutApplication(ctx, "bi", spec)
	if err != nil || len(a.HostProblems) != 1 || !strings.Contains(a.HostProblems[0], "usher grant add --application bi") || !slices.Equal(warned(), []string{"bi"}) {
		t.Errorf("%v, %v, %v", a.HostProblems, warned(), err)
	}
	grant("bi")
	if a, err := c.Application(ctx, "bi"); err != nil || len(a.HostProblems) != 0 || len(warned()) != 0 {
		t.Errorf("with a grant: %v, %v, %v", a.HostProblems, warned(), err)
	}
	grant("default")
	if s, err := c.SetSetting(ctx, "sign_in.access", "granted"); err != nil || len(s.Warnings) != 0 {
		t.Errorf("with a grant: %v, %v", s.Warnings, err)
	}
}

// TestGrantOfNoApplication checks that an unknown application is not reported as a failed precondition, which only requires the
// grant's name to be free.
func TestGrantOfNoApplication(t *testing.T) { synctest.Test(t, testGrantOfNoApplication) }

func testGrantOfNoApplication(t *testing.T) {
	r := newTestCluster(t)
	spec := api.GrantSpec{Application: "nosuch", Document: "*", To: []string{"anyone"}}
	_, err := r.client(n1, r.tok.admin).PutGrant(t.Context(), "all", spec, api.IfAbsent())
	if p, ok := errors.AsType[*api.Problem](err); !ok || p.Code != api.CodeNotFound {
		t.Errorf("got %v, want that the application is not found", err)
	}
}
