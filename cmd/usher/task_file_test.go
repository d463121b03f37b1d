package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/scheduler/taskspec"
	"github.com/ushercluster/usher/fsm"
)

// TestAsManyTasksAsThereMayBe imports the maximum number of tasks, and checks that one more is rejected in advance.
func TestAsManyTasksAsThereMayBe(t *testing.T) {
	testtier.SkipUnderRace(t, "it parses 10,000 tasks twice, on one goroutine")
	all := taskspec.File{Tasks: map[string]api.TaskSpec{}}
	for i := range fsm.MaxTasks {
		spec := api.TaskSpec{Document: fmt.Sprintf("document-%d", i), Every: api.Duration(time.Hour), Labels: []string{strings.Repeat("x", 60)}}
		if i > 0 {
			spec.Triggers = []string{fmt.Sprintf("after task-%d", i-1)}
		}
		all.Tasks[fmt.Sprintf("task-%d", i)] = taskspec.WithDefaults(spec)
	}
	text, err := all.YAML()
	if err != nil || len(text) < 1<<20 || len(text) > maxTaskFile {
		t.Fatal(len(text), err)
	}
	path := filepath.Join(t.TempDir(), "tasks.yaml")
	if err := os.WriteFile(path, text, 0o600); err != nil {
		t.Fatal(err)
	}
	f, fake := newFixture(t), newFakeAPI(t)
	f.vars["USHER_ADDRESS"] = fake.URL
	for existing, want := range map[string]int{"task-0": 0, "another": exitFailed} {
		fake.on("GET /v1/tasks", api.List[api.Task]{Items: []api.Task{{Name: existing, TaskSpec: all.Tasks["task-0"]}}})
		code, out, errText := f.do("task", "import", path, "--dry-run")
		if code != want || (want != 0) != strings.Contains(out, "a cluster has at most 10000 tasks, and others are removed last") {
			t.Errorf("%s: exit %d, %.300s\n%.300s", existing, code, errText, out)
		}
	}
}

func TestNoneDueText(t *testing.T) {
	paused, all := api.Task{Paused: true}, api.Task{Reason: "month end"}
	for want, tasks := range map[string][]api.Task{
		": there are no tasks": nil, ": paused": {paused, paused}, ": paused, month end": {all, all}, "": {paused, {}},
	} {
		if got := noneDueText(tasks); got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}

func TestDocumentNames(t *testing.T) {
	for name, want := range map[string]bool{
		"sales": true, "Jahresbericht 2030/Größe": true, strings.Repeat("d", 128): true,
		strings.Repeat("d", 129): false, "a\x00b": false, "a\nb": false, "a\x7f": false, "a\u0085": false, "a\xff": false,
	} {
		f, api := newFixture(t), newFakeAPI(t)
		api.fill()
		f.vars["USHER_ADDRESS"] = api.URL
		code, _, err := f.do("task", "add", "nightly", "--every", "1h", "--document", name)
		if sent := api.requests() != ""; want != (code == 0) || want != sent || !want && code != exitUsage {
			t.Errorf("%q: exit %d, sent: %v: %s", name, code, sent, err)
		}
	}
}
