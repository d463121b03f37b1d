package console

import (
	"net/http"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/api"
)

func TestPagesExplainWhatIsMissing(t *testing.T) {
	f := testCluster()
	status := f["GET /v1/status"].(api.Status)
	status.IdleSilences = []api.Warning{{ID: "task_failed/gone", Silenced: &api.Silence{Until: now}}}
	const run = "/v1/occurrences/gone@1"
	f = f.with(fakeAPI{
		"GET /v1/status":                 status,
		"GET /v1/tasks":                  api.List[api.Task]{Totals: &api.Totals{}},
		"GET /v1/nodes":                  api.List[api.Node]{Items: []api.Node{{Name: "n1"}, {Name: "n2"}}, Next: "more"},
		"GET /v1/tasks/gone/occurrences": api.List[api.Occurrence]{Items: []api.Occurrence{{ID: "gone@1", State: "failed"}}},
		"GET " + run:                     api.Occurrence{ID: "gone@1", State: "failed", Started: now},
		"GET " + run + "/output":         api.Output{Text: strings.Repeat("x", taskOutput) + "\nlast\n"},
		"GET /v1/tasks/first":            api.Task{Starts: []string{"a", "b"}, Chain: []api.Link{{Task: "a", Paused: true}}},
	})

	browser := newPageClient()
	for _, tt := range []struct{ address, want string }{
		{"alarms", "task_failed/gone is not active now"},
		{"alarms", "/console/alarms/task_failed%2Fgone/show"},
		{"audit?since=soon", "is not a valid time"},
		{"tasks?search=x", "No matching entries."},
		{"find?search=n", `href="/console/nodes?search=n"`},
		{"tasks/gone", "This task was deleted."},
		{"tasks/gone", "Only the end of the output"},
		{"tasks/gone", ">last\n</pre>"},
		{"tasks/first/run", "run next: b."},
	} {
		if got := browser.visit(t, f, "GET", root+tt.address, ""); got.Code != http.StatusOK || !strings.Contains(got.Body.String(), tt.want) {
			t.Errorf("GET %s = %d, want 200 with %q: %s", tt.address, got.Code, tt.want, got.Body)
		}
	}
}

func TestAuditFilterTakesWhatThePageShows(t *testing.T) {
	var query string
	f := testCluster().with(fakeAPI{"GET /v1/audit": func(r *http.Request) any {
		query = r.FormValue("actor") + " " + r.FormValue("since")
		return api.List[api.Audit]{Items: []api.Audit{{Actor: "token:1234", ActorName: "deploy"}}}
	}})

	got := visitPage(t, f, "GET", "/console/audit?actor=token+deploy&since=2027-03-01", "")
	if want := "token:deploy 2027-03-01T00:00:00+01:00"; query != want || !strings.Contains(got.Body.String(), ">token deploy<") {
		t.Errorf("the API was asked for %q, want %q and the token's name on the page: %s", query, want, got.Body)
	}
}

func TestSentencesEndWithOneMark(t *testing.T) {
	var v request
	for text, want := range map[string]string{"Why": "Why.", "Why?": "Why?", "Done.": "Done."} {
		if got := sentence(text) + " " + v.T("Reason: %s.", text); got != want+" Reason: "+want {
			t.Errorf("%q gives %q, want %q twice", text, got, want)
		}
	}
}
