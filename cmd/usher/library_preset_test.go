package main

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/placement/rules"
)

func TestPresetLibraries(t *testing.T) {
	for _, tt := range []struct {
		preset, prefix string
		want           map[string]string // mode by name
	}{
		{"qlikview", "", map[string]string{"documents": "folder", "sources": "folder", "qvd": "folder", "extensions": "publish"}},
		{"qlikview", "test", map[string]string{"test-documents": "folder", "test-sources": "folder", "test-qvd": "folder", "test-extensions": "publish"}},
		{"qliksense", "", map[string]string{"apps": "folder", "staticcontent": "folder", "customdata": "folder", "archivedlogs": "folder"}},
	} {
		all, err := presetLibraries(tt.preset, tt.prefix)
		got := map[string]string{}
		for _, p := range all {
			got[p.name] = p.spec.Mode
		}
		if diff := cmp.Diff(tt.want, got); diff != "" || err != nil {
			t.Errorf("%s %s: %v (-want +got):\n%s", tt.preset, tt.prefix, err, diff)
		}
	}
	if _, err := presetLibraries("sharepoint", ""); err == nil {
		t.Error("there is a preset sharepoint")
	}
}

func TestWhatPresetsCarry(t *testing.T) {
	for _, tt := range []struct {
		preset, path string
		never        bool
	}{
		{"qlikview", "Finance/Sales.qvw", false},
		{"qlikview", "Finance/Sales.qvw.META", false},
		{"qlikview", "CalData.pgo", true},
		{"qlikview", "INIDATA.PGO", true},
		{"qlikview", "Finance/Sales.qvw.Shared", true},
		{"qlikview", "Finance/Sales.qvw.TShared", true},
		{"qlikview", "Finance/~$plan.xlsx", true},
		{"qlikview", "~$plan.xlsx", true},
		{"qlikview", "Sales.qvw.tmp", true},
		{"qliksense", "cc750977-e01c-4c4a-8112-b3ce98b420db", false},
		{"qliksense", "cc750977-e01c-4c4a-8112-b3ce98b420db.lock", true},
		{"qliksense", "Extensions/map/map.js", false},
	} {
		all, err := presetLibraries(tt.preset, "")
		if err != nil {
			t.Fatal(err)
		}
		if got := rules.Ignores(all[0].spec.Ignore, tt.path); got != tt.never {
			t.Errorf("%s: %s is never taken: %v, want %v", tt.preset, tt.path, got, tt.never)
		}
	}
}

func TestLibraryPresetGolden(t *testing.T) {
	nodes := []api.Ref{ref(id1, "bi-1"), ref(id2, "bi-2")}
	made := func(name, mode string, ignore []string, folders ...string) api.Library {
		l := api.Library{Name: name, Mode: mode, Ignore: ignore, Copies: 2, Least: 1}
		for i, folder := range folders {
			l.Carriers = append(l.Carriers, api.Carrier{Node: nodes[i], Folder: folder, Complete: true, At: ago(0)})
		}
		return l
	}
	fill := func(a *fakeAPI) {
		a.on("GET /v1/libraries", api.List[api.Library]{})
		for _, name := range []string{"documents", "sources", "qvd", "extensions"} {
			a.on("PUT /v1/libraries/"+name, made(name, "folder", nil, "/srv/usher/"+name, "/srv/usher/"+name))
		}
		a.on("PUT /v1/libraries/extensions", made("extensions", "publish", nil, "/srv/usher/extensions", "/srv/usher/extensions"))
		a.on("PUT /v1/libraries/qvd", made("qvd", "folder", nil, "/srv/usher/qvd", "/data/qvd"))
	}
	for _, tt := range []errorCase{
		{"made", nil, func(*fakeAPI) {}},
		{"again", nil, func(a *fakeAPI) {
			a.on("GET /v1/libraries", api.List[api.Library]{Items: []api.Library{
				made("documents", "folder", []string{"*.PGO", "*.shared", "*.tshared", "*.tmp", "*.lock", "~$*", "*/~$*", "*.bak"}, "/srv/usher/documents"),
			}})
		}},
		{"taken", nil, func(a *fakeAPI) {
			a.on("GET /v1/libraries", api.List[api.Library]{Items: []api.Library{made("sources", "folder", []string{"*.tmp"})}})
		}},
		{"unknown", []string{"--preset", "sharepoint"}, func(*fakeAPI) {}},
		{"more-flags", []string{"--copies", "3", "--ignore", "*.bak", "--tag", "big"}, func(*fakeAPI) {}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			f, api := newFixture(t), newFakeAPI(t)
			fill(api)
			tt.fill(api)
			got := runCommand(t, f, api, append([]string{"library", "add", "--preset", "qlikview"}, tt.args...)...)
			golden(t, filepath.Join("preset", tt.name+".txt"), got)
			if tt.name == "taken" && strings.Contains(got, "\nPUT ") {
				t.Error("something was made")
			}
		})
	}
}

func TestTemporaryFiles(t *testing.T) {
	for path, want := range map[string]bool{
		"uv.lock": false, "app/renv.lock": false, "poetry.lock": false,
		".git/index.lock": true, "app/.git/refs/heads/main.lock": true, "a/.~lock.b.ods#": true, "a/~$b.xlsx": true, "a.tmp": true,
	} {
		if got := rules.Ignores(temporaryFiles(), path); got != want {
			t.Errorf("%s is ignored: %v, want %v", path, got, want)
		}
	}
}
