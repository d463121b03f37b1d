package main

import (
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// The due time that the history shows identifies a run.
func TestRunsByTheTimesInTheHistory(t *testing.T) {
	by := func(nano int) api.Occurrence {
		due := time.Date(2030, 1, 2, 3, 4, 5, nano, time.UTC)
		return api.Occurrence{ID: "nightly@" + due.Format(time.RFC3339Nano), Task: "nightly", Due: due, Asked: due, State: "pending", Manual: true}
	}
	later := by(0)
	later.Due = later.Due.Add(time.Minute)
	later.ID = "nightly@2030-01-02T03:05:05Z"
	tests := []struct {
		name string
		runs []api.Occurrence // latest first
		ask  string           // the ID of the run that must be requested, or "" if none matches
		err  string
	}{
		{"nightly@2030-01-02T03:04:05Z", []api.Occurrence{later, by(7)}, by(7).ID, ""},
		{"nightly@2030-01-02 03:04:05Z", []api.Occurrence{later, by(7)}, by(7).ID, ""},
		{"nightly", []api.Occurrence{later}, later.ID, ""},
		{"nightly", nil, "", "task nightly has not run yet"},
		{"nightly@2030-01-02T03:04:05Z", []api.Occurrence{later}, "", "no run of task nightly was due at 2030-01-02T03:04:05Z"},
		{"nightly@2030-01-02T03:04:05Z", []api.Occurrence{by(8), by(7)}, "", "2 runs of task nightly were due in that second\nnext: specify one of them: " + by(8).ID + ", " + by(7).ID},
	}
	for _, tt := range tests {
		for _, command := range []string{"explain", "output"} {
			f, client := newFixture(t), newFakeAPI(t)
			f.vars["USHER_ADDRESS"] = client.URL
			client.on("GET /v1/occurrences", api.List[api.Occurrence]{Items: tt.runs})
			client.on("GET /v1/occurrences/"+tt.ask, by(7))
			client.on("GET /v1/occurrences/"+tt.ask+"/output", api.Output{Text: "hello", Done: true})
			code, _, err := f.do("task", command, tt.name)
			if (code == 0) != (tt.err == "") || !strings.Contains(err, tt.err) {
				t.Errorf("%s %s: exit %d, %s", command, tt.name, code, err)
			}
			if received := client.requests(); tt.ask != "" && !strings.Contains(received, "GET /v1/occurrences/"+tt.ask) {
				t.Errorf("%s %s asked\n%s", command, tt.name, received)
			}
		}
	}
}

func TestTaskNameWithAnAt(t *testing.T) {
	due := time.Date(2030, 1, 2, 3, 4, 5, 0, time.UTC)
	for _, task := range []string{"mail@sales", "a@b@2030", "close@2030-01-31"} {
		run := api.Occurrence{ID: task + "@2030-01-02T03:04:05Z", Task: task, Due: due, State: "pending"}
		for _, name := range []string{task, run.ID} {
			for _, command := range []string{"explain", "output", "cancel"} {
				f, client := newFixture(t), newFakeAPI(t)
				client.on("GET /v1/occurrences", api.List[api.Occurrence]{Items: []api.Occurrence{run}})
				client.on("GET /v1/occurrences/"+run.ID, run)
				client.on("GET /v1/occurrences/"+run.ID+"/output", api.Output{Done: true})
				client.on("POST /v1/occurrences/"+run.ID+"/cancel", run)
				if code, _, err := f.do("--address", client.URL, "task", command, name); code != 0 {
					t.Errorf("%s %s: exit %d, %s", command, name, code, err)
				}
			}
		}
	}
}

func TestTaskAddWarnsOfAReloadWithoutAnEngine(t *testing.T) {
	for _, nodes := range [][]api.Ref{nil, {{Name: "n1"}}} {
		f, client := newFixture(t), newFakeAPI(t)
		client.on("PUT /v1/tasks/nightly", api.Task{Name: "nightly"})
		client.on("POST /v1/tasks/preview", api.TaskPreview{Nodes: nodes})
		code, _, messages := f.do("--address", client.URL, "task", "add", "nightly", "--document", "sales", "--every", "1h")
		if code != 0 || strings.Contains(messages, "warning: no engine") != (nodes == nil) {
			t.Errorf("with nodes %v: exit %d, %q", nodes, code, messages)
		}
	}
}
