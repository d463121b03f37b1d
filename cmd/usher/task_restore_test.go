package main

import (
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/scheduler"
	"github.com/ushercluster/usher/fsm"
)

func TestRestoreListsHeldTasks(t *testing.T) {
	var o printer
	o.heldTasks([]scheduler.Repeat{{Task: "bill", Due: testNow()}, {Task: "mail", Open: []string{"mail@2030-01-02T02:30:00Z"}}})
	for _, want := range []string{"bill  " + testNow().Format("2006-01-02T15:04"), "mail@2030-01-02T02:30:00Z", "usher task resume --all"} {
		if !strings.Contains(o.String(), want) {
			t.Errorf("%q is missing in:\n%s", want, o.String())
		}
	}
}

func TestResumeAllResumesHeldTasksOnly(t *testing.T) {
	f, client := newFixture(t), newFakeAPI(t)
	client.fill()
	client.on("GET /v1/tasks", api.List[api.Task]{Items: []api.Task{
		{Name: "bill", Paused: true, Reason: fsm.ReasonRestored}, {Name: "old", Paused: true, Reason: "retired"},
	}})
	client.on("POST /v1/tasks/bill/resume", api.Task{Name: "bill"})
	code, _, err := f.do("--address", client.URL, "task", "resume", "--all")
	if received := client.requests(); code != 0 || !strings.Contains(received, "/bill/resume") || strings.Contains(received, "/old/resume") {
		t.Errorf("exit %d, %s, after\n%s", code, err, received)
	}
}
