package main

import (
	"slices"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testtier"
)

type siteCase struct {
	given []siteAction
	safeguardCell
}

// expectCells runs each case in a site of its own.
func expectCells(t *testing.T, cases map[string]siteCase) {
	t.Helper()
	testtier.Cluster(t, "starts a cluster for each case")
	for name, tt := range cases {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			inSite(t, tt.given, func(s *adminSite) { expectShown(s.T, tt.do(s), tt.want) })
		})
	}
}

const (
	locksOut     = "locks out the users of application wiki"
	mistypedHost = "provider use local --url https://lgoin.wiki.internal"
	lastEngine   = "lose their last engine"
	narrowing    = "settings: {door.allow_networks: 192.0.2.0/24}"
)

var (
	withPage     = []siteAction{openPage}
	withNetworks = []siteAction{mustRun("setting set door.allow_networks 192.0.2.0/24")}
)

func TestCommandPassesOnTheAPIsSafeguards(t *testing.T) {
	expectCells(t, map[string]siteCase{
		"a lockout stops a person":       {withSignIn, shows(typed("application set wiki --https=false"), locksOut, asksFirst, "exit 1")},
		"a lockout stops a script":       {withSignIn, shows(script("application set wiki --https=false"), locksOut, "add --yes", "exit 2")},
		"--yes consents":                 {withSignIn, shows(script("application set wiki --https=false --yes"), locksOut, succeeded)},
		"a question stops a person":      {withSignIn, shows(typed(mistypedHost), "if it is mistyped", asksFirst, "exit 1")},
		"a question only warns a script": {withSignIn, shows(script(mistypedHost), "warning: neither the console", succeeded)},
		"a warning follows the change":   {nil, shows(typed("node drain n1 --detach"), lastEngine, "no: "+asksFirst, succeeded)},
		"a preview precedes a removal":   {withGrant, shows(typed("application remove wiki"), "deletes the grants", asksFirst, "exit 1")},
		"a refusal has its advice":       {nil, shows(script("grant add --document pay --to anyone --yes"), "one of: wiki", "exit 1")},
		"wider access asks":              {withNetworks, shows(typed("setting unset door.allow_networks"), "widens access", asksFirst)},
		"pages are announced":            {withPage, shows(script("setting set door.allow_networks 192.0.2.0/24"), pagesEnd, succeeded)},
		"pages precede a question":       {withPage, shows(typed("grant add --application wiki --to group:hr"), "1 open page", asksFirst)},
		"an unreachable engine needs --force": {
			nil, shows(script("application add docs --host docs.internal --engine http://127.0.0.1:3000"), "add --force", "exit 1"),
		},
	})
}

func TestConsolePassesOnTheAPIsSafeguards(t *testing.T) {
	endHTTPS := submitted("applications/wiki/edit", wikiHosts, wikiEngines)
	uselessRule := submitted("new-rule", "name=pay", "resource=pay", "condition=false", "priority=100", "action=open")
	expression := submitted("new-grant", "application=wiki", "path=/(a|b)/*", "to=anyone")
	expectCells(t, map[string]siteCase{
		"a question returns the form":  {withSignIn, shows(endHTTPS, locksOut, consentBox)},
		"it is asked in German":        {append(slices.Clip(withSignIn), speakGerman), shows(endHTTPS, "Benutzer der Anwendung wiki")},
		"consent is passed on":         {withSignIn, shows(confirmed("applications/wiki/edit", wikiHosts, wikiEngines), saysDone)},
		"a warning follows the change": {nil, shows(uselessRule, "with warnings", "Rule pay has no effect")},
		"a dialog shows a preview":     {nil, shows(opened("nodes/n1/drain"), lastEngine, "no: will go to other")},
		"so does that of an engine":    {nil, shows(opened("nodes/n1/engines/builtin/drain"), lastEngine, "no: will go to other")},
		"a refusal returns the form":   {nil, shows(expression, "regular expression", "<form")},
		"wider access asks":            {withNetworks, shows(submitted("settings/door.allow_networks/unset"), "widens access", `name="widen"`)},
		"pages are announced":          {withPage, shows(submitted("import-settings", "file="+narrowing), pagesEnd, mayEnd)},
		"so are those of a file":       {withPage, shows(submitted("apply-cluster", "file="+narrowing), pagesEnd)},
		"an unreachable engine asks": {
			nil, shows(submitted("new-application", "name=docs", "hosts=docs.internal", "urls=http://127.0.0.1:3000"), `name="engine_unreachable"`),
		},
	})
}

func TestClusterFilePassesOnTheAPIsSafeguards(t *testing.T) {
	const manuals = `grants: {manuals: {application: wiki, path: "/manuals/*", to: ["group:contractors"]}}`
	const expression = `grants: {hr: {application: wiki, path: "/(a|b)/*", to: [anyone]}}`
	expectCells(t, map[string]siteCase{
		"a question becomes a warning": {withSignIn, shows(applied(wikiEntry+", settings: {door.https: false}}}"), locksOut, succeeded)},
		"a refusal names its entry":    {nil, shows(applied(expression), "grants.hr", "exit 1")},
		"an omitted application fails": {nil, shows(applied(`grants: {hr: {document: pay, to: [anyone]}}`), "one of: wiki", "exit 1")},
		"omitted HTTPS needs consent":  {withSignIn, shows(applied(wikiEntry+"}}"), "the file omits door.https", "add --widen", "exit 1")},
		"omitted seats need consent":   {withSeats, shows(applied(wikiEntry+"}}"), "the file omits seats", "add --widen", "exit 1")},
		"omitted maintenance stays":    {inMaintenance, shows(applied(wikiEntry+"}}"), "0 differences", succeeded)},
		"a path opens only itself":     {withSignIn, shows(applied(manuals), `reach: "path"`, succeeded)},
		"pages are announced":          {withPage, shows(applied(narrowing), pagesEnd, succeeded)},
	})
}

func TestCommandAsksOnceAboutWiderAccessAndQuestions(t *testing.T) {
	question := api.Caution{Kind: api.CodeNeedsConsent, Text: "this signs everyone out", Ask: api.AskPerson}
	both := refusedFor(api.Widening{Text: "sign_in.provider changes", Named: true}.Caution(), question)
	done := api.ProviderInUse{Meta: api.Meta{Cautions: &[]api.Caution{question}}}

	f, server := newFixture(t), newFakeAPI(t)
	server.on("POST /v1/providers/corp/use", both, done)
	f.Terminal.In, f.Stdin = true, strings.NewReader("y\n")

	got := runCommand(t, f, server, "provider", "use", "corp")
	for _, part := range []string{"exit 0", asksFirst, "sign_in.provider changes", "signs everyone out"} {
		if strings.Count(got, part) != 1 {
			t.Errorf("want %q once in:\n%s", part, got)
		}
	}
}
