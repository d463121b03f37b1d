package main

import (
	"encoding/json"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
)

// importable sets the responses that an administrator of a cluster named prod would get.
func importable(a *fakeAPI) {
	a.fill()
	a.on("GET /v1/whoami", api.Whoami{Kind: "local", ID: "root", Role: "admin"})
	a.on("GET /v1/cluster", api.Cluster{ID: "7f3c", Name: "prod", FeatureLevel: 6})
	a.on("GET /v1/settings/placement.strategy", api.Setting{Key: "placement.strategy", Value: "least-loaded"})
	a.on("GET /v1/settings/document.ignore_case", api.Setting{Key: "document.ignore_case", Value: "false"})
	a.on("PUT /v1/settings/document.ignore_case", api.Setting{Key: "document.ignore_case", Value: "true"})
	a.on("PUT /v1/settings/placement.strategy", api.Setting{Key: "placement.strategy", Value: "random"})
}

func TestQlikViewImportPreviewsAppliesOrRejectsAConfiguration(t *testing.T) {
	none := func(*fakeAPI) {}
	for _, tt := range []errorCase{
		{"dry-run", []string{"--config", "testdata/qlikview.xml", "--dry-run"}, none},
		{"made", []string{"--config", "testdata/qlikview.xml", "--yes"}, none},
		{"not-asked", []string{"--config", "testdata/qlikview.xml"}, none},
		{"again", []string{"--config", "testdata/qlikview-two.xml", "--cluster", "Prod"}, func(a *fakeAPI) {
			a.on("GET /v1/settings/document.ignore_case", api.Setting{Key: "document.ignore_case", Value: "true"})
		}},
		{"two-clusters", []string{"--config", "testdata/qlikview-two.xml", "--yes"}, none},
		{"broken", []string{"--config", "testdata/qlikview-broken.xml", "--yes"}, none},
		{"absent", []string{"--config", "testdata/absent.xml", "--yes"}, none},
		{"no-file", []string{"--yes"}, none},
		{"denied", []string{"--config", "testdata/qlikview.xml", "--yes"}, func(a *fakeAPI) {
			a.on("GET /v1/whoami", api.Whoami{Kind: "token", Role: "operator"})
		}},
		{"shares", []string{"--config", "testdata/qlikview-shares.xml", "--scan", "testdata/scripts", "--dry-run"}, func(a *fakeAPI) { a.fillLibraries() }},
		{"scan-absent", []string{"--config", "testdata/qlikview.xml", "--scan", "testdata/absent", "--dry-run"}, none},
		{"header", []string{"--config", "internal/migrate/qlikview/testdata/header.xml", "--yes"}, func(a *fakeAPI) {
			a.on("GET /v1/settings/user.source", api.Setting{Key: "user.source", Value: "none"})
			a.on("GET /v1/settings/user.header", api.Setting{Key: "user.header", Value: "X-Forwarded-User"})
			a.on("PUT /v1/settings/user.source", api.Setting{Key: "user.source", Value: "header"})
			a.on("PUT /v1/settings/user.header", api.Setting{Key: "user.header", Value: "X-Portal-User"})
			a.on("POST /v1/cluster/rename", api.Cluster{Name: "usher"})
		}},
		{"half-way", []string{"--config", "testdata/qlikview.xml", "--yes"}, func(a *fakeAPI) {
			a.on("PUT /v1/settings/placement.strategy", refused(503, api.CodeNoQuorum, "no quorum: 1 of 3 servers reachable", ""))
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			f, api := newFixture(t), newFakeAPI(t)
			importable(api)
			tt.fill(api)
			args := append([]string{"import", "qlikview"}, tt.args...)
			asText := runCommand(t, f, api, args...)
			programs := runCommand(t, f, api, append(args, "--output", "json")...)
			if out := f.Out.String(); out != "" && !json.Valid([]byte(out)) {
				t.Errorf("--output json printed no JSON:\n%s", out)
			}
			if strings.Contains(asText+programs, "canary") {
				t.Error("a user's name or password is shown")
			}
			commandtest.Golden(t, filepath.Join("import", tt.name+".txt"), asText+"\n"+programs)
		})
	}
}

func TestQlikSenseImportPreviewsAppliesOrRejectsAnExport(t *testing.T) {
	none := func(*fakeAPI) {}
	proxies, balancing := "testdata/qliksense-proxies.json", "testdata/qliksense-rules.json"
	for _, tt := range []errorCase{
		{"dry-run", []string{proxies, balancing, "--domain", "bi.example.com"}, none},
		{"made", []string{proxies, balancing, "--domain", "bi.example.com", "--yes"}, none},
		{"rules-alone", []string{balancing}, none},
		{"no-domain", []string{proxies}, none},
		{"bad-domain", []string{proxies, "--domain", "https://bi.example.com"}, none},
		{"other-file", []string{"testdata/settings.json", "--yes"}, none},
		{"absent", []string{"testdata/absent.json"}, none},
		{"denied", []string{balancing}, func(a *fakeAPI) { a.on("GET /v1/whoami", api.Whoami{Kind: "token", Role: "operator"}) }},
		{"half-way", []string{proxies, "--domain", "bi.example.com", "--yes"}, func(a *fakeAPI) {
			a.on("PUT /v1/applications/hdr", refused(503, api.CodeNoQuorum, "no quorum: 1 of 3 servers reachable", ""))
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			f, a := newFixture(t), newFakeAPI(t)
			importable(a)
			a.on("GET /v1/applications", api.List[api.Application]{Items: []api.Application{}})
			a.on("GET /v1/rules", api.List[api.Rule]{Items: []api.Rule{}})
			a.on("GET /v1/providers", api.List[api.Provider]{Items: []api.Provider{}})
			for _, name := range []string{"sense", "hdr", "sales-emea", "jwt"} {
				a.on("PUT /v1/applications/"+name, api.Application{Name: name})
				a.on("PUT /v1/rules/"+name, api.Rule{Name: name})
				a.on("PUT /v1/providers/"+name, api.Provider{Name: name})
			}
			tt.fill(a)
			args := append([]string{"import", "qliksense"}, tt.args...)
			asText := runCommand(t, f, a, args...)
			programs := runCommand(t, f, a, append(args, "--output", "json")...)
			if out := f.Out.String(); out != "" && !json.Valid([]byte(out)) {
				t.Errorf("--output json printed no JSON:\n%s", out)
			}
			// The request must contain the secret, which the cluster encrypts.
			shown := strings.ReplaceAll(asText+programs, `"secret":"canary"`, `"secret":"..."`)
			if strings.Contains(shown, "canary") {
				t.Error("a secret is shown")
			}
			commandtest.Golden(t, filepath.Join("import", "sense-"+tt.name+".txt"),
				strings.ReplaceAll(asText+"\n"+programs, "canary", "..."))
		})
	}
}

func TestQlikTaskImportPreviewsCreatesOrRejectsTasks(t *testing.T) {
	const chain, saved = "internal/migrate/testdata/chain.json", "internal/migrate/testdata/qlikview"
	none := func(*fakeAPI) {}
	for _, tt := range []errorCase{
		{"preview", []string{"import", "qliksense", chain, "--engine", "sense"}, none},
		{"unknown-engine", []string{"import", "qliksense", chain, "--engine", "sens", "--yes"}, none},
		{"no-engine", []string{"import", "qliksense", chain}, func(a *fakeAPI) { a.on("GET /v1/nodes", api.List[api.Node]{}) }},
		{"qlikview", []string{"import", "qlikview", "--tasks", saved, "--zone", "Europe/Berlin", "--engine", "qv", "--yes"}, none},
		{"no-zone", []string{"import", "qlikview", "--tasks", saved}, none},
		{"resume", []string{"task", "resume", "--label", "qlik"}, none},
	} {
		t.Run(tt.name, func(t *testing.T) {
			f, a := newFixture(t), newFakeAPI(t)
			importable(a)
			for _, list := range []string{"applications", "rules", "providers"} {
				a.on("GET /v1/"+list, api.List[api.Rule]{})
			}
			a.on("GET /v1/nodes", api.List[api.Node]{Items: []api.Node{{Engines: []api.Engine{{Name: "sense"}, {Name: "qv"}}}}})
			a.on("GET /v1/tasks", api.List[api.Task]{Items: []api.Task{
				{Name: "first", TaskSpec: api.TaskSpec{Labels: []string{"qlik"}}}, {Name: "other"},
				{Name: "second", TaskSpec: api.TaskSpec{Labels: []string{"qlik"}, Triggers: []string{"after first"}}},
			}})
			for _, route := range []string{
				"PUT /v1/tasks/Umsätze", "POST /v1/tasks/Umsätze/pause", "POST /v1/tasks/first/resume", "POST /v1/tasks/second/resume",
			} {
				a.on(route, task1())
			}
			tt.fill(a)
			got := runCommand(t, f, a, tt.args...) + "\n" + runCommand(t, f, a, append(tt.args, "--output", "json")...)
			if strings.Contains(got, "canary") {
				t.Error("a password is shown or sent")
			}
			commandtest.Golden(t, filepath.Join("import", "tasks-"+tt.name+".txt"), got)
		})
	}
}
