package main

import (
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
)

func trials(all ...api.Trial) api.List[api.Trial] {
	for i := range all {
		all[i].Node = api.Ref{Name: "bi-" + string(rune('1'+i))}
	}
	return api.List[api.Trial]{Items: all}
}

func appLines(from, to int) (l api.List[api.DocumentLine]) {
	for i := from; i <= to; i++ {
		at := commandtest.Ago(time.Duration(9-i) * time.Second)
		l.Items = append(l.Items, api.DocumentLine{Time: at, Node: api.Ref{Name: "bi-1"}, Text: "[1] line " + string(rune('0'+i))})
	}
	return l
}

func (a *fakeAPI) fillApps() {
	e := api.AppsEngine{Node: api.Ref{Name: "bi-1"}, Engine: "apps", Isolation: "files; missing: ports", Rules: []string{"files"}}
	e.StandardKinds, e.OwnHosts = true, true
	app := api.App{
		Name: "sales", Document: "apps:sales", URL: "https://apps.example/sales/",
		Deployments: []api.Deployment{{Revision: 800, At: commandtest.Ago(time.Hour), By: "token ci"}},
		Nodes:       []api.AppNode{{AppsEngine: e, Version: "0a1b2c3d", Error: "version 9f did not start", Processes: 1, Users: 3}},
	}
	a.on("GET /v1/apps", api.Apps{Items: []api.App{app}, Engines: []api.AppsEngine{e}, Without: []api.Ref{{Name: "bi-3"}}})
	a.on("GET /v1/apps/sales", app)
	a.on("GET /v1/apps/sales/log", appLines(1, 3))
	a.on("GET /v1/libraries/apps", api.Library{Name: "apps"})
	a.on("GET /v1/libraries/apps/files", api.List[api.File]{})
	a.on("POST /v1/libraries/apps/uploads", api.Upload{Content: "ab12", Size: 5})
	a.on("POST /v1/apps/sales/deploy", api.PublishLine{Published: &api.Published{Files: 1, At: 812}})
	a.on("POST /v1/apps/sales/rollback", api.PublishLine{Published: &api.Published{Files: 1, At: 813}})
	a.on("POST /v1/apps/sales/remove", api.PublishLine{Published: &api.Published{Files: 1, At: 814}})
	a.on("POST /v1/apps/sales/trial",
		trials(api.Trial{State: api.TrialWaiting, Detail: "the files have not arrived"}), // A deployment first asks for written files.
		trials(api.Trial{State: api.TrialWaiting, Detail: "the files have not arrived"}),
		trials(api.Trial{State: api.TrialStarting, Output: []string{"Installed 3 packages"}}),
		trials(api.Trial{State: api.TrialReady, Version: "0a1b2c3d"}, api.Trial{State: api.TrialSkipped, Detail: "the node is down"}))
	a.on("GET /v1/apps/sales/secrets", api.List[api.Secret]{Items: []api.Secret{{Name: "PASSWORD", At: commandtest.Ago(time.Hour)}}})
	a.on("PUT /v1/apps/sales/secrets/PASSWORD", api.Secret{Name: "PASSWORD"})
	a.on("DELETE /v1/apps/sales/secrets/PASSWORD", api.Nothing{})
}

func TestAppCommandsReportTheTrialAndExitAccordingly(t *testing.T) {
	dir, f, server := t.TempDir(), newFixture(t), newFakeAPI(t)
	for name, text := range map[string]string{
		"sales/app.R": "run()", "sales/.git/HEAD": "x", "bad/usher-app.yaml": "keep: many", "pw": "hunter2",
		"site/index.html": "hello", "two/a.py": "import streamlit", "two/b.py": "import streamlit",
		"pages/Home.py": "import streamlit", "pages/.Rhistory": "x",
	} {
		name = filepath.Join(dir, name)
		testkit.OK(t, os.MkdirAll(filepath.Dir(name), 0o700))
		commandtest.PutFile(t, name, text, 0o600)
	}
	clock := commandtest.Now()
	var text strings.Builder
	run := func(line string, answers ...any) {
		server.fill()
		if len(answers) > 0 {
			server.on(answers[0].(string), answers[1:]...)
		}
		text.WriteString(runCommand(t, f, server, strings.Fields(strings.ReplaceAll(line, "./", dir+"/"))...) + "\n")
	}
	const deploy, trial = "app deploy ./sales", "POST /v1/apps/sales/trial"
	ready := api.Trial{State: api.TrialReady, Version: "0a1b2c3d"}
	failed := api.Trial{State: api.TrialFailed, Detail: "exit status 1", Output: []string{"there is no package called ‘DT’\x1b[2J"}}
	run(deploy)
	run(deploy, trial, trials(ready, failed, failed))
	run(deploy+" --output json", trial, trials(failed))
	run(deploy, trial, refused(409, api.CodeConflict, "another deployment has changed app sales in the meantime", "repeat yours"))
	run(deploy, "GET /v1/apps", api.Apps{Without: []api.Ref{{Name: "bi-1"}}})
	run(deploy, "GET /v1/libraries/apps", refused(404, api.CodeNotFound, `there is no library "apps"`, ""))
	server.on("PUT /v1/applications/apps", api.Application{Name: "apps"})
	server.on("PUT /v1/libraries/apps", api.Library{Name: "apps"})
	run(deploy+" --host apps.example", "GET /v1/apps", api.Apps{Engines: []api.AppsEngine{{Node: api.Ref{Name: "bi-1"}, Unclaimed: "payroll"}}})
	run(deploy + " --host apps.example")
	run(deploy+" --host b.example", "GET /v1/applications/apps", api.Application{ApplicationSpec: api.ApplicationSpec{Hosts: []string{"a"}}})
	for _, line := range []string{
		"app deploy ./bad", "app deploy ./pw", deploy + " --name _x", deploy + " --https", "app rollback sales",
		"token create ci --app sales", "token create ci --app *", "secret set PASSWORD --app sales --file ./pw",
		"secret list --app sales", "secret remove PASSWORD --app sales --yes",
	} {
		run(line)
	}
	run("app log sales --follow --lines 2", "GET /v1/apps/sales/log", appLines(1, 3), appLines(2, 5), appLines(2, 5),
		refused(http.StatusNotFound, api.CodeNotFound, "there is no app", ""))

	run("app rollback sales", trial, trials(api.Trial{State: api.TrialFailed, Detail: "exit status 1"}))

	// A deployment that follows a failed one undoes it first.
	server.fill()
	server.on("GET /v1/apps/sales", api.App{Name: "sales", Deployments: []api.Deployment{{Revision: 800}, {Revision: 700}}})
	server.on(trial, trials(failed))
	text.WriteString(runCommand(t, f, server, "app", "deploy", dir+"/sales") + "\n")

	run("app deploy ./site --name sales", "GET /v1/apps", api.Apps{Engines: []api.AppsEngine{{StandardKinds: true}}})
	run("app deploy ./two --name sales", "GET /v1/apps", api.Apps{Engines: []api.AppsEngine{{StandardKinds: true}}})
	run("app deploy ./site --name sales --yes", trial, trials(ready))
	run("app deploy ./pages --name sales", trial, trials(api.Trial{
		State: api.TrialReady, Version: "0a1b2c3d", Warning: "a session fails", Output: []string{"KeyError: 'user'"},
	}))
	run(deploy + " --own-host Sales.example")
	ownHost := func(https, flags string, ordered ...api.DoorCertificate) {
		apps := api.Application{Name: "apps", ApplicationSpec: api.ApplicationSpec{Hosts: []string{"apps.corp.internal"}, Engines: []string{"apps"},
			Settings: map[string]string{"door.document_hosts": "hr.example=hr,old.example=sales", "door.https": https},
		}}
		type certificates = api.List[api.DoorCertificate]
		server.fill()
		server.on("GET /v1/whoami", api.Whoami{Role: "admin"})
		server.on("GET /v1/cluster", api.Cluster{FeatureLevel: 12})
		server.on("GET /v1/applications", api.List[api.Application]{Items: []api.Application{apps}})
		server.on("GET /v1/applications/apps", apps)
		server.on("GET /v1/certificates", certificates{}, certificates{Items: ordered})
		server.on("POST /v1/ca/doors/sales.internal", api.PrivateCA{Root: api.PrivateRoot{Fingerprint: "AB:CD"}})
		server.on("PUT /v1/settings/acme.accept_terms", api.Setting{})
		text.WriteString(runCommand(t, f, server, strings.Fields("app deploy "+dir+"/sales --own-host "+flags)...) + "\n")
	}
	for _, host := range []string{"Sales.example", "HR.example", "apps.corp.internal"} {
		ownHost("false", host)
	}
	ownHost("true", "sales.internal")
	ownHost("true", "sales.internal --yes", api.DoorCertificate{Name: "sales.internal", Issuer: "usher"})
	ownHost("true", "sales.example.org --accept-terms", api.DoorCertificate{Name: "sales.example.org", Error: "no such host"})
	run(deploy + " --own-host https://sales.example")
	recorded := api.App{Name: "sales", Deployments: []api.Deployment{
		{Number: 7, Revision: 800, At: commandtest.Ago(time.Hour), By: "user:ada", Result: "failed"},
		{Number: 6, Revision: 700, At: commandtest.Ago(9 * time.Hour), By: "user:ben", Result: "started", Data: commandtest.Ago(time.Hour)},
	}}
	for _, line := range []string{"show sales", "rollback sales --to 6", "rollback sales --to 5", "rollback sales --data",
		"rollback sales --to 7 --data", "rollback sales --to 6 --data", "rollback sales --to 6 --data --yes",
		"remove sales", "remove sales --yes", "remove sales --keep-data --yes"} {
		run("app "+line, "GET /v1/apps/sales", recorded)
	}

	for _, line := range []string{"app rollback sales", "app rollback sales --yes"} {
		detaches := api.Caution{Kind: api.CodeDetachesData, Text: "the earlier version lacks data: true, says " + line, Ask: api.AskAlways}
		run(line, "POST /v1/apps/sales/rollback", refusedFor(detaches), api.PublishLine{Published: &api.Published{Files: 1}})
	}
	run("app rollback sales", trial, trials(ready, api.Trial{State: api.TrialWaiting}), trials(ready))

	hasPages := api.Trial{State: api.TrialReady, Version: "0a1b2c3d", OlderPages: 2}
	run(deploy, trial, trials(hasPages, ready, hasPages))
	twoVersions := api.App{Name: "sales", Deployments: []api.Deployment{{At: commandtest.Ago(time.Minute)}}, Nodes: []api.AppNode{{
		AppsEngine: api.AppsEngine{Node: api.Ref{Name: "bi-1"}}, Version: "0a1b2c3d", Processes: 3, Users: 5,
		Running: []api.AppVersion{
			{Version: "0a1b2c3d", Processes: 1, Users: 1, Started: commandtest.Ago(time.Minute)},
			{Version: "9f8e7d6c", Outdated: true, Processes: 2, Users: 4, Started: commandtest.Ago(3 * time.Hour)},
		},
	}}}
	run("app show sales", "GET /v1/apps/sales", twoVersions)
	run("app list", "GET /v1/apps", api.Apps{Items: []api.App{twoVersions}})

	// A script is warned of the API's question, and goes on.
	question := refusedFor(api.Caution{Kind: api.CodeNeedsConsent, Text: "this replaces app sales", Ask: api.AskPerson}).body.(*api.Problem)
	run(deploy, "POST /v1/apps/sales/deploy", answer{status: 409, body: question}, api.PublishLine{Published: &api.Published{Files: 1, At: 812}})

	// An engine that disappears during its trial is no success.
	f.Now = func() time.Time { clock = clock.Add(time.Minute); return clock }
	run("app rollback sales", trial, trials(ready, api.Trial{State: api.TrialStarting}), trials(ready))
	varying := regexp.MustCompile(`"(id|changed)":"[^"]*"`)
	commandtest.Golden(t, "app.txt", varying.ReplaceAllString(strings.ReplaceAll(text.String(), dir, "."), `"$1":"..."`))
}

func TestDeploymentFollowsOnlyLinksInsideItsFolder(t *testing.T) {
	dir, f, server := t.TempDir(), newFixture(t), newFakeAPI(t)
	testkit.OK(t, os.MkdirAll(filepath.Join(dir, "sales", "src"), 0o700))
	for _, name := range []string{"private", "sales/app.R", "sales/src/utils.R", "sales/keys.txt", "sales/src/people.csv"} {
		commandtest.PutFile(t, filepath.Join(dir, name), "run()", 0o600)
	}
	commandtest.PutFile(t, filepath.Join(dir, "sales", ".usherignore"), "keys.txt\n/src/people.csv", 0o600)
	for name, target := range map[string]string{
		"copy.R": "src/utils.R", "lib": "src", "outside": "../private", "broken": "nothing", "src/circle": "..",
		"public.txt": "keys.txt",
	} {
		if err := os.Symlink(target, filepath.Join(dir, "sales", name)); err != nil {
			t.Skipf("this user cannot create links: %v", err)
		}
	}

	server.fill()
	got := strings.ReplaceAll(runCommand(t, f, server, "app", "deploy", filepath.Join(dir, "sales")), filepath.Join(dir, "sales"), "")
	for text, want := range map[string]bool{
		`"copy.R"`: true, `"lib/utils.R"`: true, `"outside"`: false, `"public.txt"`: false, "skipped /public.txt,": true,
		"skipped /outside,": true, "skipped /broken,": true, "skipped /src/circle,": true, "skipped /lib/circle,": true,
		`"lib/people.csv"`: false,
	} {
		if strings.Contains(filepath.ToSlash(got), text) != want {
			t.Errorf("want the requests and the output to contain %s: %t, got\n%s", text, want, got)
		}
	}
}

func TestDeploymentShowsItsScriptAndFailsWithIt(t *testing.T) {
	dir, f, server := filepath.Join(t.TempDir(), "sales"), newFixture(t), newFakeAPI(t)
	testkit.OK(t, os.MkdirAll(filepath.Join(dir, "output"), 0o700))
	for _, name := range []string{"app.R", "r.R", "output/local.csv"} {
		commandtest.PutFile(t, filepath.Join(dir, name), "run()", 0o600)
	}

	const id = "refresh-sales@2026-01-01T00:00:00Z"
	for _, c := range []struct {
		cron, state string
		code        int
		want        []string
	}{
		{"0 5 * * *", "succeeded", 0, []string{"reading the table", "has started", "next refresh: paused, by task refresh-sales", "script makes it"}},
		{"0 5 * * *", "failed", 1, []string{"reading the table", "its script did not succeed: exit status 1; users keep the data of"}},
		{"0 25 * * *", "", 1, []string{"usher-app.yaml: refresh: cron", "nothing was uploaded"}},
	} {
		commandtest.PutFile(t, filepath.Join(dir, "usher-app.yaml"), "refresh: {script: r.R, cron: "+c.cron+"}", 0o600)
		server.fill()
		server.on("POST /v1/apps/sales/deploy", api.PublishLine{Published: &api.Published{Files: 1, At: 812, Run: id}})
		server.on("GET /v1/occurrences/"+id, api.Occurrence{ID: id, State: c.state, Attempt: 1, Error: "exit status 1"})
		server.on("GET /v1/occurrences/"+id+"/output", api.Output{Text: "reading the table\n", Done: true})
		server.on("GET /v1/apps/sales", api.App{
			Name: "sales", Deployments: []api.Deployment{{Revision: 800}},
			Refresh: &api.AppRefresh{Task: "refresh-sales", Paused: true, Served: commandtest.Ago(time.Hour)},
		})

		f.Vars["USHER_ADDRESS"] = server.URL
		code, out, errs := f.Do("app", "deploy", dir)
		for _, want := range c.want {
			if code != c.code || !strings.Contains(out+errs, want) || strings.Contains(out, "reading the table") {
				t.Errorf("got %d, %q and %q, want %d, %q, and the script's lines only on standard error", code, out, errs, c.code, want)
			}
		}
	}
}
