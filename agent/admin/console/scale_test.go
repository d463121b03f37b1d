package console

import (
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// A cluster that is only minutes old charts the last hour, because a 24-hour chart would be empty.
func TestYoungCluster(t *testing.T) {
	f := testCluster().with(fakeAPI{"GET /v1/figures": func(r *http.Request) any {
		steps, step := 144, dayStep
		if r.URL.Query().Get("since") == "1h" {
			steps, step = 60, time.Minute
		}
		n := append(slices.Repeat([]int{api.Unknown}, steps-3), 1, 2, 3)
		return api.Figures{
			From: ago(time.Duration(steps) * step), Step: api.Duration(step),
			Sessions: n, Users: n, Requests: n, Failures: n, AnswerP95: n, Running: n, Nodes: n,
		}
	}})
	page := visitPage(t, f, "GET", "/console/", "").Body.String()
	for _, want := range []string{"One hour", `data-steps="59" data-step="1"`, ">09:10</text>"} {
		if !strings.Contains(page, want) {
			t.Errorf("home lacks %s", want)
		}
	}
}

// Lists that the API returns all at once are paginated too.
func TestLongListsAreCut(t *testing.T) {
	f := testCluster()
	status, tokens := f["GET /v1/status"].(api.Status), api.List[api.UserToken]{}
	status.Alarms = nil
	for i := range 120 {
		name := fmt.Sprintf("one-of-many-%03d", i)
		tokens.Items = append(tokens.Items, api.UserToken{ID: name, User: name, State: api.TokenValid})
		status.Alarms = append(status.Alarms, api.Warning{ID: name})
	}
	popular := func(r *http.Request) any {
		n, _ := strconv.Atoi(r.URL.Query().Get("limit"))
		return api.Document{Key: "popular", Open: 3000, Sessions: slices.Repeat([]api.Session{{ID: "one-of-many-"}}, n)}
	}
	if page := visitPage(t, f.with(fakeAPI{"GET /v1/documents/popular": popular}), "GET", "/console/documents/popular", "").Body.String(); strings.Count(page, `data-key="one-of-many-`) != 50 || !strings.Contains(page, "/console/sessions?document=popular") {
		t.Errorf("a document that thousands have open:\n%s", page)
	}
	f = f.with(fakeAPI{"GET /v1/status": status, "GET /v1/user-tokens": tokens})
	for address, want := range map[string]int{"access": 50, "access?rows=100": 100, "access?search=MANY-11": 10, "alarms": 50, "alarms?rows=150": 120} {
		page := visitPage(t, f, "GET", "/console/"+address, "").Body.String()
		if got, more := strings.Count(page, `data-key="one-of-many-`), strings.Contains(page, "rows="+strconv.Itoa(want+pageSize)); got != want || more != (want%pageSize == 0) {
			t.Errorf("%s has %d rows, want %d; it offers more: %v", address, got, want, more)
		}
	}
}
