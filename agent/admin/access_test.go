package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/admin/access"
	"github.com/ushercluster/usher/agent/admin/internal/statetest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
)

func TestTokenLifecycle(t *testing.T) { synctest.Test(t, testTokenLifecycle) }

func testTokenLifecycle(t *testing.T) {
	r := newTestCluster(t)
	ctx, c := context.Background(), r.client(n2, r.tok.Admin)
	made, err := c.CreateToken(ctx, api.TokenSpec{Name: "ci", Role: "runner", Documents: []string{"sales*"}})
	if err != nil || !made.Expires.Equal(r.tr.Now().Add(90*24*time.Hour)) || !cmp.Equal(made.Documents, []string{"sales*"}) {
		t.Fatalf("%+v, %v", made.Token, err)
	}
	ever, err := c.CreateToken(ctx, api.TokenSpec{Name: "ever", Role: "viewer", NeverExpires: true})
	if err != nil || !ever.Expires.IsZero() {
		t.Errorf("a token without end: %+v, %v", ever.Token, err)
	}
	if _, err := c.CreateToken(ctx, api.TokenSpec{Name: "x", Role: "viewer", NeverExpires: true, TTL: api.Duration(time.Hour)}); err == nil {
		t.Error("a token without end has a ttl")
	}
	next, err := c.RotateToken(ctx, made.ID, api.TokenRotation{Overlap: api.Duration(time.Hour)})
	if err != nil || next.Role != "runner" || next.Name != "ci" || !cmp.Equal(next.Documents, made.Documents) || next.Secret == made.Secret {
		t.Fatalf("rotated: %+v, %v", next.Token, err)
	}
	for _, secret := range []string{made.Secret, next.Secret} {
		if who, err := r.client(n1, secret).Whoami(ctx); err != nil || !cmp.Equal(who.Documents, made.Documents) {
			t.Errorf("%+v, %v", who, err)
		}
	}
	r.tr.Advance(time.Hour)
	if _, err := r.client(n1, made.Secret).Whoami(ctx); err == nil {
		t.Error("the old token is good after the overlap")
	}
	if got, err := c.Token(ctx, made.ID); err != nil || got.State != api.TokenExpired {
		t.Errorf("%+v, %v", got, err)
	}
	if now, err := c.RotateToken(ctx, next.ID, api.TokenRotation{}); err != nil || now.State != api.TokenValid {
		t.Errorf("%+v, %v", now, err)
	}
	if got, err := c.Token(ctx, next.ID); err != nil || got.State != api.TokenRevoked {
		t.Errorf("without an overlap: %+v, %v", got, err)
	}
}

func TestSignOut(t *testing.T) { synctest.Test(t, testSignOut) }

func testSignOut(t *testing.T) {
	r := newTestCluster(t)
	ctx := context.Background()
	for name, c := range map[string]struct {
		by   *api.Client
		good bool
	}{
		"its own": {r.client(n1, r.tok.Viewer), true}, "an admin": {r.client(n2, r.tok.Admin), true}, "the socket": {r.local(n1), true},
		"an operator": {r.client(n1, r.tok.Operator), false}, "an operator at a follower": {r.client(n2, r.tok.Operator), false},
	} {
		r.tr.Advance(time.Second)
		got, err := c.by.SignOutToken(ctx, statetest.TokenID(r.tok.Viewer))
		if (err == nil) != c.good || c.good && !got.SignedOut.Equal(r.tr.Now()) {
			t.Errorf("%s: %+v, %v", name, got, err)
		}
	}
}

func TestWarnsThatTheTokenExpires(t *testing.T) { synctest.Test(t, testWarnsThatTheTokenExpires) }

func testWarnsThatTheTokenExpires(t *testing.T) {
	r := newTestCluster(t)
	ctx := context.Background()
	for ttl, want := range map[time.Duration]bool{api.ExpirySoon - time.Hour: true, api.ExpirySoon + time.Hour: false} {
		made, err := r.client(n1, r.tok.Admin).CreateToken(ctx, api.TokenSpec{Name: "bot", Role: "viewer", TTL: api.Duration(ttl)})
		testkit.OK(t, err)
		s, err := r.client(n1, made.Secret).Status(ctx)
		if got := strings.Contains(strings.Join(s.Warnings, "\n"), "token bot"); err != nil || got != want || made.EndsSoon(r.tr.Now()) != want {
			t.Errorf("%s before its end: %q, %v", ttl, s.Warnings, err)
		}
	}
}

// Absurd times are refused, not clamped.
func TestAbsurdTimes(t *testing.T) { synctest.Test(t, testAbsurdTimes) }

func testAbsurdTimes(t *testing.T) {
	r := newTestCluster(t)
	ctx := context.Background()
	c := r.client(n2, r.tok.Admin)
	for name, call := range map[string]func(d api.Duration) error{
		"join token": func(d api.Duration) error { _, err := c.CreateJoinToken(ctx, api.JoinTokenSpec{TTL: d}); return err },
		"token": func(d api.Duration) error {
			_, err := c.CreateToken(ctx, api.TokenSpec{Name: "x", Role: "viewer", TTL: d})
			return err
		},
		"drain": func(d api.Duration) error { _, err := c.Drain(ctx, "beta", api.StateChange{Deadline: d}); return err },
	} {
		var p *api.Problem
		if err := call(api.Duration(20 * 365 * 24 * time.Hour)); !errors.As(err, &p) || p.Code != api.CodeInvalid || p.Next == "" {
			t.Errorf("%s for twenty years: %v", name, err)
		}
		if err := call(api.Duration(time.Hour)); err != nil {
			t.Errorf("%s for an hour: %v", name, err)
		}
	}
	tok, err := c.CreateJoinToken(ctx, api.JoinTokenSpec{})
	if err != nil || tok.Uses != 10 || tok.Expires.Sub(r.tr.Now()) != 24*time.Hour {
		t.Errorf("a join token without wishes: %+v, %v", tok.JoinToken, err)
	}
	if tok, err = c.CreateJoinToken(ctx, api.JoinTokenSpec{Replace: "beta"}); err != nil || tok.Uses != 1 {
		t.Errorf("a join token that replaces a node: %+v, %v", tok.JoinToken, err)
	}
}

// TestUsers checks that neither a password nor its hash is ever returned, that changing the groups keeps the password, and that a
// new password signs the user out.
func TestUsers(t *testing.T) { synctest.Test(t, testUsers) }

func testUsers(t *testing.T) {
	r := newTestCluster(t)
	c, ctx := r.client(n2, r.tok.Admin), t.Context()
	if _, err := c.PutUser(ctx, "night", api.UserChange{Groups: []string{"b"}}); err == nil {
		t.Error("a user without a password")
	}
	if _, err := c.PutUser(ctx, "night", api.UserChange{Password: strings.Repeat("a", access.MaxPassword+1)}); err == nil {
		t.Error("a password that the form does not take")
	}
	u, err := c.PutUser(ctx, " night ", api.UserChange{Groups: []string{"b", "a"}, Password: "canary"}, api.IfAbsent())
	if err != nil || u.Name != "night" || strings.Join(u.Groups, ",") != "a,b" {
		t.Fatalf("%+v, %v", u, err)
	}
	hash := r.tr.FSM.View().User("night").Hash
	if !strings.HasPrefix(hash, "$argon2id$") || strings.Contains(hash, "canary") {
		t.Errorf("the state has %q", hash)
	}
	if u, err = c.PutUser(ctx, "night", api.UserChange{}, api.IfMatch(u.Etag)); err != nil || len(u.Groups) != 0 || r.tr.FSM.View().User("night").Hash != hash {
		t.Errorf("%+v, %v", u, err)
	}
	if outs := r.tr.FSM.View().SignOuts(); len(outs) != 0 {
		t.Errorf("signed out: %+v", outs)
	}
	if _, err := c.PutUser(ctx, "night", api.UserChange{Password: "canary2"}); err != nil || len(r.tr.FSM.View().SignOuts()) != 1 {
		t.Errorf("%v, signed out: %+v", err, r.tr.FSM.View().SignOuts())
	}
	all, err := c.Users(ctx)
	if err != nil || len(all.Items) != 1 {
		t.Errorf("%+v, %v", all, err)
	}
	audit, err := c.Audit(ctx, api.AuditFilter{})
	if err != nil || len(audit.Items) == 0 {
		t.Fatal(audit, err)
	}
	if told := fmt.Sprintf("%+v %+v", all, audit); strings.Contains(told, "canary") || strings.Contains(told, "argon2") || !strings.Contains(told, "night") {
		t.Error(told)
	}
	if err := c.RemoveUser(ctx, "night"); err != nil || r.tr.FSM.View().User("night") != (*fsm.User)(nil) {
		t.Error(err)
	}
	if _, err := c.User(ctx, "night"); err == nil {
		t.Error("it is still there")
	}
}

// TestProviders checks that a provider's secret is never returned, and survives changes to other fields.
func TestProviders(t *testing.T) { synctest.Test(t, testProviders) }

func testProviders(t *testing.T) {
	r := newTestCluster(t)
	c, ctx := r.client(n1, r.tok.Admin), t.Context()
	spec := api.ProviderChange{ProviderSpec: api.ProviderSpec{Issuer: "https://corp.example", ClientID: "usher", Allow: []string{"everybody"}}, Secret: "canary"}
	p, err := c.PutProvider(ctx, "corp", spec, api.IfAbsent())
	testkit.OK(t, err)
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
	r.tr.Must(t, &fsm.SetSetting{Key: "sign_in.provider", Value: "corp"})
	r.tr.Must(t, &fsm.SetSetting{Key: "sign_in.url", Value: "https://bi.example/"})
	if p, err = c.Provider(ctx, "corp"); err != nil || !p.InUse || p.Callback != "https://bi.example/usher/sign-in/callback" {
		t.Errorf("%+v, %v", p, err)
	}
	var refused *api.Problem
	if err := c.RemoveProvider(ctx, "corp"); !errors.As(err, &refused) || !strings.Contains(refused.Detail, "sign_in.provider") {
		t.Errorf("removed while it is in use: %v", err)
	}
	testkit.OK(t, c.SignOutUser(ctx, " ada@corp.example/x "))
	if got := r.tr.FSM.View().SignOuts(); len(got) != 1 || got[0].User != "ada@corp.example/x" {
		t.Errorf("signed out: %+v", got)
	}
}

func TestProviderScopesAndGroupsClaim(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		c, ctx := r.client(n1, r.tok.Admin), t.Context()
		put := func(spec api.ProviderSpec) api.Provider {
			t.Helper()
			p, err := c.PutProvider(ctx, "corp", api.ProviderChange{ProviderSpec: spec})
			testkit.OK(t, err)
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

// TestFindGrants searches grants by grantee, and by the name of a document that they match.
func TestFindGrants(t *testing.T) { synctest.Test(t, testFindGrants) }

func testFindGrants(t *testing.T) {
	r := newTestCluster(t)
	for name, g := range map[string]fsm.Grant{
		"all": {Document: "*", To: []string{"signed-in"}}, "money": {Document: "Finance*", To: []string{"group:finance"}},
		"hook": {Path: "/hook", To: []string{"anyone"}}, "q1": {Document: "Q1 sales", To: []string{"user:ada"}},
	} {
		g.Name = name
		r.tr.Must(t, &fsm.PutGrant{Grant: g})
	}
	c := r.client(n1, r.tok.Viewer)
	for search, want := range map[string][]string{
		"": {"all", "hook", "money", "q1"}, "Finance2026": {"all", "money"}, "group:finance": {"money"}, "user:ada": {"q1"}, "q1 SALES": {"all", "q1"}, "/hook": {"all", "hook"},
	} {
		l, err := c.Grants(t.Context(), api.Search(search), api.Sort("name"))
		testkit.OK(t, err)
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
	c := r.client(n1, r.tok.Admin)
	warned := func() (names []string) {
		t.Helper()
		all, err := c.Warnings(ctx)
		testkit.OK(t, err)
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
	r.tr.Must(t, &fsm.SetSetting{Key: "user.source", Value: "header"})
	s, err := c.SetSetting(ctx, "sign_in.access", "granted")
	if err != nil || len(s.Warnings) != 1 || !strings.Contains(s.Warnings[0], "no user can access application default") || !slices.Equal(warned(), []string{"default"}) {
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
	_, err := r.client(n1, r.tok.Admin).PutGrant(t.Context(), "all", spec, api.IfAbsent())
	if p, ok := errors.AsType[*api.Problem](err); !ok || p.Code != api.CodeNotFound {
		t.Errorf("got %v, want that the application is not found", err)
	}
}
