package main

import (
	"encoding/json"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
)

// sentBody decodes the JSON body of the PUT request that the fake API received.
func sentBody[T any](t *testing.T, server *fakeAPI) T {
	t.Helper()
	_, put, _ := strings.Cut(server.requests(), "PUT ")
	var body T
	testkit.OK(t, json.NewDecoder(strings.NewReader(put[max(0, strings.Index(put, "{")):])).Decode(&body))
	return body
}

func TestTaskSetChangesOnlyTheGivenFields(t *testing.T) {
	stored := func() api.TaskSpec {
		return api.TaskSpec{
			HTTP: &api.HTTPCall{Method: "GET", URL: "https://a.example/", Header: map[string]string{"A": "1"}, Status: []int{204}},
			Cron: "0 6 * * *", Zone: "Europe/Berlin", Triggers: []string{"external"}, Labels: []string{"x", "y"}, Attempts: 5,
			Timeout: api.Duration(time.Minute), Start: time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC),
		}
	}
	tests := []struct {
		flags  []string
		change func(*api.TaskSpec)
	}{
		{[]string{"--attempts", "2"}, func(s *api.TaskSpec) { s.Attempts = 2 }},
		{[]string{"--every", "2d"}, func(s *api.TaskSpec) { s.Cron, s.Every = "", api.Duration(48*time.Hour) }},
		{[]string{"--cron", ""}, func(s *api.TaskSpec) { s.Cron = "" }},
		{[]string{"--label", "z"}, func(s *api.TaskSpec) { s.Labels = []string{"z"} }},
		{[]string{"--label", ""}, func(s *api.TaskSpec) { s.Labels = nil }},
		{[]string{"--url", "https://b.example/"}, func(s *api.TaskSpec) { s.HTTP.URL = "https://b.example/" }},
		{[]string{"--body", "hello"}, func(s *api.TaskSpec) { s.HTTP.Method, s.HTTP.Body = "POST", "hello" }},
		{[]string{"--header", ""}, func(s *api.TaskSpec) { s.HTTP.Header = nil }},
		{[]string{"--document", "sales"}, func(s *api.TaskSpec) { s.HTTP, s.Document = nil, "sales" }},
	}
	for _, tt := range tests {
		f, server := newFixture(t), newFakeAPI(t)
		task := api.Task{Name: "t", Row: api.Row{Etag: `"7"`}, TaskSpec: stored()}
		server.on("GET /v1/tasks/t", task)
		server.on("PUT /v1/tasks/t", task)
		if code, _, messages := f.Do(append([]string{"--address", server.URL, "task", "set", "t"}, tt.flags...)...); code != 0 {
			t.Fatalf("task set %q: exit %d, %q; want exit 0", tt.flags, code, messages)
		}
		want := stored()
		tt.change(&want)
		if got := sentBody[api.TaskSpec](t, server); !reflect.DeepEqual(got, want) {
			t.Errorf("task set %q sent %+v with %+v, want %+v with %+v", tt.flags, got, got.HTTP, want, want.HTTP)
		}
	}
}

// setTask runs usher task with args against an API that has the task t.
func setTask(t *testing.T, stored api.TaskSpec, args ...string) (server *fakeAPI, code int, messages string) {
	t.Helper()
	server = newFakeAPI(t)
	task := api.Task{Name: "t", Row: api.Row{Etag: `"7"`}, TaskSpec: stored}
	server.on("GET /v1/tasks/t", task)
	server.on("PUT /v1/tasks/t", task)
	code, _, messages = newFixture(t).Do(append([]string{"--address", server.URL, "task"}, args...)...)
	return server, code, messages
}

func TestTaskSetDoesNotAddAScheduleToOneInTheTriggers(t *testing.T) {
	for _, tt := range []struct {
		cron, trigger string
		flags         []string
		refused       bool
	}{
		{"", "cron 30 6 * * *", []string{"--cron", "0 7 * * *"}, true},
		{"", "cron 30 6 * * *", []string{"--cron", ""}, true},
		{"", "every 2h", []string{"--every", "1h"}, true},
		{"", "cron 30 6 * * *", []string{"--cron", "0 7 * * *", "--trigger", ""}, false},
		{"", "cron 30 6 * * *", []string{"--attempts", "2"}, false},
		{"", "cron 30 6 * * * off", []string{"--cron", "0 7 * * *"}, false},
		{"", "after load", []string{"--cron", "0 7 * * *"}, false},
		{"@daily", "every 2h", []string{"--cron", "0 7 * * *"}, false},
	} {
		stored := api.TaskSpec{Program: "p", Cron: tt.cron, Triggers: []string{tt.trigger}}
		server, code, messages := setTask(t, stored, append([]string{"set", "t"}, tt.flags...)...)
		written := strings.Contains(server.requests(), "PUT ")
		if written == tt.refused || (code != 0) != tt.refused || strings.Contains(messages, tt.trigger) != tt.refused {
			t.Errorf("task set %q on %+v: exit %d, written %t, %q; want refused %t", tt.flags, stored, code, written, messages, tt.refused)
		}
	}
}

func TestTaskSetDropsTheEngineOfAFormerReload(t *testing.T) {
	for flag, want := range map[string]string{"--program": "", "--url": "", "--document": "sense"} {
		server, _, _ := setTask(t, api.TaskSpec{Document: "sales", Engine: "sense", Cron: "@daily"}, "set", "t", flag, "x")
		if got := sentBody[api.TaskSpec](t, server).Engine; got != want {
			t.Errorf("task set %s sent the engine %q, want %q", flag, got, want)
		}
	}
}

// The cluster refuses this combination, which it can do only if it receives both.
func TestTaskCommandsKeepAnEngineThatIsGivenWithAProgram(t *testing.T) {
	for _, verb := range []string{"add", "set"} {
		server, _, _ := setTask(t, api.TaskSpec{Document: "sales"}, verb, "t", "--engine", "e", "--program", "p", "--every", "1h")
		if got := sentBody[api.TaskSpec](t, server); got.Engine != "e" || got.Program != "p" {
			t.Errorf("task %s sent the engine %q and the program %q, want e and p", verb, got.Engine, got.Program)
		}
	}
}

func TestTaskCommandsWarnOfATimeoutThatDoesNotApply(t *testing.T) {
	for args, want := range map[string]string{
		"add t --program p --every 1h --timeout 2h":                      "use --attempt-timeout",
		"set t --timeout 2h":                                             "use --attempt-timeout",
		"set t --priority 1 --timeout 2h":                                "use --attempt-timeout",
		"add t --program p --every 1h --timeout 1m --attempt-timeout 2h": "",
		"add t --program p --every 1h --attempt-timeout 2d":              "",
		"set t --priority 1 --timeout 1h":                                "warning: --timeout limits only",
		"set t --attempt-timeout 25h":                                    "after 24h",
		"set t --attempt-timeout 24h":                                    "",
	} {
		_, _, messages := setTask(t, api.TaskSpec{Document: "sales", Cron: "@daily"}, strings.Fields(args)...)
		if !strings.Contains(messages, want) || want == "" && messages != "" {
			t.Errorf("task %s printed %q, want %q", args, messages, want)
		}
	}
}

func TestRuleSetChangesOnlyTheGivenFields(t *testing.T) {
	f, server := newFixture(t), newFakeAPI(t)
	rule := api.Rule{Name: "r", Row: api.Row{Etag: `"7"`}, Action: "run", Resource: "night*", Condition: "true", Priority: 5, Comment: "why"}
	server.on("GET /v1/rules/r", rule)
	server.on("PUT /v1/rules/r", rule)
	if code, _, messages := f.Do("--address", server.URL, "rule", "set", "r", "--priority", "0"); code != 0 {
		t.Fatalf("rule set: exit %d, %q; want exit 0", code, messages)
	}
	want := api.RuleSpec{Action: "run", Resource: "night*", Condition: "true", Priority: new(0), Comment: "why"}
	if got := sentBody[api.RuleSpec](t, server); !reflect.DeepEqual(got, want) {
		t.Errorf("rule set --priority 0 sent %+v, want %+v", got, want)
	}
}

func TestMembersPrintsTheListOfNodes(t *testing.T) {
	f, server := newFixture(t), newFakeAPI(t)
	server.fill()
	_, want, _ := f.Do("--address", server.URL, "node", "list")
	if code, got, _ := f.Do("--address", server.URL, "members"); code != 0 || got != want || got == "" {
		t.Errorf("members: exit %d, output:\n%s\nwant:\n%s", code, got, want)
	}
}
