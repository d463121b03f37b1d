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
