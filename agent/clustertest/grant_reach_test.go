package clustertest

import (
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
)

// newWikiWithPartners returns a team in which ada is on the staff, ben is a partner, and cy has no group.
func newWikiWithPartners(t *testing.T) *teamCluster {
	c := newTeamCluster(t, "ada", "ben", "cy")
	c.setGroups("ada", "staff")
	c.setGroups("ben", "partners")
	return c
}

func (c *teamCluster) grantWiki(name string, spec api.GrantSpec, opts ...api.Option) api.Grant {
	c.T.Helper()
	spec.Application = "wiki"
	g, err := c.Node(1).API().PutGrant(c.T.Context(), name, spec, opts...)
	testkit.OK(c.T, err)
	c.Settle()
	return g
}

func TestPathGrantOpensOnlyItsPathsUnlessItAsksForMore(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newWikiWithPartners(t)
		n, ben := c.Node(1), c.users["ben"]
		c.grantWiki("staff", api.GrantSpec{Document: "*", To: []string{"group:staff"}})
		partners := api.GrantSpec{Path: "/partners/*", To: []string{"group:partners"}}
		g := c.grantWiki("partners", partners)
		if got, want := fmt.Sprint(g.Changes), "[{ /partners/* [group:partners] [group:staff]  }]"; got != want {
			t.Errorf("the summary is %s, want %s", got, want)
		}
		ben.expect("with a new grant", "https://wiki.example/partners/a", "200", "https://wiki.example/salaries", "403")

		c.grantWiki("partners", api.GrantSpec{Path: partners.Path, To: partners.To, Reach: fsm.ReachApplication})
		c.grantWiki("partners", partners) // An older program omits the field.
		ben.expect("with the reach application", "https://wiki.example/salaries", "200")
		n.expectWarning("with a confirmed reach", "grant_reach/partners", "")
	})
}

func TestGrantWithoutAReachKeepsTheOldOneOnlyIfItIsRestored(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newWikiWithPartners(t)
		n, ben := c.Node(1), c.users["ben"]
		c.grantWiki("staff", api.GrantSpec{Document: "*", To: []string{"group:staff"}})
		file := api.ClusterApply{File: []byte("grants:\n  partners: {application: wiki, path: /partners/*, to: [group:partners]}\n" +
			"  inner: {application: wiki, path: /inner/*, to: [group:staff]}\n")}
		_, err := n.API().ApplyCluster(t.Context(), file)
		testkit.OK(t, err)
		c.Settle()
		ben.expect("after applying a file", "https://wiki.example/salaries", "403")
		for _, name := range []string{"partners", "inner"} {
			testkit.OK(t, n.API().RemoveGrant(t.Context(), name, api.Widen(api.WidenAllow)))
		}

		restore := api.ClusterApply{File: file.File, KeepSecrets: true}
		plan, err := n.API().ApplyCluster(t.Context(), restore)
		if err != nil || !strings.Contains(fmt.Sprint(plan.Warnings), "also admits group:partners") ||
			!strings.Contains(fmt.Sprint(plan.Warnings), "at /partners/*, unless a grant admits them: group:staff") {
			t.Fatalf("applying the file gives the warnings %q and the error %v, want what the partners gain and the staff loses", plan.Warnings, err)
		}
		c.Settle()
		ben.expect("without a reach", "https://wiki.example/salaries", "200")
		n.expectWarning("without a reach", "grant_reach/partners", api.SeverityWarning)
		n.expectWarning("for those who have the whole application", "grant_reach/inner", "")
		if plan, err := n.API().ApplyCluster(t.Context(), file); err != nil || len(plan.Changes) > 0 {
			t.Errorf("applying the file to the stored grants gives %v, %v; want no change", plan.Changes, err)
		}

		c.grantWiki("partners", api.GrantSpec{Path: "/partners/*", To: []string{"group:partners"}, Reach: fsm.ReachPath})
		ben.expect("after narrowing", "https://wiki.example/salaries", "403")
		n.expectWarning("after narrowing", "grant_reach/partners", "")
		if _, err := n.API().ApplyCluster(t.Context(), restore); !strings.Contains(fmt.Sprint(err), "widens access") {
			t.Errorf("restoring again gives %v, want a refusal because it widens access", err)
		}
	})
}

func TestDocumentGrantNeedsConsentIfItOpensAReservedApplication(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newWikiWithPartners(t)
		expectRefusal := func(when string) {
			holidays := api.GrantSpec{Application: "wiki", Document: "holidays", To: []string{"anyone"}}
			if _, err := c.Node(1).API().PutGrant(t.Context(), "holidays", holidays); !strings.Contains(fmt.Sprint(err), "widens access") {
				t.Fatalf("%s, a public document gives %v, want a refusal because it widens access", when, err)
			}
		}
		expectRefusal("with sign-in alone")
		c.grantWiki("pages", api.GrantSpec{Path: "/pages/*", To: []string{"group:staff"}})
		expectRefusal("with a reserved path")
		c.grantWiki("staff", api.GrantSpec{Document: "*", To: []string{"group:staff"}})
		c.grantWiki("plan", api.GrantSpec{Document: "plan", To: []string{"group:staff"}})
		expectRefusal("with a grant for the whole application")
		c.putSite("wiki", "wiki.example", "door.https", "true", "door.document_patterns", "", "sign_in.access", "granted")
		expectRefusal("with empty patterns")
		c.putSite("wiki", "wiki.example", "door.https", "true", "door.document_patterns", "/doc/{document}", "sign_in.access", "granted")
		page := c.consolePage("new-grant", url.Values{"application": {"wiki"}, "document": {"holidays"}, "to": {"anyone"}})
		const want = "This opens every address that names no document and no granted path to: anyone, signed-in."
		if !strings.Contains(page, want) {
			t.Errorf("with patterns of its own, want the console to say %q, but it says: %s", want, page)
		}
	})
}

func TestFirstPublicPathWarnsThatItLocksOutTheUsers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newTeamCluster(t, "ada")
		g := c.grantWiki("hook", api.GrantSpec{Path: "/hook", To: []string{"anyone"}})
		got := fmt.Sprint(g.Changes, g.Warnings)
		if !strings.Contains(got, "{*  [] [signed-in]  }") || !strings.Contains(got, "--to signed-in") {
			t.Errorf("the summary and the warnings are %s, want the loss of every account, and the remedy", got)
		}
		c.Node(1).expectWarning("with only a public path", "public_only/wiki", api.SeverityWarning)
		c.grantWiki("users", api.GrantSpec{Document: "*", To: []string{"signed-in"}})
		c.Node(1).expectWarning("after the remedy", "public_only/wiki", "")
		c.users["ada"].expect("after the remedy", "https://wiki.example/", "200")
	})
}

func TestGrantPointsOutNamesThatMatchNothing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newWikiWithPartners(t)
		c.putSite("wiki", "wiki.example", "door.https", "true", "engine.health_probe", fsm.AppsProbe)
		for _, test := range []struct{ document, path, to, want string }{
			{"*", "", "user:ada", "[]"},
			{"*", "", "group:Staff", "[]"},
			{"*", "", "group:finanse", "group:finanse matches no local user"},
			{"*", "", "user:Ada", "user:Ada matches no local user; did you mean ada?"},
			{"Sales", "", "user:ada", "[Sales matches no deployed app]"},
			{"", "/reports", "user:ada", "use the path /reports/*"},
			{"", "/reports/a.html", "user:ada", "[]"},
			{"", "/hr.*", "user:ada", "use the path /hr/*"},
			{"", "/.well-known/*", "user:ada", "[]"},
		} {
			g := c.grantWiki("g", api.GrantSpec{Document: test.document, Path: test.path, To: []string{test.to}}, api.Widen(api.WidenAllow))
			if got := fmt.Sprint(g.Warnings); !strings.Contains(got, test.want) {
				t.Errorf("a grant of %s%s to %s has the warnings %s, want %s", test.document, test.path, test.to, got, test.want)
			}
		}
	})
}

func TestConsoleRefusesANewListInOneNameButKeepsAStoredOne(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newTeamCluster(t, "ada")
		c.setGroups("ada", "a, b")
		for _, test := range []struct {
			path, field, value string
			refused            bool
		}{
			{"users/ada/edit", "groups", "staff, finance", true},
			{"users/ada/edit", "groups", "a, b\nstaff", false},
			{"new-grant", "to", "group:staff, finance", true},
		} {
			ada, err := c.Node(1).API().User(t.Context(), "ada")
			testkit.OK(t, err)
			page := c.consolePage(test.path, url.Values{test.field: {test.value}, "etag": {ada.Etag}, "document": {"wiki:*"}})
			if got := strings.Contains(page, "is one name, not a list"); got != test.refused {
				t.Errorf("%s with %q: refused is %v, want %v", test.path, test.value, got, test.refused)
			}
		}
	})
}

func TestLocalUsersAreNamedAndKeepTheirProviderBesideADirectory(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newTeamCluster(t, "ada")
		client, ctx := c.Node(1).API(), t.Context()
		directory := api.ProviderSpec{Kind: "ldap", URLs: []string{"ldap://127.0.0.1"}, Allow: []string{"group:staff"}}
		c.succeeds(client.PutProvider(ctx, "corp", api.ProviderChange{ProviderSpec: directory}))
		set, err := client.SetSetting(ctx, "sign_in.provider", "corp")
		if err != nil || !strings.Contains(fmt.Sprint(set.Warnings), ": ada;") {
			t.Errorf("choosing the directory warns %q (%v), want ada named", set.Warnings, err)
		}
		c.Settle()
		if p, err := client.Provider(ctx, "corp"); err != nil || !slices.Equal(p.LocalUsers, []string{"ada"}) {
			t.Errorf("the directory has the local users %q (%v), want ada", p.LocalUsers, err)
		}
		if page := c.consolePage("people", nil); strings.Contains(page, "cannot sign in") || !strings.Contains(page, "can sign in too: ada") {
			t.Errorf("want the console to say that ada can sign in, but it says: %s", page)
		}
		_, pruned := client.ApplyCluster(ctx, api.ClusterApply{Prune: true,
			File: []byte("providers:\n  corp: {kind: ldap, urls: ['ldap://127.0.0.1'], allow: ['group:staff']}\n")})
		_, changed := client.PutProvider(ctx, "own", api.ProviderChange{ProviderSpec: directory})
		for what, err := range map[string]error{"removing": client.RemoveProvider(ctx, "own"), "pruning": pruned, "changing": changed} {
			if !strings.Contains(fmt.Sprint(err), "could still sign in") {
				t.Errorf("%s the local provider gives %v, want a refusal because ada could still sign in", what, err)
			}
		}
		testkit.OK(t, client.RemoveUser(ctx, "ada"))
		testkit.OK(t, client.RemoveProvider(ctx, "own"))
	})
}

func TestListOfProvidersNamesTheIssuersOfAcceptedTokens(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newTeamCluster(t, "ada")
		for _, s := range [][2]string{{"user.jwt_issuer", "robots"}, {"user.jwt_audience", "usher"}, {"sign_in.jwt", "true"}} {
			c.succeeds(c.Node(1).API().SetSetting(t.Context(), s[0], s[1], api.Widen(api.WidenAllow)))
			c.Settle()
			if named := strings.Contains(c.consolePage("people", nil), "admits tokens from robots"); named != (s[0] == "sign_in.jwt") {
				t.Errorf("after %s, the issuer is named: %t; want that only with sign_in.jwt", s[0], named)
			}
		}
	})
}

func TestEngineForAppsServesNoOneUntilAnApplicationClaimsIt(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1, func(n *Node) {
			twoEngines(t)(n)
			listen(t, n, "127.0.0.1:3838", http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
			n.Config.Engines = []string{"apps=http://127.0.0.1:3838", n.Config.Engines[0]}
		})
		n, v := c.Node(1), c.newVisitor(c.Node(1))
		c.putSite("wiki", "wiki.example")
		v.expect("before the claim", "http://node.example:8080/sales/", "404")
		n.expectWarning("before the claim", "engines_closed", "")
		_, err := n.API().PutGrant(t.Context(), "reports", api.GrantSpec{Path: "/reports/*", To: []string{"group:finance"}})
		expectText(t, "a grant for default", err, "would protect nothing")
		c.succeeds(n.API().PutApplication(t.Context(), "apps", siteSpec("apps", "apps.example"), api.Widen(api.WidenNever)))
		c.Settle()
		v.expect("after the claim", "http://apps.example:8080/sales/", "200")
	})
}

func TestEnginesGetFurtherGroupsOnlyIfTheirApplicationAsks(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newClusterWithEngines(t, 1)
		n, ctx := c.Node(1), t.Context()
		c.succeeds(n.API().PutProvider(ctx, "corp", api.ProviderChange{ProviderSpec: api.ProviderSpec{Kind: "local"}}))
		c.succeeds(n.API().PutUser(ctx, "ada", api.UserChange{Password: "old", Groups: []string{"staff", "Managers", "admin"}}))
		c.succeeds(n.API().PutGrant(ctx, "all", api.GrantSpec{Document: "*", To: []string{"group:staff"}}))
		set(t, n, "engine.identity", "shiny")
		c.requireSignIn()
		ada := c.NewBrowser(n)
		ada.submitPassword(ada.passwordForm(), "ada", "old")
		for _, step := range [][2]string{{"board", `["staff"]`}, {"board,Managers", `["managers","staff"]`}} {
			set(t, n, "engine.identity_groups", step[0])
			c.Settle()
			if got := ada.Get("/").Header.Get("Shiny-Server-Credentials"); !strings.Contains(got, step[1]) {
				t.Errorf("with the further groups %s, the engine gets %s, want the groups %s", step[0], got, step[1])
			}
		}
	})
}
