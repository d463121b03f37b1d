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

func TestCommandsSayWhatTheirChangeMeansForAccess(t *testing.T) {
	const staff = "group:staff, if also user:ada or user:ben (varies by document or path)"
	for line, want := range map[string]string{
		"grant add w --application wiki --path /a --to anyone --yes": "who can open /a in application wiki: " + staff,
		"application add wiki --host wiki.example --engines wiki":    "who can open application wiki: " + staff,
		"application add wiki --host *.lan --engines wiki --https":   "*.lan gets no certificate",

		"grant remove w --yes":           staff,
		"application list":               staff,
		"app rollback sales":             "who can open sales: no one; an administrator admits users with usher grant add --app sales --to",
		"route explain --user ada":       "usher route explain --document apps:x --user ada",
		"user set eve --role none":       "usher token revoke t2",
		"console --host a.corp.internal": "usher console --host a.corp.internal --private-ca corp.internal",
	} {
		f, server := newFixture(t), newFakeAPI(t)
		server.fillTeam()
		server.on("GET /v1/apps/sales", api.App{Name: "sales", Document: "apps:sales", OpenTo: &api.Audience{}, Deployments: []api.Deployment{{}}})
		eve := api.User{Row: api.Row{Etag: "1"}, Name: "eve", Warnings: []string{"usher token revoke t2"}}
		for _, method := range []string{"GET", "PUT"} {
			server.on(method+" /v1/users/eve", eve)
		}
		server.on("GET /v1/route", api.Route{Application: "default", Refused: "unused", RouteQuery: api.RouteQuery{Document: "x"}})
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

func TestGrantThatMatchesNoRequestIsNotReportedAsWorking(t *testing.T) {
	const path, advice = "/tools/vault/*", "use the path /vault/*"
	f, server := newFixture(t), newFakeAPI(t)
	server.fillTeam()
	server.on("PUT /v1/grants/g", api.Grant{
		Name: "g", GrantSpec: api.GrantSpec{Application: "wiki", Path: path}, NoMatch: true, Warnings: []string{advice},
	})

	got := runCommand(t, f, server, "grant", "add", "g", "--application", "wiki", "--path", path, "--to", "group:hr", "--yes")
	expectParts(t, path, got, []string{"exit 0", advice}, []string{"who can open"})
}
