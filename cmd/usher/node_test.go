package main

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// The cluster may replace a drained node before the command has seen that it is empty.
func TestDrainedAndReplaced(t *testing.T) {
	f, client := newFixture(t), newFakeAPI(t)
	client.fill()
	replaced := node1()
	replaced.State, replaced.StateReason, replaced.Modified = peer.StateStandby, fsm.ReasonDrained, drainedAt+1
	client.on("GET /v1/nodes/"+string(id1), drained(&api.Count{Sessions: 1, Revision: drainedAt}), replaced)
	want := "bi-1 is drained after 0s: no session is left, and is on standby now\n"
	if code, out, err := f.do("--address", client.URL, "node", "drain", "bi-1"); code != 0 || out != want {
		t.Errorf("exit %d, %q, %q, want %q", code, out, err, want)
	}
}

func TestDrainWaitsForRuns(t *testing.T) {
	const settledPolls = 4 // an engine is polled at least this often
	const run = "nightly@2030-01-02T02:30:00Z"
	busy, idle := drained(&api.Count{Revision: drainedAt}), drained(&api.Count{Revision: drainedAt})
	busy.Runs = []string{run}
	engine := api.Engine{ID: peer.MakeEngineID(id1, "shiny"), Name: "shiny", State: peer.StateDraining}
	reloading := engine
	reloading.Runs = busy.Runs
	for _, tt := range []struct {
		name, poll string
		flags      []string
		answers    []any
		overdue    bool
	}{
		{"node", "/v1/nodes/" + string(id1), nil, []any{busy, busy, idle}, false},
		{"deadline", "/v1/nodes/" + string(id1), []string{"--deadline", "30m"}, []any{busy}, true},
		{"engine", "/v1/engines/" + string(engine.ID), []string{"--engine", "shiny"}, append(slices.Repeat([]any{reloading}, 2*settledPolls), engine), false},
	} {
		f, client := newFixture(t), newFakeAPI(t)
		client.fill()
		client.on("POST /v1/engines/bi-1/shiny/drain", engine)
		client.on("GET "+tt.poll, tt.answers...)
		now := testNow()
		f.now = func() time.Time { now = now.Add(time.Minute); return now }
		code, out, err := f.do(append([]string{"--address", client.URL, "node", "drain", "bi-1"}, tt.flags...)...)
		if code != 0 || !strings.Contains(err, "1 run left ("+run+")") || strings.Contains(out, "still running: "+run) != tt.overdue {
			t.Errorf("%s: exit %d\n%s%s", tt.name, code, err, out)
		}
		if polls := strings.Count(client.requests(), "GET "+tt.poll); polls < max(2, len(tt.answers)) {
			t.Errorf("%s: the command ended after %d polls", tt.name, polls)
		}
	}
}
