package main

import (
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
)

func TestChangeThatEndsPagesIsAnnouncedWithoutAQuestion(t *testing.T) {
	const request, warning = "PUT /v1/settings/sign_in.provider", "warning: this ends 3 open pages"
	f, server, made := newFixture(t), newFakeAPI(t), false
	server.fill()
	server.answers[request] = func(r *http.Request) answer {
		if r.Header.Get(api.HeaderAnnounce) != "" {
			return refusedFor(api.Caution{Kind: api.CodeEndsPages, Text: api.Endings{Pages: 3}.String()})
		}
		made = true
		return answer{status: 200, body: struct{}{}}
	}
	f.Vars["USHER_ADDRESS"], f.Terminal.In, f.Stdin = server.URL, true, strings.NewReader("")
	code, _, stderr := f.Do("setting", "set", "sign_in.provider", "other")
	server.requests() // taking the server's lock makes it safe to read made
	if !made || code != command.ExitDone || !strings.Contains(stderr, warning) {
		t.Errorf("changed: %t, exit %d, %s; want a change and %q", made, code, stderr, warning)
	}
}

func TestOpenPagesAreCountedBeforeTheQuestion(t *testing.T) {
	file, ends := filepath.Join(t.TempDir(), "cluster.yaml"), api.Endings{Pages: 3}
	testkit.OK(t, os.WriteFile(file, []byte("grants: {}\n"), 0o600))
	for _, line := range [][]string{
		{"user", "sign-out", "ada"}, {"user", "remove", "night"}, {"application", "remove", "grafana"}, {"node", "remove", "bi-1"},
		{"grant", "remove", "finance"}, {"cluster", "apply", file},
	} {
		f, server := newFixture(t), newFakeAPI(t)
		server.fill()
		server.on("GET /v1/grants/finance", api.Grant{Name: "finance", Ends: ends})
		server.on("POST /v1/cluster/apply", api.ClusterPlan{Changes: []api.ClusterChange{{Action: api.ChangeRemove}}, Ends: ends})
		server.on("GET /v1/sessions", api.List[api.Session]{Items: []api.Session{{WebSockets: 2}, {InFlight: 3}, {}}})
		f.Vars["USHER_ADDRESS"], f.Terminal.In, f.Stdin = server.URL, true, strings.NewReader("n\n")
		_, _, stderr := f.Do(line...)
		if before, _, asked := strings.Cut(stderr, "[y/N]"); !asked || !strings.Contains(before, " 3 open pages") {
			t.Errorf("%s printed %q, want 3 open pages, and then the question", line, stderr)
		}
	}
}

func TestDeadlineOfAnEngineMovesSavedSessionsAndClosesOthers(t *testing.T) {
	f, server := newFixture(t), newFakeAPI(t)
	busy := api.Engine{ID: node1().Engines[0].ID, State: "draining", Sessions: 2, Runs: []string{"nightly"}}
	empty := busy
	empty.Sessions = 0
	saved := api.Session{ID: "saved", WebSockets: 1, State: &api.SessionState{Save: api.StateSaved}}
	server.on("POST /v1/engines/bi-1/shiny/drain", busy)
	server.on("GET /v1/engines/"+string(busy.ID), append(slices.Repeat([]any{busy}, 3), empty)...)
	server.on("GET /v1/sessions", api.List[api.Session]{Items: []api.Session{saved, {ID: "plain"}}})
	server.on("POST /v1/sessions/saved/move", api.MovedSession{})
	server.on("DELETE /v1/sessions/plain", struct{}{})
	now := f.Now()
	f.Now = func() time.Time { now = now.Add(time.Minute); return now }
	got := runCommand(t, f, server, "node", "drain", "bi-1", "--engine", "shiny", "--deadline", "1s")
	for _, want := range []string{"exit 0", "may end 1 open page", "POST /v1/sessions/saved/move", "DELETE /v1/sessions/plain"} {
		if !strings.Contains(got, want) || strings.Contains(got, "DELETE /v1/sessions/saved") {
			t.Errorf("%s\nwant %q, and the saved session not closed", got, want)
		}
	}
}
