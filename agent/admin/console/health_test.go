package console

import (
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/api"
)

func TestPagesSayWhatUsersGot(t *testing.T) {
	all := testCluster().with(testRest())
	status, nodes := all["GET /v1/status"].(api.Status), all["GET /v1/nodes"].(api.List[api.Node])
	engines, sessions := all["GET /v1/engines"].(api.List[api.Engine]), all["GET /v1/sessions"].(api.List[api.Session])

	nodes.Items = slices.Clone(nodes.Items)
	nodes.Items[0].Engines[0].Failing, engines.Items[0].Failing = true, true
	engines.Items[0].Application = "default"
	warned := status
	warned.Counts.EnginesFailing = 1
	failing := fakeAPI{
		"GET /v1/status": warned, "GET /v1/nodes": nodes, "GET /v1/engines": engines,
		"GET /v1/application-status": api.List[api.ApplicationStatus]{
			Items: []api.ApplicationStatus{{Name: "default", Engines: 2, Healthy: 1, Failing: 1}},
		},
	}

	noQuorum, onlyTasks, busy := status, status, status
	noQuorum.Quorum, noQuorum.Servers.Survives = false, 0
	onlyTasks.Alarms, onlyTasks.Counts.Engines, onlyTasks.NewUsers = nil, 0, &api.NewUsers{}
	busy.Counts.Sessions, sessions.Totals = 77, &api.Totals{All: 2, Rows: 2}
	sessions.Missing, sessions.Age = nil, 0

	for _, c := range []struct {
		path           string
		api            fakeAPI
		want, unwanted string
	}{
		{"/console/", failing, ", failing", "2 of 2 healthy"},
		{"/console/", failing, "1 of 2 failing", `data-now="now"`},
		{"/console/applications/default", failing, ", failing", `data-now="now"`},
		{"/console/", fakeAPI{"GET /v1/status": onlyTasks}, "No problems.", "being refused"},
		{"/console/nodes", fakeAPI{"GET /v1/status": noQuorum}, "It has no quorum", "If one more voter fails"},
		{"/console/sessions?search=ada", fakeAPI{"GET /v1/status": busy, "GET /v1/sessions": sessions}, "77 sessions are open", "2 sessions are"},
	} {
		got := visitPage(t, all.with(c.api), http.MethodGet, c.path, "").Body.String()
		if !strings.Contains(got, c.want) || strings.Contains(got, c.unwanted) {
			t.Errorf("%s: want %q and not %q in the page", c.path, c.want, c.unwanted)
		}
	}
}
