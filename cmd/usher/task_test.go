package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/scheduler/taskspec"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/fsm"
)

func TestRunIsFoundByItsDueTime(t *testing.T) {
	by := func(nano int) api.Occurrence {
		due := time.Date(2030, 1, 2, 3, 4, 5, nano, time.UTC)
		return api.Occurrence{
			ID: "nightly@" + due.Format(time.RFC3339Nano), Task: "nightly", Due: due, Asked: due, State: "pending", Manual: true,
		}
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
			f.Vars["USHER_ADDRESS"] = client.URL
			client.on("GET /v1/occurrences", api.List[api.Occurrence]{Items: tt.runs})
			client.on("GET /v1/occurrences/"+tt.ask, by(7))
			client.on("GET /v1/occurrences/"+tt.ask+"/output", api.Output{Text: "hello", Done: true})
			code, _, err := f.Do("task", command, tt.name)
			if (code == 0) != (tt.err == "") || !strings.Contains(err, tt.err) {
				t.Errorf("task %s %s: exit %d, %q; want the error %q", command, tt.name, code, err, tt.err)
			}
			if received := client.requests(); tt.ask != "" && !strings.Contains(received, "GET /v1/occurrences/"+tt.ask) {
				t.Errorf("task %s %s sent:\n%s\nwant a request for %s", command, tt.name, received, tt.ask)
			}
		}
	}
}

func TestTaskNameMayContainAnAtSign(t *testing.T) {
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
				if code, _, err := f.Do("--address", client.URL, "task", command, name); code != 0 {
					t.Errorf("task %s %s: exit %d, %s; want exit 0", command, name, code, err)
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
		code, _, messages := f.Do("--address", client.URL, "task", "add", "nightly", "--document", "sales", "--every", "1h")
		if code != 0 || strings.Contains(messages, "warning: no engine") != (nodes == nil) {
			t.Errorf("task add with the eligible nodes %v: exit %d, %q; want exit 0, and a warning only without nodes",
				nodes, code, messages)
		}
	}
}

func TestTaskImportChecksTheTaskLimitInAdvance(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	testtier.SkipUnderRace(t, "it parses 10,000 tasks twice, on one goroutine")
	all := taskspec.File{Tasks: map[string]api.TaskSpec{}}
	for i := range fsm.MaxTasks {
		spec := api.TaskSpec{
			Document: fmt.Sprintf("document-%d", i), Every: api.Duration(time.Hour), Labels: []string{strings.Repeat("x", 60)},
		}
		if i > 0 {
			spec.Triggers = []string{fmt.Sprintf("after task-%d", i-1)}
		}
		all.Tasks[fmt.Sprintf("task-%d", i)] = taskspec.WithDefaults(spec)
	}
	text, err := all.YAML()
	if err != nil || len(text) < 1<<20 || len(text) > command.MaxTaskFile {
		t.Fatalf("YAML() = %d bytes, %v; want between 1 MiB and %d bytes", len(text), err, command.MaxTaskFile)
	}
	path := filepath.Join(t.TempDir(), "tasks.yaml")
	testkit.OK(t, os.WriteFile(path, text, 0o600))
	f, fake := newFixture(t), newFakeAPI(t)
	f.Vars["USHER_ADDRESS"] = fake.URL
	for existing, want := range map[string]int{"task-0": 0, "another": command.ExitFailed} {
		fake.on("GET /v1/tasks", api.List[api.Task]{Items: []api.Task{{Name: existing, TaskSpec: all.Tasks["task-0"]}}})
		code, out, errText := f.Do("task", "import", path, "--dry-run")
		if code != want ||
			(want != 0) != strings.Contains(out, "a cluster can have at most 10000 tasks, and an import adds tasks before it removes any") {
			t.Errorf("task import with the existing task %s: exit %d, want %d: %.300s\n%.300s", existing, code, want, errText, out)
		}
	}
}

func TestTaskAddRejectsInvalidDocumentNames(t *testing.T) {
	for name, want := range map[string]bool{
		"sales": true, "Jahresbericht 2030/Größe": true, strings.Repeat("d", 128): true,
		strings.Repeat("d", 129): false, "a\x00b": false, "a\nb": false, "a\x7f": false, "a\u0085": false, "a\xff": false,
	} {
		f, api := newFixture(t), newFakeAPI(t)
		api.fill()
		f.Vars["USHER_ADDRESS"] = api.URL
		code, _, err := f.Do("task", "add", "nightly", "--every", "1h", "--document", name)
		if sent := api.requests() != ""; want != (code == 0) || want != sent || !want && code != command.ExitUsage {
			t.Errorf("task add --document %q: exit %d, sent: %v, %s; want accepted: %v", name, code, sent, err, want)
		}
	}
}

func TestResumeAllResumesOnlyTasksPausedByARestore(t *testing.T) {
	f, client := newFixture(t), newFakeAPI(t)
	client.fill()
	client.on("GET /v1/tasks", api.List[api.Task]{Items: []api.Task{
		{Name: "bill", Paused: true, Reason: fsm.ReasonRestored}, {Name: "old", Paused: true, Reason: "retired"},
	}})
	client.on("POST /v1/tasks/bill/resume", api.Task{Name: "bill"})
	code, _, err := f.Do("--address", client.URL, "task", "resume", "--all")
	received := client.requests()
	if code != 0 || !strings.Contains(received, "/bill/resume") || strings.Contains(received, "/old/resume") {
		t.Errorf("task resume --all: exit %d, %s, requests:\n%s\nwant only bill resumed", code, err, received)
	}
}
