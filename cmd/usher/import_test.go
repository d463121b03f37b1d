package main

import (
	"encoding/json"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/api"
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

func TestImportGolden(t *testing.T) {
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
		{"older-servers", []string{"--config", "testdata/qlikview.xml", "--yes"}, func(a *fakeAPI) {
			a.on("GET /v1/cluster", api.Cluster{ID: "7f3c", Name: "prod", FeatureLevel: 5})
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
			if out := f.out.String(); out != "" && !json.Valid([]byte(out)) {
				t.Errorf("--output json printed no JSON:\n%s", out)
			}
			if strings.Contains(asText+programs, "canary") {
				t.Error("a user's name or password is shown")
			}
			golden(t, filepath.Join("import", tt.name+".txt"), asText+"\n"+programs)
		})
	}
}
