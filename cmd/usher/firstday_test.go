package main

import (
	"slices"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
)

// commandsWith returns the names of the commands that have a flag, without "usher".
func commandsWith(t *testing.T, flag string) (names []string) {
	var walk func(before string, all []*cli.Command)
	walk = func(before string, all []*cli.Command) {
		for _, c := range all {
			if slices.ContainsFunc(c.Flags, func(f cli.Flag) bool { return f.Names()[0] == flag }) {
				names = append(names, before+c.Name)
			}
			walk(before+c.Name+" ", c.Subcommands)
		}
	}
	walk("", newFixture(t).Commands())
	return names
}

func TestAppFlagSendsTheSameRequestsAsTheDocument(t *testing.T) {
	const key = " --document apps:sales"
	cases := map[string]struct{ rest, long string }{
		"audit access":       {"", key},
		"session list":       {"", key},
		"rule test":          {" --condition true", key},
		"route explain":      {"", key},
		"license seats":      {"", key},
		"license quarantine": {"", key},
		"license assign":     {" ada", key},
		"license release":    {" ada --yes", key},
		"grant add":          {" --to group:a", " --application apps --document sales"},
		"grant set":          {" g", " --document sales"},
		"catalogue set":      {" --title Sales", " apps:sales"},
		"catalogue remove":   {"", " apps:sales"},
	}

	// A token's --app also covers files. A task's document has no application, and an app's own script refreshes its data.
	differs := []string{"token create", "task add", "task set"}
	for _, name := range commandsWith(t, "document") {
		if _, ok := cases[name]; !ok && !slices.Contains(differs, name) {
			t.Errorf("usher %s has --document, so it needs --app and a case here", name)
		}
	}

	requestsOf := func(line string) string {
		f, server := newFixture(t), newFakeAPI(t)
		server.fill()
		server.on("GET /v1/grants/g", api.Grant{Name: "g", GrantSpec: api.GrantSpec{Application: "apps", Document: "old"}})
		f.Vars["USHER_ADDRESS"] = server.URL
		f.Do(strings.Fields(line)...)
		return server.requests()
	}
	for name, tt := range cases {
		got, want := requestsOf(name+tt.rest+" --app sales"), requestsOf(name+tt.rest+tt.long)
		if got != want || !strings.Contains(got, "sales") {
			t.Errorf("usher %s --app sales sends\n%s\nwant\n%s", name, got, want)
		}
	}
}

func TestPrivateCAReplacesTheLeftoverOfARefusedTryWithoutAQuestion(t *testing.T) {
	leaf := api.DoorCertificate{
		Name: "a.corp.internal", Source: api.CertificateFromPrivateCA, State: api.CertificateValid, Root: "f0", Expires: commandtest.Now(),
	}
	root := api.DoorCertificate{Name: "root:old.internal", Source: api.CertificateIsRoot, Hosts: []string{"old.internal"}, Fingerprint: "f0"}

	for asks, have := range map[bool][]api.DoorCertificate{false: {leaf}, true: {leaf, root}} {
		f, server := newFixture(t), newFakeAPI(t)
		server.fillTeam()
		server.on("GET /v1/certificates", api.List[api.DoorCertificate]{Items: have})
		server.on("POST /v1/ca/doors/corp.internal", api.PrivateCA{Root: api.PrivateRoot{Fingerprint: "f1"}})
		f.Vars["USHER_ADDRESS"] = server.URL

		_, _, said := f.Do("console", "--host", "a.corp.internal", "--private-ca", "corp.internal")
		isReplaced := strings.Contains(server.requests(), "DELETE /v1/certificates/a.corp.internal")
		if strings.Contains(said, "Replace the present") != asks || isReplaced == asks {
			t.Errorf("with %d certificates, the command says %q and replaces: %t; want a question: %t", len(have), said, isReplaced, asks)
		}
	}
}

func TestFirstDayHasNoDeadEnd(t *testing.T) {
	const nightly = "task add nightly --program export --cron @daily"
	withToken := append(slices.Clip(withSignIn), mustRun("token create ada --role admin"))
	withPathOnly := append(slices.Clip(withSignIn), mustRun("grant add hr --application wiki --path /hr/* --to user:ada --yes"))
	withDisabled := append(slices.Clip(withPathOnly), mustRun("user disable ada --yes"))

	expectCells(t, map[string]siteCase{
		"a grant names nothing":       {nil, shows(script("grant add --to signed-in"), "--app APP", "--application NAME", "exit 2")},
		"a grant is for everyone":     {nil, shows(script("grant add --application wiki --to everyone"), "signed-in (all who", "exit 1")},
		"--app is empty":              {nil, shows(script("session list --app="), "--app is empty", "exit 2")},
		"--app meets --document":      {nil, shows(script("session list --app a --document b"), "cannot both", "exit 2")},
		"--app meets another's grant": {withPathOnly, shows(script("grant set hr --app a"), "belongs to application wiki", "exit 1")},
		"a command does not ask":      {nil, shows(script("user list --yes"), succeeded)},
		"default is unused":           {nil, shows(script("application list"), "wiki", "no: default")},
		"only a path is granted":      {withPathOnly, shows(script("application list"), "only its granted", "no: no one")},
		"no node has the program":     {nil, shows(script(nightly), "no node offers the program export", succeeded)},
		"nor for a file":              {nil, shows(applied("tasks: {a: {program: export, every: 1h}}"), "no node offers the program")},
		"a host is searched":          {nil, shows(opened("find?search=WIKI.internal"), "wiki", "no: No results")},
		"standby ends an application": {nil, shows(opened("nodes/n1/standby"), "last engine")},
		"disabling suspends a token":  {withToken, shows(opened("users/ada/disable"), "suspends the API token ada")},
		"a grantee is disabled":       {withDisabled, shows(opened("people/grants/hr"), "ada is disabled")},
		"the first grant is added": {withSignIn, shows(script("grant add --application wiki --to user:ada --yes"),
			"only users with a grant can now open the application, which was open to: signed-in", "no: now refused")},
	})
}
