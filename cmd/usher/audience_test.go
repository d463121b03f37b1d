package main

import (
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/api"
)

// fillTeam describes a cluster whose default application is unused, and whose users sign in at the wiki's host.
func (a *fakeAPI) fillTeam() {
	a.fill()
	everyAccount := &api.Audience{To: []string{"signed-in"}}
	staff := &api.Audience{To: []string{"group:staff"}, Also: [][]string{{"user:ada", "user:ben"}}, Varies: true}
	a.on("GET /v1/application-status", api.List[api.ApplicationStatus]{Items: []api.ApplicationStatus{
		{Name: "apps", OpenTo: everyAccount}, {Name: "wiki", OpenTo: staff}, {Name: "default", Unused: true, OpenTo: &api.Audience{}},
	}})
	a.on("GET /v1/applications/apps/audience", everyAccount)
	a.on("GET /v1/applications/wiki/audience", staff)
	a.on("GET /v1/documents", api.List[api.Document]{Items: []api.Document{{Key: "apps:sales"}}})
	a.on("GET /v1/grants", api.List[api.Grant]{})
	a.on("GET /v1/settings/user.source", api.Setting{Value: "sign-in"})
	a.on("GET /v1/settings/export", api.Settings{Settings: map[string]string{"sign_in.url": "https://wiki.example", "sign_in.provider": "own"}})
	wiki := api.Application{Name: "wiki", ApplicationSpec: api.ApplicationSpec{Hosts: []string{"wiki.example"}, Engines: []string{"wiki"}}}
	a.on("GET /v1/applications", api.List[api.Application]{Items: []api.Application{wiki}})
	for _, method := range []string{"GET", "PUT", "DELETE"} {
		a.on(method+" /v1/applications/wiki", wiki)
		a.on(method+" /v1/grants/w", api.Grant{Name: "w", GrantSpec: api.GrantSpec{Application: "wiki", Path: "/a"}})
		a.on(method+" /v1/users/ada", api.User{Name: "ada"})
	}
	a.on("GET /v1/settings/api.host", api.Setting{})
	a.on("PUT /v1/settings/api.host", api.Setting{})
	a.on("POST /v1/ca/doors/a.corp.internal", api.PrivateCA{Root: api.PrivateRoot{Fingerprint: "f1"}})
	a.on("POST /v1/ca/doors/a.internal", api.PrivateCA{Root: api.PrivateRoot{Fingerprint: "f1"}})
	type certificates = api.List[api.DoorCertificate]
	a.on("GET /v1/certificates", certificates{}, certificates{Items: []api.DoorCertificate{{Name: "a.corp.internal"}, {Name: "a.internal"}}})
}

func TestGrantForUnusedDefaultChangesItsApplicationOnlyAtAnExistingQuestion(t *testing.T) {
	const (
		inDefault, inApps = `{"application":"default",`, `{"application":"apps","document":"sales"`
		right             = "usher grant add g --application apps --document sales --to group:a"
	)
	for _, c := range []struct {
		flags, typed, granted string // granted is an application that has a grant already
		questions             int
		want                  []string
	}{
		{"--document sales", "y\n", "", 1, []string{"exit 0", inApps, "first grant of application apps"}},
		{"--document apps:sales", "y\n", "apps", 1, []string{"exit 0", inApps}},
		{"--document apps:sales --application apps", "y\n", "", 1, []string{"exit 0", inApps}},
		{"--document sales --application default", "y\n", "", 1, []string{"exit 0", inDefault}},
		{"--document a*", "n\n", "", 1, []string{"exit 1", "--application apps --document 'a*'", "--application wiki"}},
		{"--document sales", "", "", 0, []string{"exit 2", right}},
		{"--document sales", "y\n", "default", 0, []string{"exit 0", inDefault, "no effect", right}},
		{"--document apps:sales --yes", "y\n", "", 0, []string{"exit 0", inDefault, right, "sales in application apps: every account"}},
		{"--document sales --yes --output json", "", "", 0, []string{"exit 0", inDefault, right}},
	} {
		f, server := newFixture(t), newFakeAPI(t)
		server.fillTeam()
		server.on("GET /v1/grants", api.List[api.Grant]{Items: []api.Grant{{GrantSpec: api.GrantSpec{Application: c.granted}}}})
		server.on("PUT /v1/grants/g", api.Grant{Name: "g", GrantSpec: api.GrantSpec{Application: "default", Document: "sales"}})
		f.Terminal.In, f.Stdin = c.typed != "", strings.NewReader(c.typed)
		got := runCommand(t, f, server, strings.Fields("grant add g --to group:a "+c.flags)...)
		expectParts(t, c.flags, got, c.want, nil)
		if n := strings.Count(got, "[y/N]"); n != c.questions {
			t.Errorf("%s asks %d questions, want %d", c.flags, n, c.questions)
		}
	}
}

func TestCommandsSayWhatTheirChangeMeansForAccess(t *testing.T) {
	const staff = "group:staff, if also user:ada or user:ben (varies by document or path)"
	for line, want := range map[string]string{
		"grant add w --application wiki --path /a --to anyone --yes": "who can open /a in application wiki: " + staff,
		"application add wiki --host wiki.example --engines wiki":    "who can open application wiki: " + staff,
		"application add wiki --host *.lan --engines wiki --https":   "*.lan gets no certificate",
		"user add eve --password-file testdata/password.txt":         "eve already has access through grant hr",

		"grant remove w --yes":                  staff,
		"application list":                      staff,
		"app rollback sales":                    "who can open sales: no one; an administrator admits users with usher grant add --application apps",
		"rule add r --condition true":           "usher rule set r --resource 'apps:F*'",
		"catalogue set x --title $a --hidden":   "usher catalogue set wiki:x --title '$a' --hidden=true",
		"route explain --user ada":              "usher route explain --document apps:x --user ada",
		"user-token create ada --group a":       "usher user-token create ada --application wiki --group a",
		"user remove eve --yes":                 "usher token revoke t2",
		"user set eve --group a,b":              "for several, repeat --group",
		"user set eve --role none":              "usher token revoke t2",
		"application remove wiki --yes":         "users still sign in at https://wiki.example",
		"application set wiki --host b.example": "users still sign in at https://wiki.example",
		"console --host a.internal":             "usher provider use own --url https://a.internal",
		"console --host a.corp.internal":        "usher console --host a.corp.internal --private-ca corp.internal",
	} {
		f, server := newFixture(t), newFakeAPI(t)
		server.fillTeam()
		server.on("GET /v1/apps/sales", api.App{Name: "sales", Document: "apps:sales", OpenTo: &api.Audience{}, Deployments: []api.Deployment{{}}})
		eve := api.User{Row: api.Row{Etag: "1"}, Name: "eve", NamedIn: []string{"grant hr"}, Warnings: []string{"usher token revoke t2"}}
		for _, method := range []string{"GET", "PUT", "DELETE"} {
			server.on(method+" /v1/users/eve", eve)
		}
		server.on("PUT /v1/rules/r", api.Rule{Name: "r", Resource: "F*"})
		server.on("PUT /v1/catalogue/x", api.CatalogueEntry{Document: "x"})
		server.on("GET /v1/route", api.Route{Application: "default", Refused: "unused", RouteQuery: api.RouteQuery{Document: "x"}})
		server.on("POST /v1/user-tokens", api.UserToken{User: "ada", Application: "default"})
		server.on("GET /v1/tokens", api.List[api.Token]{Items: []api.Token{{ID: "t1", Name: "ada", State: api.TokenValid}}})
		expectParts(t, line, runCommand(t, f, server, strings.Fields(line)...), []string{"exit 0", want},
			[]string{"--private-ca internal", "DELETE /v1/certificates"})
	}
}

func TestRefusedCommandRemovesItsNewRoot(t *testing.T) {
	dir := t.TempDir()
	for _, line := range []string{"console", "application add wiki --engines wiki --https", "app deploy DIR --name sales --https"} {
		f, server := newFixture(t), newFakeAPI(t)
		server.fillTeam()
		for _, path := range []string{"settings/api.host", "applications/wiki", "applications/apps"} {
			server.on("PUT /v1/"+path, refused(409, api.CodeConflict, "the host is taken", ""))
		}
		args := strings.Fields(line + " --host a.internal")
		if args[0] == "app" {
			args[2] = dir
		}
		expectParts(t, line, runCommand(t, f, server, args...), []string{"host is taken", "DELETE /v1/certificates/root:a.internal"}, nil)
	}
}

func TestGrantThatMatchesNoRequestIsRefusedOrNotReportedAsWorking(t *testing.T) {
	for path, want := range map[string][]string{
		"/index.php?title=Salaries": {"exit 2", "grant the document Salaries"},
		"/#/payroll/*":              {"exit 2", "browsers do not send the fragment"},
		"/tools/vault/*":            {"exit 0", "use the path /vault/*"},
	} {
		f, server := newFixture(t), newFakeAPI(t)
		server.fillTeam()
		server.on("PUT /v1/grants/g", api.Grant{
			Name: "g", GrantSpec: api.GrantSpec{Application: "wiki", Path: path}, NoMatch: true, Warnings: []string{"use the path /vault/*"},
		})
		got := runCommand(t, f, server, "grant", "add", "g", "--application", "wiki", "--path", path, "--to", "group:hr", "--yes")
		expectParts(t, path, got, want, []string{"who can open"})
	}
}

func TestProviderUseDoesNotAskAboutAProviderThatDoesNotExist(t *testing.T) {
	f, server := newFixture(t), newFakeAPI(t)
	server.on("GET /v1/settings/sign_in.provider", api.Setting{Value: "corp"})
	server.on("GET /v1/providers/lcoal", refused(404, api.CodeNotFound, "there is no provider lcoal", ""))

	f.Terminal.In = true
	f.Stdin = strings.NewReader("n\n")
	expectParts(t, "lcoal", runCommand(t, f, server, "provider", "use", "lcoal"), []string{"no provider lcoal"}, []string{"[y/N]"})
}

func TestProviderUseAsksAtATerminalAboutAHostThatOnlyARootCovers(t *testing.T) {
	for host, want := range map[string]string{
		"admn.corp.internal": "has the host admn.corp.internal", "Admin.corp.internal": "exit 0", "wiki.corp.internal": "exit 0",
		"login.corp.internal": "exit 0", "proxy.example": "exit 0",
	} {
		f, server := newFixture(t), newFakeAPI(t)
		wiki := api.Application{ApplicationSpec: api.ApplicationSpec{Hosts: []string{"wiki.corp.internal/sub/"}}}
		server.on("GET /v1/applications", api.List[api.Application]{Items: []api.Application{wiki}})
		server.on("GET /v1/ca/doors", api.List[api.PrivateCA]{Items: []api.PrivateCA{{Domain: "corp.internal"}}})
		server.on("GET /v1/settings/export", api.Settings{
			Settings: map[string]string{"api.host": "admin.corp.internal", "sign_in.url": "https://login.corp.internal"},
		})
		server.on("GET /v1/settings/sign_in.provider", api.Setting{Value: "corp"})
		server.on("POST /v1/providers/corp/use", api.ProviderInUse{Name: "corp"})

		f.Terminal.In = true
		f.Stdin = strings.NewReader("n\n")
		expectParts(t, host, runCommand(t, f, server, "provider", "use", "corp", "--url", "https://"+host+":29443"), []string{want}, nil)
	}
}

func TestProviderUseAsksAtATerminalBeforeItSwitchesProviders(t *testing.T) {
	const uses = "POST /v1/providers/corp/use"
	for _, c := range []struct {
		current, typed string
		want, wantNot  []string
	}{
		{"own", "n\n", []string{"exit 1", "Sign everyone out"}, []string{uses}},
		{"own", "y\n", []string{"exit 0", "Sign everyone out", "open https://apps.example/"}, []string{"apply it anyway"}},
		{"own", "", []string{"exit 0"}, []string{"[y/N]"}},
		{"corp", "y\n", []string{"exit 0"}, []string{"Sign everyone out"}},
	} {
		f, server := newFixture(t), newFakeAPI(t)
		widens := refused(409, api.CodeWidensAccess, "this change widens access", "")
		widens.body.(*api.Problem).Widens = &[]api.Widening{{Text: "sign_in.provider changes", Named: true}}
		server.on("GET /v1/settings/sign_in.provider", api.Setting{Value: c.current})
		server.on("GET /v1/providers/corp", api.Provider{})
		server.on(uses, widens, api.ProviderInUse{Name: "corp", StartPage: "https://apps.example/"})
		f.Terminal.In = c.typed != ""
		f.Stdin = strings.NewReader(c.typed)
		expectParts(t, c.current+" "+c.typed, runCommand(t, f, server, "provider", "use", "corp"), c.want, c.wantNot)
	}
}
