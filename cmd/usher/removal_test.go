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
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestCommandsThatEndAReplicaWaitForItsFilesOrAbandonThem(t *testing.T) {
	file := filepath.Join(t.TempDir(), "cluster.yaml")
	testkit.OK(t, os.WriteFile(file, []byte("nodes: {}\n"), 0o600))

	for _, tt := range []struct {
		request string
		line    []string
	}{
		{"DELETE /v1/nodes/" + string(id1), []string{"node", "remove", "bi-1", "--yes"}},
		{"DELETE /v1/nodes/" + string(id1), []string{"leave", "--yes"}},
		{"PATCH /v1/nodes/bi-1", []string{"node", "set", "bi-1", "--tags", ""}},
		{"PUT /v1/libraries/" + library1().Name, []string{"library", "set", library1().Name, "--tag", "new"}},
		{"POST /v1/cluster/apply", []string{"cluster", "apply", file, "--yes"}},
	} {
		for flag, want := range map[string][]string{
			"--abandon-files=false": {"", api.FilesKeep, api.FilesKeep},
			"--abandon-files":       {api.FilesAbandon},
		} {
			f, server := newFixture(t), newFakeAPI(t)
			server.fill()

			var got []string
			isPlanned := tt.line[0] != "cluster"
			server.answers[tt.request] = func(r *http.Request) answer {
				if !isPlanned {
					isPlanned = true
					return answer{status: 200, body: api.ClusterPlan{Changes: []api.ClusterChange{{Action: api.ChangeUpdate}}}}
				}
				if got = append(got, r.Header.Get(api.HeaderFiles)); len(got) < len(want) {
					return refusedFor(api.Caution{Kind: api.CodeFilesPending, Text: "only node bi-1 has 7 files"})
				}
				return answer{status: 200, body: struct{}{}}
			}

			said := runCommand(t, f, server, append(slices.Clone(tt.line), flag)...)
			if !slices.Equal(got, want) {
				t.Errorf("%q with %s sent the consents %q, want %q:\n%s", tt.line, flag, got, want, said)
			}
			expectParts(t, tt.line[0], said, []string{"exit 0", "only node bi-1 has 7 files"}[:min(len(want), 2)], nil)
		}
	}
}

func TestDrainUntilRestartWaitsForRunsBeyondItsDeadline(t *testing.T) {
	idle := api.Node{ID: "a", Name: "a", Status: peer.StatusAlive, State: peer.StateDraining, Count: &api.Count{}}
	idle.Restart = &api.PlannedRestart{}
	busy := idle
	busy.Runs = []string{"load@2030-01-31T06:00:00Z"}

	for flag, isLeftRunning := range map[string]bool{"--until-restart": false, "--until-restart=false": true} {
		f, server := newFixture(t), newFakeAPI(t)
		clock := f.Now()
		f.Now = func() time.Time {
			clock = clock.Add(time.Minute)
			return clock
		}
		server.on("GET /v1/cluster", api.Cluster{FeatureLevel: fsm.FeatureLevel})
		server.on("GET /v1/nodes", api.List[api.Node]{Items: []api.Node{idle}})
		server.on("GET /v1/nodes/a", busy, busy, busy, busy, idle)
		server.on("POST /v1/nodes/a/drain", busy)

		said := runCommand(t, f, server, "node", "drain", "a", "--deadline", "1s", flag)
		if !strings.Contains(said, "exit 0") || strings.Contains(said, "still running") != isLeftRunning {
			t.Errorf("with %s:\n%s\nwant exit 0, with a run still running: %t", flag, said, isLeftRunning)
		}
	}
}

func TestTaskCommandsShowTheFailedPartOfASpreadRun(t *testing.T) {
	part := func(id, node, state string) api.Occurrence {
		return api.Occurrence{ID: id, Task: "sync", State: state, Of: "sync@1", Only: &api.Place{Node: api.Ref{Name: node}}}
	}
	task := api.Task{Name: "sync", Last: new(part("sync@1", "bi-1", "failed"))}
	task.Failed = &api.TaskFailures{Omitted: 1, Runs: []api.FailedRun{{ID: "sync@1", State: "failed", Nodes: []string{"bi-1"}}}}

	f, server := newFixture(t), newFakeAPI(t)
	server.on("GET /v1/tasks", api.List[api.Task]{Items: []api.Task{task}})
	server.on("GET /v1/tasks/sync", task)
	server.on("GET /v1/occurrences", api.List[api.Occurrence]{Items: []api.Occurrence{part("sync@2", "bi-2", "succeeded")}})
	server.on("GET /v1/occurrences/sync@1/output", api.Output{Text: "no such table"})

	expectParts(t, "list", runCommand(t, f, server, "task", "list"), []string{"failed on bi-1 (2 runs)"}, nil)
	expectParts(t, "show", runCommand(t, f, server, "task", "show", "sync"), []string{"NEEDS ATTENTION", "1 earlier failure left out"}, nil)
	expectParts(t, "output", runCommand(t, f, server, "task", "output", "sync"), []string{"no such table", "the part on bi-1"}, nil)
}
