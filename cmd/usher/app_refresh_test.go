package main

import (
	"fmt"
	"net/http"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
	"github.com/ushercluster/usher/fsm"
)

// wantParts checks that the transcript of a command contains each part. A part that begins with "!" must be absent instead.
func wantParts(t *testing.T, got string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if text, absent := strings.CutPrefix(part, "!"); strings.Contains(got, text) == absent {
			t.Errorf("want the transcript to contain %q: %t, got\n%s", text, !absent, got)
		}
	}
}

func TestCommandsAskBeforeAnIncrementalScriptLosesItsOutput(t *testing.T) {
	dir := writeFiles(t, filepath.Join(t.TempDir(), "sales"), map[string]string{"app.R": "run()"})
	server := newFakeAPI(t)
	for route, args := range map[string][]string{
		"POST /v1/apps/sales/deploy":      {"app", "deploy", dir},
		"POST /v1/apps/sales/rollback":    {"app", "rollback", "sales"},
		"POST /v1/libraries/apps/changes": {"file", "put", dir, "apps/sales"},
	} {
		run := func(flags ...string) string {
			server.fill()
			server.on(route, refusedFor(api.Caution{Kind: api.CodeDiscardsOutput, Text: "sales would lose its output", Ask: api.AskAlways}),
				api.PublishLine{Published: &api.Published{Files: 1}})
			return runCommand(t, newFixture(t), server, append(args, flags...)...)
		}
		wantParts(t, run(), "warning: sales would lose its output", "add --yes", "!"+api.ParamDiscardOutput)
		wantParts(t, run("--yes"), api.ParamDiscardOutput, "!add --yes", "warning: sales would lose its output")
	}
}

func TestPutOfAnAppSparesTheOutputOfItsScript(t *testing.T) {
	const settings = "refresh: {script: r.R, every: 1h, incremental: true}"
	f, server := newFixture(t), newFakeAPI(t)
	for _, local := range []map[string]string{
		{"r.R": "run()", "usher-app.yaml": settings},
		{"r.R": "run()", "usher-app.yaml": settings, fsm.OutputFile: "downloaded last week"},
	} {
		server.fill()
		server.on("GET /v1/libraries/apps/files", api.List[api.File]{Items: []api.File{
			{Path: "sales/" + fsm.OutputFile}, {Path: "sales/.app-read-only"}, {Path: "sales/old.R"},
		}})
		server.on("POST /v1/libraries/apps/changes", api.PublishLine{Published: &api.Published{Files: 3}})

		got := runCommand(t, f, server, "file", "put", writeFiles(t, t.TempDir(), local), "apps/sales", "--delete", "--yes")
		wantParts(t, got, `"sales/old.R"`, `!"sales/.app-`)
	}
}

func TestPutOfAllAppsDeletesAWholeAppButNoKeptHistory(t *testing.T) {
	f, server := newFixture(t), newFakeAPI(t)
	server.fill()
	server.on("GET /v1/libraries/apps/files", api.List[api.File]{Items: []api.File{
		{Path: ".kept-output/old/output.tar"}, {Path: "gone/.app-read-only"}, {Path: "gone/app.R"}, {Path: "sales/.app-read-only"},
	}})
	server.on("POST /v1/libraries/apps/changes", api.PublishLine{Published: &api.Published{Files: 3}})

	got := runCommand(t, f, server, "file", "put", writeFiles(t, t.TempDir(), map[string]string{"sales/app.R": "run()"}), "apps", "--delete", "--yes")
	wantParts(t, got, `"gone/.app-read-only"`, `"gone/app.R"`, `!"sales/.app-read-only`, `!".kept-output`)
}

func TestCommandsSayWhichDataOpenPagesHave(t *testing.T) {
	f, server := newFixture(t), newFakeAPI(t)
	for settings, want := range map[string]string{
		"refresh: {script: r.R, every: 1h}":               "open pages keep their data after a run; if the app rereads its files, add live: true",
		"refresh: {script: r.R, every: 1h, live: true}":   "!open pages keep",
		"kind: static\nrefresh: {script: r.R, every: 1h}": "!open pages keep",
		"title: No script":                                "!open pages keep",
	} {
		dir := writeFiles(t, filepath.Join(t.TempDir(), "sales"), map[string]string{"app.R": "run()", "r.R": "run()", "usher-app.yaml": settings})
		server.fill()
		wantParts(t, runCommand(t, f, server, "app", "deploy", dir), "has started", want)
	}

	old := commandtest.Ago(14 * time.Minute)
	app := api.App{
		Name: "sales", Deployments: []api.Deployment{{}}, Refresh: &api.AppRefresh{Running: true, Waiting: true},
		Nodes: []api.AppNode{{Running: []api.AppVersion{{Outdated: true, Data: old}}}},
	}
	server.on("GET /v1/apps", api.Apps{Items: []api.App{app}})
	server.on("GET /v1/apps/sales", app)
	for _, args := range [][]string{{"app", "list"}, {"app", "show", "sales"}} {
		wantParts(t, runCommand(t, f, server, args...), "  DATA OF", old.Format(":04:05"), "one is waiting")
	}
}

func TestAppCommandsSayWhatAChangeLoses(t *testing.T) {
	server := newFakeAPI(t)
	files := writeFiles(t, t.TempDir(), map[string]string{
		"pw": "x", "long": "four", "silent/app.R": "run()",
	})
	idle := api.App{Name: "sales", Document: "apps:sales", Deployments: []api.Deployment{{}}}
	inUse := idle
	inUse.Nodes = []api.AppNode{{Users: 2, Error: "the password is wrong"}}
	inUse.Refresh = &api.AppRefresh{Newest: commandtest.Ago(time.Hour)}
	alone := idle
	alone.Nodes = []api.AppNode{{Users: 2, Running: []api.AppVersion{{Alone: true, Users: 2}}}}

	const endPages = "usher session close for each session in usher session list --app sales"
	for _, tt := range []struct {
		line  string
		app   api.App
		parts []string
	}{
		{"secret set PASSWORD --app sales --file ./pw", inUse, []string{"they still get new data", endPages}},
		{"secret set PASSWORD --app sales --file ./pw", idle, []string{"is set", "!open pages"}},
		{"secret remove PASSWORD --app sales --yes", inUse, []string{"they get no new data", endPages}},
		{"secret set PASSWORD --app sales --file ./pw", alone, []string{"may end 2 open pages", "is set", "!keep the old value"}},
		{"secret remove PASSWORD --app sales", alone, []string{"may end 2 open pages", "add --yes", "!DELETE"}},
		{"secret set PASSWORD --app sales --file ./pw", idle, []string{"the app's log does not hide this value"}},
		{"secret set PASSWORD --app sales --file ./long", idle, []string{"is set", "!does not hide"}},
		{"file move apps/sales apps/shop --yes", idle, []string{"sales keeps its 1 secret"}},
		{"app remove sales --keep-data", inUse, []string{"!deletes the output", "add --yes"}},
		{"app remove sales --yes", inUse, []string{"deletes the output", "--keep-data keeps", "is removed"}},
		{"app remove sales --yes", idle, []string{"is removed", "!deletes the output"}},
		{"app show sales", inUse, []string{"the password is wrong"}},
		{"app deploy ./silent --name sales", idle, []string{"has started", "folder is read-only"}},
	} {
		server.fill()
		server.on("GET /v1/apps/sales", tt.app)
		server.on("GET /v1/libraries/apps/files", api.List[api.File]{Items: []api.File{{Path: "sales/app.R"}}})
		server.on("POST /v1/apps/sales/trial",
			trials(api.Trial{State: api.TrialReady, Folder: api.FolderReadOnly}))
		wantParts(t, runCommand(t, newFixture(t), server, strings.Fields(strings.ReplaceAll(tt.line, "./", files+"/"))...), tt.parts...)
	}
}

func TestAppLogReadsFurtherBackInPages(t *testing.T) {
	var all []api.DocumentLine
	for i := range 2500 {
		all = append(all, api.DocumentLine{Time: time.Unix(1e9, int64(i)).UTC(), Text: fmt.Sprintf("line %d.", i)})
	}

	f, server := newFixture(t), newFakeAPI(t)
	server.fill()
	server.answers["GET /v1/apps/sales/log"] = func(r *http.Request) answer {
		end := len(all)
		if before, err := time.Parse(time.RFC3339Nano, r.FormValue("before")); err == nil {
			end = before.Nanosecond()
		}
		limit, _ := strconv.Atoi(r.FormValue("limit"))
		return answer{status: http.StatusOK, body: api.List[api.DocumentLine]{Items: all[max(0, end-limit):end]}}
	}

	for lines, first := range map[int]int{1: 2499, 1000: 1500, 2001: 499, 9000: 0} {
		var want []string
		for _, line := range all[first:] {
			want = append(want, line.Text)
		}

		transcript := runCommand(t, f, server, "app", "log", "sales", "--lines", strconv.Itoa(lines))
		if got := regexp.MustCompile(`line \d+\.`).FindAllString(transcript, -1); !slices.Equal(got, want) {
			t.Errorf("--lines %d prints %d lines, want those from %d on, in order", lines, len(got), first)
		}
	}
}
