package console

import (
	"net/http"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestSurvives(t *testing.T) {
	library := func(files int, complete ...bool) []api.Library {
		l := api.Library{Name: "documents", Files: files}
		for _, c := range complete {
			l.Whole += b2i(c)
		}
		return []api.Library{l}
	}
	for _, tt := range []struct {
		name              string
		voters, reachable int
		libraries         []api.Library
		want              string
	}{
		{"one server", 1, 1, nil, "would not survive"},
		{"two", 2, 2, nil, "would stop all changes"},
		{"three, of which one is away", 3, 2, nil, "would stop all changes"},
		{"three, of which two are away", 3, 1, nil, "have stopped"},
		{"three", 3, 3, nil, "would survive one lost disk"},
		{"five", 5, 5, library(1, true, true, true), "would survive 2 lost disks"},
		{"five, with two copies of files", 5, 5, library(1, true, true), "would survive one lost disk"},
		{"one copy is whole", 3, 3, library(1, true, false), "Files could be lost"},
		{"an empty library", 3, 3, library(0), "would survive one lost disk"},
	} {
		v := &request{Cluster: api.Status{Servers: api.Servers{Voters: tt.voters, Reachable: tt.reachable}}}
		if got := v.survives(tt.libraries).Title; !strings.Contains(got, tt.want) {
			t.Errorf("%s: %q, want %q", tt.name, got, tt.want)
		}
	}
}

// The page that says to bring voters back online also shows which voters are unreachable.
func TestServersThatAreAway(t *testing.T) {
	f := testCluster()
	status := f["GET /v1/status"].(api.Status)
	status.Servers.Reachable--
	gone := testNode(status.Raft.Voters[1].Name, 0, 0, 0)
	gone.Status = peer.StatusFailed
	count := func(f fakeAPI) int {
		return strings.Count(visitPage(t, f, http.MethodGet, "/console/safety", "").Body.String(), "does not answer")
	}
	if n := count(f.with(fakeAPI{"GET /v1/status": status, "GET /v1/nodes/" + gone.Name: gone})) - count(testCluster()); n != 1 {
		t.Errorf("%d servers are said not to answer", n)
	}
}
