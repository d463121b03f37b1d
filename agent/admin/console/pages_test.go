package console

import (
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/net/html"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestSparklineNeedsEnoughNonzeroValues(t *testing.T) {
	for name, c := range map[string]struct {
		known, sessions int
		drawn           bool
	}{
		"new node":         {0, 0, false},
		"ten minutes":      {1, 8, false},
		"one too few":      {minSparklineValues - 1, 8, false},
		"enough":           {minSparklineValues, 8, true},
		"a day of nothing": {144, 0, false},
		"a day":            {144, 8, true},
	} {
		t.Run(name, func(t *testing.T) {
			values := slices.Concat(slices.Repeat([]int{api.Unknown}, 144-c.known), slices.Repeat([]int{c.sessions}, c.known))
			if got := sparkline(values) != ""; got != c.drawn {
				t.Errorf("sparkline drawn = %t, want %t", got, c.drawn)
			}
		})
	}
}

func TestChartFitsTheAgeOfTheCluster(t *testing.T) {
	tests := []struct {
		age         time.Duration
		query, want string
	}{
		{0, "", `data-steps="2" data-step="1"`},
		{12 * time.Minute, "", `data-steps="11" data-step="1"`},
		{12 * time.Minute, "", "<h2>Since "},
		{12 * time.Minute, "?period=1h", `data-steps="59" data-step="1"`},
		{2 * time.Hour, "", `data-steps="39" data-step="3"`},
		{10 * time.Hour, "", `data-steps="59" data-step="10"`},
		{48 * time.Hour, "", "<h2>Last 24 hours"},
	}
	for _, tt := range tests {
		f := testCluster().with(fakeAPI{"GET /v1/figures": func(r *http.Request) any {
			length, err := time.ParseDuration(r.URL.Query().Get("since"))
			if err != nil {
				length = 24 * time.Hour
			}
			step, _ := time.ParseDuration(r.URL.Query().Get("step"))
			n := slices.Repeat([]int{api.Unknown}, int(length/step))
			for i := max(0, int((length-tt.age)/step)); i < len(n); i++ {
				n[i] = 5
			}
			return api.Figures{
				From: ago(length), Step: api.Duration(step), Sessions: n, Users: n, Requests: n, Failures: n, AnswerP95: n, Running: n, Nodes: n,
			}
		}})
		if page := visitPage(t, f, "GET", "/console/"+tt.query, "").Body.String(); !strings.Contains(page, tt.want) {
			t.Errorf("the home page%s of a cluster that is %s old lacks %s", tt.query, tt.age, tt.want)
		}
	}
}

func TestHomePageListsTheApplicationsInUseWithTheirAddresses(t *testing.T) {
	f := testCluster().with(fakeAPI{"GET /v1/application-status": api.List[api.ApplicationStatus]{Items: []api.ApplicationStatus{
		{Name: "wiki", URL: "https://wiki.example/", Engines: 3, Healthy: 2}, {Name: "default"},
	}}})
	page := visitPage(t, f, "GET", "/console/", "").Body.String()
	if !strings.Contains(page, `<a href="https://wiki.example/">`) || strings.Contains(page, "applications/default") {
		t.Errorf("the home page is %s\nwant a link to the wiki, and none to the unused default application", page)
	}
}

// Lists that the API returns all at once are paginated too.
func TestLongListsArePaginated(t *testing.T) {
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
	page := visitPage(t, f.with(fakeAPI{"GET /v1/documents/popular": popular}), "GET", "/console/documents/popular", "").Body.String()
	if strings.Count(page, `data-key="one-of-many-`) != 50 || !strings.Contains(page, "/console/sessions?document=popular") {
		t.Errorf("the page of a document with 3000 sessions is as follows, want 50 rows and a link to the rest:\n%s", page)
	}
	f = f.with(fakeAPI{"GET /v1/status": status, "GET /v1/user-tokens": tokens})
	for address, want := range map[string]int{
		"access": 50, "access?rows=100": 100, "access?search=MANY-11": 10, "alarms": 50, "alarms?rows=150": 120,
	} {
		page := visitPage(t, f, "GET", "/console/"+address, "").Body.String()
		got, more := strings.Count(page, `data-key="one-of-many-`), strings.Contains(page, "rows="+strconv.Itoa(want+pageSize))
		if got != want || more != (want%pageSize == 0) {
			t.Errorf("%s has %d rows, want %d; it offers more: %v", address, got, want, more)
		}
	}
}

func TestResilienceSummaryCountsVotersAndReplicas(t *testing.T) {
	library := func(files int, complete ...bool) []api.Library {
		l := api.Library{Name: "documents", Files: files}
		for _, c := range complete {
			l.Whole += b2i(c)
		}
		return []api.Library{l}
	}
	for _, tt := range []struct {
		name              string
		voters, reachable int
		libraries         []api.Library
		want              string
	}{
		{"one server", 1, 1, nil, "would not survive"},
		{"two", 2, 2, nil, "would make the cluster read-only"},
		{"three, of which one is away", 3, 2, nil, "would make the cluster read-only"},
		{"three, of which two are away", 3, 1, nil, "is read-only"},
		{"three", 3, 3, nil, "would survive one disk failure"},
		{"five", 5, 5, library(1, true, true, true), "would survive 2 disk failures"},
		{"five, with two copies of files", 5, 5, library(1, true, true), "would survive one disk failure"},
		{"one copy is whole", 3, 3, library(1, true, false), "could lose files"},
		{"an empty library", 3, 3, library(0), "would survive one disk failure"},
	} {
		v := &request{Cluster: api.Status{Servers: api.Servers{Voters: tt.voters, Reachable: tt.reachable}}}
		v.Cluster.Servers.Survives = max(tt.reachable-tt.voters/2-1, 0)
		if got := v.survives(tt.libraries).Title; !strings.Contains(got, tt.want) {
			t.Errorf("%s: survives = %q, want %q", tt.name, got, tt.want)
		}
	}
}

func TestSafetyPageMarksUnreachableVoters(t *testing.T) {
	f := testCluster()
	status := f["GET /v1/status"].(api.Status)
	status.Servers.Reachable--
	gone := testNode(status.Raft.Voters[1].Name, 0, 0, 0)
	gone.Status = peer.StatusFailed
	count := func(f fakeAPI) int {
		return strings.Count(visitPage(t, f, http.MethodGet, "/console/safety", "").Body.String(), "<small>unreachable<")
	}
	if n := count(f.with(fakeAPI{"GET /v1/status": status, "GET /v1/nodes/" + gone.Name: gone})) - count(testCluster()); n != 1 {
		t.Errorf("the page marks %d more voters as unreachable, want 1", n)
	}
}

func TestNodesPageListsEachEdgeWithItsConnectedDoors(t *testing.T) {
	f := testCluster()
	status := f["GET /v1/status"].(api.Status)
	status.Edges = []api.Edge{{Address: "a:1", Connected: []string{"x", "y"}}, {Address: "<b>:1", Disconnected: []string{"z"}}}
	page := visitPage(t, f.with(fakeAPI{"GET /v1/status": status}), http.MethodGet, "/console/nodes", "").Body.String()
	for _, want := range []string{`>y</a></td><td>none<`, `class="wants"><th scope="row">&lt;b&gt;:1</th><td>none<`} {
		if !strings.Contains(page, want) {
			t.Errorf("the page of nodes lacks %s, want a row for each edge", want)
		}
	}
}

func TestNodeFilterOffersBusiestAndSelectedNodes(t *testing.T) {
	f := testCluster()
	l := f["GET /v1/sessions"].(api.List[api.Session])
	for i := range 1000 {
		l.Totals.States[fmt.Sprintf("n%03d", i)] = i
	}
	page := visitPage(t, f, http.MethodGet, "/console/sessions?state=n007", "").Body.String()
	for node, shown := range map[string]bool{"n999": true, "n988": true, "n987": false, "n007": true, "n008": false} {
		if strings.Contains(page, ">"+node+" <b>") != shown {
			t.Errorf("the filter offers %s: %t, want %t", node, !shown, shown)
		}
	}
}

// The summary uses the list's own total, unless a node is missing from the list.
func TestSessionsPageUsesTheListsTotalOnlyIfAllNodesResponded(t *testing.T) {
	for _, missing := range [][]api.Ref{nil, {ref("bi3")}} {
		f := testCluster()
		l := f["GET /v1/sessions"].(api.List[api.Session])
		l.Totals.All, l.Totals.States["bi2"], l.Missing = 777, 777, missing
		f["GET /v1/sessions"] = l
		for _, address := range []string{"/console/sessions", "/console/nodes/bi2"} {
			page := visitPage(t, f, http.MethodGet, address, "").Body.String()
			if strings.Contains(page, "777 sessions") != (missing == nil) {
				t.Errorf("%s with the missing nodes %v shows the list's total: %t, want the opposite", address, missing, missing != nil)
			}
		}
	}
}

func TestMinifyRemovesCommentsAndSpace(t *testing.T) {
	for _, tt := range []struct{ name, text, want string }{
		{
			"console.js", "'use strict';\n// what it\n// does\nif (a) { // why\n    b();\n}\n/* more\n   words */\nc('//d');\n",
			"'use strict';\nif (a) { // why\nb();\n}\nc('//d');\n",
		},
		{
			"console.css",
			"/* what\n   it is */\n:root > a :hover, b {\n  width: calc(1rem + 2px); /* why */\n  margin: 0 auto\n}\n@media (width > 9rem) { a { top: 0 } }\n", ":root > a :hover,b{width:calc(1rem + 2px);margin:0 auto}@media (width > 9rem){a{top:0}}",
		},
	} {
		if got := string(minify(tt.name, []byte(tt.text))); got != tt.want {
			t.Errorf("minify(%s) = %q, want %q", tt.name, got, tt.want)
		}
	}
}

func TestFormInputSurvivesAnExpiredSignIn(t *testing.T) {
	signedOut := testCluster().with(fakeAPI{"GET /v1/whoami": &api.Problem{Status: http.StatusUnauthorized, Code: api.CodeUnauthenticated}})
	typed := url.Values{"reason": {`"><b>kernel`}, "key": {"k"}, "tag": {"a", "b"}}
	got := newPageClient().visit(t, signedOut, http.MethodPost, "/console/nodes/bi1/drain", typed.Encode())
	page := got.Body.String()
	if got.Code != http.StatusForbidden || !strings.Contains(page, "nothing was saved") ||
		!strings.Contains(page, `action="/console/nodes/bi1/drain"`) {
		t.Fatalf("POST after the sign-in expired = %d, want 403 with a form to send again: %s", got.Code, page)
	}
	checkMarkup(t, page)
	doc, _ := html.Parse(strings.NewReader(page))
	kept := url.Values{}
	for n := range doc.Descendants() {
		if n.Data == "input" {
			kept.Add(attribute(n, "name"), attribute(n, "value"))
		}
	}
	if diff := cmp.Diff(typed, kept); diff != "" {
		t.Errorf("the kept input differs (-want +got):\n%s", diff)
	}

	got = newPageClient().visit(t, signedOut, http.MethodPost, "/console/apply-license", "text=%FF%FEA%00")
	if page = got.Body.String(); strings.Contains(page, "<input") || !strings.Contains(page, "could not be kept") {
		t.Errorf("the page after posting binary input is %s, want \"could not be kept\" and no fields", page)
	}
}

func TestUploadedTextIsDecodedBeforeItsPreview(t *testing.T) {
	wide := func(text string) string { return "\xff\xfe" + strings.Join(strings.Split(text, ""), "\x00") + "\x00" }
	const tasks = "tasks: {new: {document: new, every: 2h}}"
	for _, c := range []struct {
		page, field, file string
		code              int
		want              string
	}{
		{"apply-license", "text", wide("SEATS"), http.StatusOK, `value="SEATS"`},
		{"apply-license", "text", "SEATS\nM\xfcller", http.StatusUnprocessableEntity, "Line 2 is not text"},
		{"import-tasks", "file", wide(tasks), http.StatusOK, `value="` + tasks + `"`},
	} {
		got := visitPage(t, testCluster(), http.MethodPost, at(c.page), url.Values{c.field: {c.file}}.Encode())
		if got.Code != c.code || !strings.Contains(got.Body.String(), c.want) {
			t.Errorf("%s with the file %q = %d, want %d and %s", c.page, c.file, got.Code, c.code, c.want)
		}
	}
}

func TestScheduleShowsItsTimeZoneIfTheBrowserUsesAnother(t *testing.T) {
	for zone, want := range map[string]string{
		"Europe/Berlin": "daily at 02:30<", "America/New_York": "daily at 02:30 (America/New_York)", "": "daily at 02:30 (UTC)",
	} {
		f := testCluster()
		l := f["GET /v1/tasks"].(api.List[api.Task])
		l.Items[0].TaskSpec = api.TaskSpec{Document: "sales", Cron: "30 2 * * *", Zone: zone}
		// The test's browser uses the time zone of Berlin.
		if page := newPageClient().visit(t, f, http.MethodGet, "/console/tasks", "").Body.String(); !strings.Contains(page, want) {
			t.Errorf("the page of tasks lacks the schedule in the zone %q, want %q", zone, want)
		}
	}
}

func TestLostNodeShowsNoLoad(t *testing.T) {
	f := testCluster()
	l := f["GET /v1/nodes"].(api.List[api.Node])
	n := &l.Items[0]
	n.Status, n.Load.CPUPermille = peer.StatusFailed, 770
	f["GET /v1/nodes/"+n.Name] = *n
	for _, address := range []string{"/console/", "/console/nodes", "/console/nodes/" + n.Name} {
		page := newPageClient().visit(t, f, http.MethodGet, address, "").Body.String()
		if strings.Contains(page, ">77") {
			t.Errorf("%s shows the last CPU load of a failed node, want it hidden", address)
		}
	}
}
