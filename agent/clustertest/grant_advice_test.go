package clustertest

import (
	"fmt"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/base/testkit"
)

// expectText checks that a report has a text. A text that begins with "!" must be absent.
func expectText(t *testing.T, what string, report any, texts ...string) {
	t.Helper()
	got := fmt.Sprint(report)
	got = got[max(0, strings.Index(got, "<h1")):]
	for _, text := range texts {
		text, absent := strings.CutPrefix(text, "!")
		if strings.Contains(got, text) == absent {
			t.Errorf("%s: want %q to be present: %t, in: %s", what, text, !absent, got)
		}
	}
}

func TestGrantThatMissesItsRequestsWarnsWithThePatternThatWorks(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newWikiWithPartners(t)
		n, widen := c.Node(1), api.Widen(api.WidenAllow)
		c.deployApps("sales", "sub")
		c.grantWiki("staff", api.GrantSpec{Document: "*", To: []string{"group:staff"}})

		apps := layout{documents: "/{document}", apps: true, ownHost: true}
		for _, test := range []struct {
			layout
			path, want string // want is "" if the grant works
		}{
			{layout{}, "/index.php?title=Salaries", "add ?title={document} to door.document_patterns and grant the document Salaries"},
			{layout{}, "/index.php?title=Salaries", "one page cannot be reserved under a grant for the whole application"},
			{layout{}, "/#/payroll/*", "browsers do not send the fragment #/payroll/*; grant the paths from which"},
			{layout{}, "/index.php?*", "not matched against the query ?*"},
			{layout{}, "/index.php?*Payroll*", "use the path /index.php"},
			{layout{}, "/index.php?Salaries", "use the path /index.php"},
			{layout{}, "/wiki/?Salaries", "use the path /wiki/"},
			{layout{}, "/report-202?/*", ""},
			{layout{}, "/??/admin/*", ""},
			{layout{}, "/*.xls?", ""},
			{layout{}, "/usher/status", "the door passes no request"},
			{layout{prefix: "/sub"}, "/vault/*", "use the path /sub/vault/*"},
			{layout{prefix: "/sub", strip: true}, "/sub/vault/*", "use the path /vault/*"},
			{layout{prefix: "/sub", strip: true}, "/Sub/vault/*", "use the path /vault/*"},
			{layout{prefix: "/sub", strip: true}, "/sub*", "use the path /*"},
			{layout{prefix: "/sub", strip: true}, "/subjects/*", ""},
			{apps, "/admin/*", "for sales.example/admin/*, use the path /sales/admin/*"},
			{apps, "/sales/admin/*", ""},
			{layout{prefix: "/sub", strip: true, documents: "/{document}", apps: true}, "/sub/admin/*", ""},
		} {
			c.setLayout(test.layout, "granted")
			g := c.grantWiki("hr", api.GrantSpec{Path: test.path, To: []string{"user:cy"}}, widen)

			works, severity := test.want == "", api.SeverityWarning
			if works {
				severity = ""
			}
			if g.NoMatch == works || strings.Contains(fmt.Sprint(g.Changes), test.path) != works {
				t.Errorf("%s: no_match is %t, and the summary %+v; want it to be reported as working: %t",
					test.path, g.NoMatch, g.Changes, works)
			}
			expectText(t, test.path, g.Warnings, test.want)
			n.expectWarning("with "+test.path, "grants_no_effect/wiki", severity)
			testkit.OK(t, n.API().RemoveGrant(t.Context(), "hr", widen))
		}

		c.setLayout(layout{prefix: "/sub"}, "granted")
		c.grantWiki("hr", api.GrantSpec{Path: "/sub/vault/*", To: []string{"user:cy"}})
		changed := c.putSite("wiki", "wiki.example/sub/", "door.https", "true", "door.strip_prefix", "true", "sign_in.access", "granted")
		expectText(t, "stripping the prefix later", changed.HostProblems, "use the path /vault/*")
		n.expectWarning("after stripping the prefix", "grants_no_effect/wiki", api.SeverityWarning)

		plan, err := n.API().ApplyCluster(t.Context(), api.ClusterApply{
			File: []byte("grants:\n  q: {application: wiki, path: '/a?b=c', reach: path, to: [user:cy]}\n"),
		})
		testkit.OK(t, err)
		expectText(t, "a cluster file", plan.Warnings, "grant q can never match", "!which was open to")

		form := url.Values{"application": {"wiki"}, "path": {"/b?c=d"}, "to": {"user:cy"}}
		expectText(t, "the console", c.consolePage("new-grant", form), "not matched against the query ?c=d", "cannot be reserved", "!is saved")
		expectText(t, "the page of the grant", c.consolePage("people/grants/q", nil), "can never match", "!Who can open it")
	})
}

func TestWiderGrantNamesWhatItOpensAndSucceedsForScripts(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newWikiWithPartners(t)
		client, ctx := c.Node(1).API(), t.Context()
		c.deployApps("sales", "hr")
		c.setLayout(layout{documents: "/{document}", apps: true}, "signed-in")

		file := api.ClusterApply{File: []byte("grants:\n  hr: {application: wiki, document: hr, to: [group:staff]}\n")}
		plan, err := client.ApplyCluster(ctx, file)
		testkit.OK(t, err)
		expectText(t, "a first grant in a file", plan.Warnings,
			"only users with a grant can now open the application, which was open to: signed-in")

		all := api.GrantSpec{Application: "wiki", Document: "*", To: []string{"signed-in"}}
		_, err = client.PutGrant(ctx, "all", all, api.Widen(api.WidenNever))
		expectText(t, "a caller who wants to be asked", err, "this opens hr, which grant hr reserves, to signed-in")
		form := url.Values{"application": {"wiki"}, "document": {"*"}, "to": {"signed-in"}, "name": {"all"}}
		expectText(t, "the console", c.consolePage("new-grant", form), "opens hr", "although it widens access")

		file = api.ClusterApply{DryRun: true, File: []byte("grants:\n  all: {application: wiki, document: '*', to: [signed-in]}\n")}
		plan, err = client.ApplyCluster(ctx, file)
		if err != nil || len(plan.Widens) > 0 {
			t.Errorf("a cluster file widens %v (%v), want it to need no --widen", plan.Widens, err)
		}
		expectText(t, "a cluster file", plan.Warnings, "newly admitted to hr, which grant hr had reserved: signed-in")

		form.Set("widen", "on")
		expectText(t, "the console with consent", c.consolePage("new-grant", form),
			"This opens hr, which the grant hr had reserved, to: signed-in.", "This opens the whole application to: signed-in.")
		if a, err := client.Audience(ctx, "wiki", "", ""); err != nil || a.Varies {
			t.Errorf("the audience is %+v (%v), want one that does not vary", a, err)
		}

		hr, err := client.Grant(ctx, "hr")
		testkit.OK(t, err)
		expectText(t, "the narrow grant", hr.Warnings, "does not reserve hr, because grant all admits signed-in", "grant the path /hr/*")
		c.grantWiki("hr-pages", api.GrantSpec{Path: "/hr/*", To: []string{"group:staff"}})
		c.users["cy"].expect("after following the advice", "https://wiki.example/hr/", "403", "https://wiki.example/sales/", "200")
		hr, err = client.Grant(ctx, "hr")
		expectText(t, "after following the advice", fmt.Sprint(hr.Warnings, err), "!does not reserve")

		g := c.grantWiki("public", api.GrantSpec{Path: "/h*", To: []string{"signed-in"}}) // It sends no consent.
		expectText(t, "a script", g.Changes, "/hr/* [signed-in] []  hr-pages")
		g = c.grantWiki("narrow", api.GrantSpec{Path: "/hr/pay/*", To: []string{"user:ada"}})
		expectText(t, "a narrow path", g.Warnings, "does not reserve /hr/pay/*")
	})
}

func TestPathOfAnAppIsReservedBeforeItIsDeployed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newWikiWithPartners(t)
		c.deployApps("sales")
		c.setLayout(layout{documents: "/{document}", apps: true}, "signed-in")
		c.grantWiki("all", api.GrantSpec{Document: "*", To: []string{"signed-in"}})
		c.grantWiki("payroll", api.GrantSpec{Path: "/payroll/*", To: []string{"group:staff"}})

		wide := api.GrantSpec{Application: "wiki", Path: "/*", To: []string{"signed-in"}}
		_, err := c.Node(1).API().PutGrant(t.Context(), "wide", wide, api.Widen(api.WidenNever))
		expectText(t, "a wider grant", err, "this opens /payroll/*, which grant payroll reserves, to signed-in")

		c.grantWiki("wide", wide)
		g := c.grantWiki("bonus", api.GrantSpec{Path: "/bonus/*", To: []string{"group:staff"}})
		expectText(t, "a narrower grant", g.Warnings, "until an app bonus is deployed", "does not reserve /bonus/*")
	})
}

func TestPathGrantInsideAClosedAppSaysWhatElseItNeeds(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newWikiWithPartners(t)
		c.deployApps("report")
		c.setLayout(layout{documents: "/{document}", apps: true}, "signed-in")
		c.grantWiki("report", api.GrantSpec{Document: "report", To: []string{"group:staff"}})

		g := c.grantWiki("api", api.GrantSpec{Path: "/report/api/*", To: []string{"user:ada"}})
		expectText(t, "for a member of the staff", g.Warnings, "!does not open")
		g = c.grantWiki("api", api.GrantSpec{Path: "/report/api/*", To: []string{"group:partners"}})
		expectText(t, "for another group", grant.Summary(g.Changes), "newly admitted to /report/api/*: group:staff, if also group:partners")
		g = c.grantWiki("api", api.GrantSpec{Path: "/report/api/*", To: []string{"anyone"}})
		expectText(t, "for anyone", g.Warnings, "does not open /report/api/* to anyone", "first grant the path /report/*")
		expectText(t, "for anyone", g.Changes, "!anyone")

		c.grantWiki("pages", api.GrantSpec{Path: "/report/*", To: []string{"group:staff"}})
		g = c.grantWiki("public", api.GrantSpec{Document: "report", To: []string{"anyone"}})
		expectText(t, "opening the document", grant.Summary(g.Changes), "admitted to /report/api/* in report: anyone", "!to report:")
		c.users[""].expect("after following the advice", "https://wiki.example/report/api/a", "200")
		c.users["cy"].expect("after following the advice", "https://wiki.example/report/", "403")

		for app, want := range map[string]bool{"report": true, "other": false} {
			audience, err := c.Node(1).API().Audience(t.Context(), "wiki", app, "")
			if err != nil || audience.Varies != want {
				t.Errorf("the audience of %s is %+v, %v; want that it varies: %t", app, audience, err, want)
			}
		}
	})
}

func TestAmbiguousAddressPassesOnlyWhereItsSpellingCannotMatter(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newWikiWithPartners(t)
		client, ctx := c.Node(1).API(), t.Context()
		expect := func(when, want string) {
			t.Helper()
			c.Settle()
			c.users["ada"].expect(when, "https://wiki.example/a//b;c", want)

			audience, err := client.Audience(ctx, "wiki", "", "/a//b;c")
			if err != nil || (len(audience.To) > 0) != (want == "200") {
				t.Errorf("%s: the audience is %+v, %v; want it to agree with the door's %s", when, audience, err, want)
			}
		}

		c.setLayout(layout{}, "signed-in")
		c.grantWiki("staff", api.GrantSpec{Document: "*", To: []string{"group:staff"}})
		expect("with a grant for the whole application", "200")
		c.users["ben"].expect("for another group", "https://wiki.example/a//b;c", "403")

		c.succeeds(client.PutRule(ctx, "r", api.RuleSpec{Resource: "*", Condition: "request.path != '/a/b'"}))
		expect("with a rule about requests", "400")
		testkit.OK(t, client.RemoveRule(ctx, "r", api.Widen(api.WidenAllow)))

		for _, test := range [][2]string{{"other.example/hr/", "200"}, {"wiki.example/hr/", "400"}} {
			spec := api.ApplicationSpec{Hosts: []string{test[0]}, Engines: []string{"hr"}}
			c.succeeds(client.PutApplication(ctx, "hr", spec, api.Widen(api.WidenAllow)))
			expect("with an application at "+test[0], test[1])
		}
	})
}
