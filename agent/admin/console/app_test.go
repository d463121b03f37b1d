package console

import (
	"archive/zip"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
)

func testApp() fakeAPI {
	app := api.App{
		Name: "shop", Document: "apps:shop", URL: "https://apps.example/shop/", Missing: []api.Ref{ref("bi3")},
		OpenTo: &api.Audience{To: []string{"group:<sales>"}, Also: [][]string{{"user:ada"}}},
		Deployments: []api.Deployment{
			{Number: 2, Revision: 90, At: ago(time.Hour), By: "local root", Result: "failed"},
			{Number: 1, Revision: 80, At: ago(50 * time.Hour), Result: "started"},
		},
		Refresh: &api.AppRefresh{
			Task: "refresh-shop", Served: ago(26 * time.Hour), Next: ago(-time.Hour), Warning: "users get the data of yesterday",
			Last: &api.FinishedRun{State: "failed", Ended: ago(time.Hour), Error: "<r>.R failed: exit status 1"},
		},
		Nodes: []api.AppNode{
			{
				AppsEngine: api.AppsEngine{Node: ref("bi1"), Isolation: "files"}, Version: "0a1b2c3d", Processes: 1, Users: 2, Bytes: 1 << 27,
				Running: []api.AppVersion{{Version: "0a1b2c3d", Users: 1}, {Version: "9f8e7d6c", Outdated: true, Users: 1}},
			},
			{AppsEngine: api.AppsEngine{Node: ref("bi2"), Isolation: "off"}, Error: "version 0a1b2c3d did not start: exit status 1"},
		},
	}
	published := api.PublishLine{Published: &api.Published{Files: 1, At: 91}}
	return fakeAPI{
		"GET /v1/apps": api.Apps{Items: []api.App{app}}, "GET /v1/apps/shop": app,
		"GET /v1/documents/apps:shop": api.Document{Key: "apps:shop", Title: "shop"},
		"GET /v1/apps/shop/log": api.List[api.DocumentLine]{
			Items: []api.DocumentLine{{Time: ago(time.Minute), Node: ref("bi2"), Text: "[1] Error in <module>"}},
		},
		"POST /v1/apps/shop/deploy": published, "POST /v1/apps/shop/rollback": published,
		"POST /v1/apps/shop/trial":        api.List[api.Trial]{Items: []api.Trial{{Node: ref("bi1"), State: api.TrialReady}}},
		"POST /v1/libraries/apps/uploads": api.Upload{Content: "ab"},
	}
}

// zipForm returns a form with a zip file, whose entries are given as NAME=TEXT. An entry without text claims to have 1 GiB.
func zipForm(t *testing.T, entries ...string) string {
	var b strings.Builder
	z := zip.NewWriter(&b)
	for _, e := range entries {
		name, text, ok := strings.Cut(e, "=")
		if !ok {
			_, err := z.CreateRaw(&zip.FileHeader{Name: name, UncompressedSize64: 1 << 30})
			testkit.OK(t, err)
			continue
		}
		w, err := z.Create(name)
		testkit.OK(t, err)
		fmt.Fprint(w, text)
	}
	testkit.OK(t, z.Close())
	return url.Values{"zip": {b.String()}}.Encode()
}

func TestZipUploadDeploysTheAppsFilesWithinLimits(t *testing.T) {
	var many []string
	for i := range maxZipFiles + 1 {
		many = append(many, fmt.Sprint(i, "="))
	}
	browser := newPageClient()
	for _, c := range []struct{ form, deployed, problem string }{
		{zipForm(t, "app.R=a", `www\a.css=b`), "app.R www/a.css ", ""},
		{zipForm(t, "s/app.R=a", "s/.git/HEAD=b", "s/x.log=c", "s/.usherignore=*.log", "__MACOSX/s/._app.R=d"), ".usherignore app.R ", ""},
		{zipForm(t, "Home.py=import streamlit", ".Rhistory=a"), "Home.py .app-deployment.json ", ""},
		{zipForm(t, "app.R=a", "../hr/app.R=b"), "", "invalid file name"},
		{zipForm(t, "app.R=a", "usher-app.yaml=keep: many"), "", "usher-app.yaml"},
		{zipForm(t, "app.R=a", "app.R=b"), "", "duplicate"},
		{zipForm(t, "app.R=a", "bomb"), "", "too large"},
		{zipForm(t, many...), "", "too many"},
		{zipForm(t), "", "no files"},
		{"zip=text", "", "not a zip file"},
	} {
		deployed := ""
		f := testCluster().with(fakeAPI{"POST /v1/apps/shop/deploy": func(r *http.Request) any {
			var in api.FileChanges
			testkit.OK(t, json.NewDecoder(r.Body).Decode(&in))
			for _, file := range in.Changes {
				deployed += file.Path + " "
			}
			return api.PublishLine{Published: &api.Published{}}
		}})
		got := browser.visit(t, f, http.MethodPost, at("apps", "shop", "upload"), c.form)
		if deployed != c.deployed || (got.Code == http.StatusSeeOther) != (c.problem == "") ||
			!strings.Contains(got.Body.String(), c.problem) {
			t.Errorf("the upload deployed %q with status %d, want %q and the problem %q in\n%s",
				deployed, got.Code, c.deployed, c.problem, got.Body)
		}
	}
}

func TestAppFormsReportAFailedStart(t *testing.T) {
	f := testCluster().with(fakeAPI{"POST /v1/apps/shop/trial": api.List[api.Trial]{Items: []api.Trial{
		{Node: ref("bi1"), State: api.TrialReady}, {Node: ref("bi2"), State: api.TrialFailed, Detail: "exit status 1"},
	}}})
	browser := newPageClient()
	for action, form := range map[string]string{"restart": "", "rollback": "revision=90", "upload": zipForm(t, "app.R=a")} {
		got := browser.visit(t, f, http.MethodPost, at("apps", "shop", action), form)
		if got.Code != http.StatusUnprocessableEntity || !strings.Contains(got.Body.String(), "did not start on bi2: exit status 1") {
			t.Errorf("%s = %d, want 422 with the reason in\n%s", action, got.Code, got.Body)
		}
	}
}

func TestZipUploadFirstUndoesAFailedDeployment(t *testing.T) {
	calls := ""
	record := func(r *http.Request) any {
		calls += r.URL.Path + " key=" + r.Header.Get(api.HeaderIdempotency) + " "
		return api.PublishLine{Published: &api.Published{Files: 1, At: 91}}
	}
	f := testCluster().with(fakeAPI{
		"POST /v1/apps/shop/trial":  api.List[api.Trial]{Items: []api.Trial{{Node: ref("bi1"), State: api.TrialFailed}}},
		"GET /v1/apps/shop":         api.App{Name: "shop", Deployments: []api.Deployment{{Revision: 90}, {Revision: 80}}},
		"POST /v1/apps/shop/deploy": record, "POST /v1/apps/shop/rollback": record,
	})
	newPageClient().visit(t, f, http.MethodPost, at("apps", "shop", "upload"), "key=k&"+zipForm(t, "app.R=a"))
	if want := "/v1/apps/shop/rollback key= /v1/apps/shop/deploy key=k "; calls != want {
		t.Errorf("the upload called %q, want %q", calls, want)
	}
}
