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

func TestRotatedTokenStaysValidOnlyDuringTheOverlap(t *testing.T) {
	synctest.Test(t, testRotatedTokenStaysValidOnlyDuringTheOverlap)
}

func testRotatedTokenStaysValidOnlyDuringTheOverlap(t *testing.T) {
	r := newTestCluster(t)
	ctx, c := context.Background(), r.client(n2, r.tok.Admin)
	made, err := c.CreateToken(ctx, api.TokenSpec{Name: "ci", Role: "runner", Documents: []string{"sales*"}})
	if err != nil || !made.Expires.Equal(r.tr.Now().Add(90*24*time.Hour)) || !cmp.Equal(made.Documents, []string{"sales*"}) {
		t.Fatalf("CreateToken = %+v, %v; want a token for sales* that expires in 90 days", made.Token, err)
	}
	ever, err := c.CreateToken(ctx, api.TokenSpec{Name: "ever", Role: "viewer", NeverExpires: true})
	if err != nil || !ever.Expires.IsZero() {
		t.Errorf("CreateToken(NeverExpires) = %+v, %v; want no expiry", ever.Token, err)
	}
	both := api.TokenSpec{Name: "x", Role: "viewer", NeverExpires: true, TTL: api.Duration(time.Hour)}
	if _, err := c.CreateToken(ctx, both); err == nil {
		t.Error("CreateToken with NeverExpires and a TTL succeeded, want an error")
	}
	next, err := c.RotateToken(ctx, made.ID, api.TokenRotation{Overlap: api.Duration(time.Hour)})
	if err != nil || next.Role != "runner" || next.Name != "ci" ||
		!cmp.Equal(next.Documents, made.Documents) || next.Secret == made.Secret {
		t.Fatalf("RotateToken = %+v, %v; want the same name, role and scope with a new secret", next.Token, err)
	}
	for _, secret := range []string{made.Secret, next.Secret} {
		if who, err := r.client(n1, secret).Whoami(ctx); err != nil || !cmp.Equal(who.Documents, made.Documents) {
			t.Errorf("Whoami during the overlap = %+v, %v; want the scope sales*", who, err)
		}
	}
	r.tr.Advance(time.Hour)
	if _, err := r.client(n1, made.Secret).Whoami(ctx); err == nil {
		t.Error("Whoami with the old token succeeded after the overlap, want an error")
	}
	if got, err := c.Token(ctx, made.ID); err != nil || got.State != api.TokenExpired {
		t.Errorf("Token after the overlap = %+v, %v; want it expired", got, err)
	}
	if now, err := c.RotateToken(ctx, next.ID, api.TokenRotation{}); err != nil || now.State != api.TokenValid {
		t.Errorf("RotateToken without an overlap = %+v, %v; want a valid token", now, err)
	}
	if got, err := c.Token(ctx, next.ID); err != nil || got.State != api.TokenRevoked {
		t.Errorf("Token after a rotation without an overlap = %+v, %v; want it revoked", got, err)
	}
}

func TestOnlyOwnerOrAdminSignsOutAToken(t *testing.T) {
	synctest.Test(t, testOnlyOwnerOrAdminSignsOutAToken)
}

func testOnlyOwnerOrAdminSignsOutAToken(t *testing.T) {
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
			t.Errorf("SignOutToken by %s = %+v, %v; want success: %t", name, got, err, c.good)
		}
	}
}

func TestStatusWarnsThatTheTokenExpiresSoon(t *testing.T) {
	synctest.Test(t, testStatusWarnsThatTheTokenExpiresSoon)
}

func testStatusWarnsThatTheTokenExpiresSoon(t *testing.T) {
	r := newTestCluster(t)
	ctx := context.Background()
	for ttl, want := range map[time.Duration]bool{api.ExpirySoon - time.Hour: true, api.ExpirySoon + time.Hour: false} {
		made, err := r.client(n1, r.tok.Admin).CreateToken(ctx, api.TokenSpec{Name: "bot", Role: "viewer", TTL: api.Duration(ttl)})
		testkit.OK(t, err)
		s, err := r.client(n1, made.Secret).Status(ctx)
		got := strings.Contains(strings.Join(s.Warnings, "\n"), "token bot")
		if err != nil || got != want || made.EndsSoon(r.tr.Now()) != want {
			t.Errorf("Status %s before the token expires warns %q, %v; want a warning: %t", ttl, s.Warnings, err, want)
		}
	}
}

func TestDurationsOfTwentyYearsAreRejected(t *testing.T) {
	synctest.Test(t, testDurationsOfTwentyYearsAreRejected)
}

func testDurationsOfTwentyYearsAreRejected(t *testing.T) {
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
			t.Errorf("%s for twenty years = %v, want the problem invalid with a next step", name, err)
		}
		if err := call(api.Duration(time.Hour)); err != nil {
			t.Errorf("%s for an hour = %v, want success", name, err)
		}
	}
	tok, err := c.CreateJoinToken(ctx, api.JoinTokenSpec{})
	if err != nil || tok.Uses != 10 || tok.Expires.Sub(r.tr.Now()) != 24*time.Hour {
		t.Errorf("CreateJoinToken with defaults = %+v, %v; want 10 uses for 24 hours", tok.JoinToken, err)
	}
	if tok, err = c.CreateJoinToken(ctx, api.JoinTokenSpec{Replace: "beta"}); err != nil || tok.Uses != 1 {
		t.Errorf("CreateJoinToken(Replace) = %+v, %v; want one use", tok.JoinToken, err)
	}
}

// Changing the groups keeps the password, and a new password signs the user out.
func TestUserPasswordIsHashedAndNeverReturned(t *testing.T) {
	synctest.Test(t, testUserPasswordIsHashedAndNeverReturned)
}

func testUserPasswordIsHashedAndNeverReturned(t *testing.T) {
	r := newTestCluster(t)
	c, ctx := r.client(n2, r.tok.Admin), t.Context()
	if _, err := c.PutUser(ctx, "night", api.UserChange{Groups: []string{"b"}}); err == nil {
		t.Error("PutUser without a password succeeded, want an error")
	}
	if _, err := c.PutUser(ctx, "night", api.UserChange{Password: strings.Repeat("a", access.MaxPassword+1)}); err == nil {
		t.Error("PutUser with a password longer than MaxPassword succeeded, want an error")
	}
	u, err := c.PutUser(ctx, " night ", api.UserChange{Groups: []string{"b", "a"}, Password: "canary"}, api.IfAbsent())
	if err != nil || u.Name != "night" || strings.Join(u.Groups, ",") != "a,b" {
		t.Fatalf("PutUser = %+v, %v; want night with the groups a,b", u, err)
	}
	hash := r.tr.FSM.View().User("night").Hash
	if !strings.HasPrefix(hash, "$argon2id$") || strings.Contains(hash, "canary") {
		t.Errorf("the stored hash is %q, want an Argon2id hash", hash)
	}
	if u, err = c.PutUser(ctx, "night", api.UserChange{}, api.IfMatch(u.Etag)); err != nil ||
		len(u.Groups) != 0 || r.tr.FSM.View().User("night").Hash != hash {
		t.Errorf("PutUser without groups or password = %+v, %v; want no groups and the same hash", u, err)
	}
	if outs := r.tr.FSM.View().SignOuts(); len(outs) != 0 {
		t.Errorf("sign-outs after a change of groups = %+v, want none", outs)
	}
	if _, err := c.PutUser(ctx, "night", api.UserChange{Password: "canary2"}); err != nil || len(r.tr.FSM.View().SignOuts()) != 1 {
		t.Errorf("PutUser with a new password = %v with the sign-outs %+v, want one sign-out", err, r.tr.FSM.View().SignOuts())
	}
	all, err := c.Users(ctx)
	if err != nil || len(all.Items) != 1 {
		t.Errorf("Users = %+v, %v; want one user", all, err)
	}
	audit, err := c.Audit(ctx, api.AuditFilter{})
	if err != nil || len(audit.Items) == 0 {
		t.Fatalf("Audit = %+v, %v; want some rows", audit, err)
	}
	shown := fmt.Sprintf("%+v %+v", all, audit)
	if strings.Contains(shown, "canary") || strings.Contains(shown, "argon2") || !strings.Contains(shown, "night") {
		t.Errorf("Users and Audit return %s, want the name without password or hash", shown)
	}
	if err := c.RemoveUser(ctx, "night"); err != nil || r.tr.FSM.View().User("night") != (*fsm.User)(nil) {
		t.Errorf("RemoveUser = %v, want success and the user gone", err)
	}
	if _, err := c.User(ctx, "night"); err == nil {
		t.Error("User succeeded after RemoveUser, want an error")
	}
}

func TestProviderKeepsItsSecretWhenOtherFieldsChange(t *testing.T) {
	synctest.Test(t, testProviderKeepsItsSecretWhenOtherFieldsChange)
}

func testProviderKeepsItsSecretWhenOtherFieldsChange(t *testing.T) {
	r := newTestCluster(t)
	c, ctx := r.client(n1, r.tok.Admin), t.Context()
	spec := api.ProviderChange{
		ProviderSpec: api.ProviderSpec{Issuer: "https://corp.example", ClientID: "usher", Allow: []string{"everybody"}},
		Secret:       "canary",
	}
	p, err := c.PutProvider(ctx, "corp", spec, api.IfAbsent())
	testkit.OK(t, err)
	if p.NameClaim != "preferred_username" || p.GroupsClaim != "groups" || strings.Join(p.Scopes, ",") != "email,profile" ||
		!p.HasSecret || p.InUse || p.Callback != "" {
		t.Errorf("PutProvider = %+v, want the default claims and scopes, a secret, and not in use", p)
	}
	spec.Secret, spec.Scopes = "", []string{"groups"}
	if p, err = c.PutProvider(ctx, "corp", spec, api.IfMatch(p.Etag)); err != nil || !p.HasSecret || len(p.Scopes) != 1 {
		t.Errorf("PutProvider without a secret = %+v, %v; want the secret kept and one scope", p, err)
	}
	spec.Secret = "two\nlines"
	if _, err := c.PutProvider(ctx, "corp", spec); err == nil {
		t.Error("PutProvider with a secret of two lines succeeded, want an error")
	}
	r.tr.Must(t, &fsm.SetSetting{Key: "sign_in.provider", Value: "corp"})
	r.tr.Must(t, &fsm.SetSetting{Key: "sign_in.url", Value: "https://bi.example/"})
	if p, err = c.Provider(ctx, "corp"); err != nil || !p.InUse || p.Callback != "https://bi.example/usher/sign-in/callback" {
		t.Errorf("Provider = %+v, %v; want it in use, with a callback under sign_in.url", p, err)
	}
	var refused *api.Problem
	if err := c.RemoveProvider(ctx, "corp"); !errors.As(err, &refused) || !strings.Contains(refused.Detail, "sign_in.provider") {
		t.Errorf("RemoveProvider while it is in use = %v, want an error that names sign_in.provider", err)
	}
	testkit.OK(t, c.SignOutUser(ctx, " ada@corp.example/x "))
	if got := r.tr.FSM.View().SignOuts(); len(got) != 1 || got[0].User != "ada@corp.example/x" {
		t.Errorf("sign-outs after SignOutUser = %+v, want one for the trimmed name", got)
	}
}

func TestProviderWarnsOfMissingScopesAndGroupsClaim(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		c, ctx := r.client(n1, r.tok.Admin), t.Context()
		put := func(spec api.ProviderSpec) api.Provider {
			t.Helper()
			p, err := c.PutProvider(ctx, "corp", api.ProviderChange{ProviderSpec: spec})
			testkit.OK(t, err)
			return p
		}
		p := put(api.ProviderSpec{Issuer: "https://corp.example", ClientID: "usher", Allow: []string{"domain:corp.example"},
			Scopes: []string{"groups"}, NoGroupsClaim: true})
		if len(p.Warnings) != 2 || !strings.HasSuffix(p.Warnings[1], "use --scope groups --scope profile --scope email") {
			t.Errorf("warnings with only the scope groups = %q, want two, the second suggesting profile and email", p.Warnings)
		}
		if got, err := c.TestProvider(ctx, "corp"); err != nil ||
			!strings.Contains(strings.Join(got.HostProblems, "\n"), "the scope profile is not requested") {
			t.Errorf("TestProvider = %+v, %v; want a problem about the scope profile", got, err)
		}
		p.Scopes = []string{"email", "groups", "profile"}
		if p = put(p.ProviderSpec); p.GroupsClaim != "" || len(p.Warnings) != 0 {
			t.Errorf("PutProvider with only new scopes = %+v, want no groups claim and no warnings", p)
		}
		p.Allow = []string{"group:finance"}
		if _, err := c.PutProvider(ctx, "corp", api.ProviderChange{ProviderSpec: p.ProviderSpec}); err == nil {
			t.Error("PutProvider that allows a group without a groups claim succeeded, want an error")
		}
		p.GroupsClaim = "roles"
		if p = put(p.ProviderSpec); p.GroupsClaim != "roles" || p.NoGroupsClaim {
			t.Errorf("PutProvider with a groups claim = %+v, want the claim roles", p)
		}
	})
}

func TestGrantsAreFoundByGranteeOrMatchingDocument(t *testing.T) {
	synctest.Test(t, testGrantsAreFoundByGranteeOrMatchingDocument)
}

func testGrantsAreFoundByGranteeOrMatchingDocument(t *testing.T) {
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
		"": {"all", "hook", "money", "q1"}, "Finance2026": {"all", "money"}, "group:finance": {"money"},
		"user:ada": {"q1"}, "q1 SALES": {"all", "q1"}, "/hook": {"all", "hook"},
	} {
		l, err := c.Grants(t.Context(), api.Search(search), api.Sort("name"))
		testkit.OK(t, err)
		var got []string
		for _, g := range l.Items {
			got = append(got, g.Name)
		}
		if !slices.Equal(got, want) || l.Totals == nil || l.Totals.States[fsm.DefaultApplication] != len(want) {
			t.Errorf("Grants(search %q) = %v with the totals %+v, want %v", search, got, l.Totals, want)
		}
	}
}

// An application requires grants but has none. The response to saving it contains a warning, which also stays in the cluster's list
// of warnings until the application has a grant.
func TestRestrictedApplicationWithoutGrantsCausesAWarning(t *testing.T) {
	synctest.Test(t, testRestrictedApplicationWithoutGrantsCausesAWarning)
}

func testRestrictedApplicationWithoutGrantsCausesAWarning(t *testing.T) {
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
				t.Errorf("the warning is %+v, want a critical one that suggests usher grant add", w)
			}
		}
		return names
	}
	grant := func(application string) {
		t.Helper()
		spec := api.GrantSpec{Application: application, Document: "*", To: []string{"signed-in"}}
		_, err := c.PutGrant(ctx, "all-"+application, spec)
		testkit.OK(t, err)
	}
	r.tr.Must(t, &fsm.SetSetting{Key: "user.source", Value: "header"})
	s, err := c.SetSetting(ctx, "sign_in.access", "granted")
	if err != nil || len(s.Warnings) != 1 || !strings.Contains(s.Warnings[0], "no user can access application default") ||
		!slices.Equal(warned(), []string{"default"}) {
		t.Errorf("SetSetting(sign_in.access) warns %v, and Warnings names %v, %v; want both to name default", s.Warnings, warned(), err)
	}
	if s, err := c.SetSetting(ctx, "site.title", "Example"); err != nil || len(s.Warnings) != 0 {
		t.Errorf("SetSetting(site.title) warns %v, %v; want no warning", s.Warnings, err)
	}
	// The cluster's sign_in.access applies only to the default application. The new application takes over its engines, so the
	// warning about the default application ends.
	spec := api.ApplicationSpec{Hosts: []string{"bi.example"}, Engines: []string{"built*"}}
	a, err := c.PutApplication(ctx, "bi", spec)
	if err != nil || len(a.HostProblems) != 0 || len(warned()) != 0 {
		t.Errorf("PutApplication has the problems %v, and Warnings names %v, %v; want none", a.HostProblems, warned(), err)
	}
	spec.Settings = map[string]string{"sign_in.access": "granted"}
	a, err = c.PutApplication(ctx, "bi", spec)
	if err != nil || len(a.HostProblems) != 1 || !strings.Contains(a.HostProblems[0], "usher grant add --application bi") ||
		!slices.Equal(warned(), []string{"bi"}) {
		t.Errorf("restricting bi gives the problems %v, and Warnings names %v, %v; want both to name bi", a.HostProblems, warned(), err)
	}
	if want := (api.Action{Command: "grant add", Name: "bi"}); len(a.Advice) != 1 || !slices.Contains(a.Advice[0].Actions, want) {
		t.Errorf("the advice is %#v, want one with the action %v", a.Advice, want)
	}
	grant("bi")
	if a, err := c.Application(ctx, "bi"); err != nil || len(a.HostProblems) != 0 || len(warned()) != 0 {
		t.Errorf("with a grant, bi has the problems %v, and Warnings names %v, %v; want none", a.HostProblems, warned(), err)
	}
	r.tr.Must(t, &fsm.PutGrant{Grant: fsm.Grant{Name: "default", Document: "*", To: []string{"user:ada"}}}) // The API would refuse it.
	if s, err := c.SetSetting(ctx, "sign_in.access", "granted"); err != nil || len(s.Warnings) != 0 {
		t.Errorf("with a grant, SetSetting(sign_in.access) warns %v, %v; want no warning", s.Warnings, err)
	}
}

// The error must not be a failed precondition, because IfAbsent only requires the grant's name to be free.
func TestGrantForUnknownApplicationIsNotFound(t *testing.T) {
	synctest.Test(t, testGrantForUnknownApplicationIsNotFound)
}

func testGrantForUnknownApplicationIsNotFound(t *testing.T) {
	r := newTestCluster(t)
	spec := api.GrantSpec{Application: "nosuch", Document: "*", To: []string{"anyone"}}
	_, err := r.client(n1, r.tok.Admin).PutGrant(t.Context(), "all", spec, api.IfAbsent())
	if p, ok := errors.AsType[*api.Problem](err); !ok || p.Code != api.CodeNotFound {
		t.Errorf("PutGrant = %v, want the problem not found", err)
	}
}
