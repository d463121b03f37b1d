package console

import (
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/html"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// noQuorum returns a cluster in which two voters are unreachable.
func noQuorum() fakeAPI {
	f := testCluster()
	s := f["GET /v1/status"].(api.Status)
	s.Quorum, s.Stale, s.Age, s.Central, s.Servers.Reachable = false, true, api.Duration(3*60e9), nil, 2
	f["GET /v1/status"] = s
	nodes := f["GET /v1/nodes"].(api.List[api.Node])
	for i := range nodes.Items[1:4] {
		n := &nodes.Items[i+1]
		n.Status = peer.StatusFailed
		f["GET /v1/nodes/"+n.Name] = *n
	}
	return f
}

// scopedToken returns the API as seen with a token scoped to the document "sales".
func scopedToken() fakeAPI {
	f := testCluster()
	f["GET /v1/whoami"] = api.Whoami{Kind: "token", ID: "abcdefgh", Name: "sales-only", Role: "runner", Documents: []string{"sales"}}
	for _, path := range []string{"status", "warnings", "license", "audit", "settings"} {
		delete(f, "GET /v1/"+path)
	}
	return f
}

// viewer returns the API as seen with a read-only token.
func viewer() fakeAPI {
	f := testCluster()
	f["GET /v1/whoami"] = api.Whoami{Kind: "token", ID: "abcdefgh", Role: "viewer"}
	return f
}

// noGrants is a cluster where everybody may open everything.
func noGrants() fakeAPI { return testCluster().with(fakeAPI{"GET /v1/grants": api.List[api.Grant]{}}) }

func mayOpen() fakeAPI {
	return testCluster().with(fakeAPI{"GET /v1/route": api.Route{Application: "default", Grant: "finance"}})
}

func mayNotOpen() fakeAPI {
	return testCluster().with(fakeAPI{"GET /v1/route": api.Route{
		Application: "grafana", Refused: "this needs a grant of the document Finance1, to user:ben, to a group of theirs, or to signed-in",
	}})
}

// manyNodes returns a cluster with too many nodes to list on the home page.
func manyNodes() fakeAPI {
	f := testCluster()
	s := f["GET /v1/status"].(api.Status)
	s.Counts.Nodes, s.NodesByCPU = 1000, []int{12, 80, 310, 402, 150, 40, 0, 0, 1, 3}
	return f.with(fakeAPI{"GET /v1/status": s})
}

// withSites returns a cluster with a healthy site and an untagged node that is down.
func withSites() fakeAPI {
	f := testCluster()
	s, nodes := f["GET /v1/status"].(api.Status), f["GET /v1/nodes"].(api.List[api.Node])
	s.Sites = []api.Site{{Nodes: 1, Voters: 1}, {Name: "berlin", Nodes: 2, NodesAlive: 2, Voters: 2, Sessions: 1200}}
	nodes.Items[0].Site = "berlin"
	return f.with(fakeAPI{"GET /v1/status": s})
}

// changedTwice returns a cluster with a setting whose previous value was not its default.
func changedTwice() fakeAPI {
	return testCluster().with(fakeAPI{"GET /v1/settings/session.idle_timeout/history": api.List[api.Audit]{Items: []api.Audit{
		{
			At: ago(time.Hour), Actor: "none", Action: "setting.set", Target: "session.idle_timeout",
			Changes: []api.AuditChange{{Before: "20m", After: "45m"}},
		},
	}}})
}

// asking returns a cluster that is still waiting for its second node's part of each list.
func asking() fakeAPI {
	late := []api.Ref{ref("bi2")}
	return testCluster().with(fakeAPI{
		"GET /v1/audit/access": api.List[api.Access]{Gathering: true, Missing: late},
		"GET /v1/turned-away":  api.List[api.TurnedAway]{Gathering: true, Missing: late},
		"GET /v1/snapshots": api.List[api.SavedSnapshot]{
			Items: []api.SavedSnapshot{{Node: ref("bi1"), Name: "daily", At: ago(time.Hour), Size: 9000}}, Missing: late,
		},
	})
}

var refused = &api.Problem{
	Status: http.StatusConflict, Code: api.CodeConflict, Detail: "it drains already", Next: "wait until it has no session",
}

// views lists the pages, in various states, that have golden files.
var views = []struct {
	name, method, address, form string
	api                         func() fakeAPI
	status                      int
}{
	{"home", "GET", "/console/", "", testCluster, 200},
	{"home-no-majority", "GET", "/console/", "", noQuorum, 200},
	{"apps", "GET", "/console/apps", "", testCluster, 200},
	{"app", "GET", "/console/apps/shop", "", testCluster, 200},
	{"app-viewer", "GET", "/console/apps/shop", "", viewer, 200},
	{"home-many", "GET", "/console/", "", manyNodes, 200},
	{"nodes", "GET", "/console/nodes", "", testCluster, 200},
	{"nodes-sites", "GET", "/console/nodes", "", withSites, 200},
	{"nodes-searched", "GET", "/console/nodes?search=bi&sort=-cpu&state=up-active", "", viewer, 200},
	{"nodes-no-majority", "GET", "/console/nodes", "", noQuorum, 200},
	{"node", "GET", "/console/nodes/bi2", "", testCluster, 200},
	{"node-away", "GET", "/console/nodes/bi2", "", noQuorum, 200},
	{"ask-drain-engine", "GET", "/console/nodes/bi2/engines/qvs/drain", "", testCluster, 200},
	{"ask-weigh-engine-wrong", "POST", "/console/nodes/bi2/engines/qvs/weigh", "weight=heavy", testCluster, 422},
	{"sessions", "GET", "/console/sessions?open=26085aa748002d16-user-17", "", testCluster, 200},
	{"ask-move", "GET", "/console/sessions/26085aa748002d16-user-17/move", "", testCluster, 200},
	{"ask-move-refused", "POST", "/console/sessions/26085aa748002d16-user-17/move",
		"to=bi3%2Fqvs&from=id-of-bi2%2Fqvs&key=k", func() fakeAPI {
			return testCluster().with(fakeAPI{"POST /v1/sessions/26085aa748002d16-user-17/move": &api.Problem{
				Status: http.StatusConflict, Code: api.CodeConflict, Detail: "<b>bi3</b>/qvs is full",
				Next: "the session goes on where it is",
			}})
		}, 409},
	{"sessions-part", "GET", "/console/sessions", "", scopedToken, 200},
	{"documents", "GET", "/console/documents", "", testCluster, 200},
	{"document", "GET", "/console/documents/sales", "", testCluster, 200},
	{"tasks", "GET", "/console/tasks", "", testCluster, 200},
	{"task", "GET", "/console/tasks/orders-daily", "", testCluster, 200},
	{"task-running", "GET", "/console/tasks/stock", "", testCluster, 200},
	{"task-held", "GET", "/console/tasks/report-orders", "", testCluster, 200},
	{"ask-run", "GET", "/console/tasks/orders-daily/run", "", testCluster, 200},
	{"tasks-part", "GET", "/console/tasks", "", scopedToken, 200},
	{"settings", "GET", "/console/settings?open=session.idle_timeout", "", testCluster, 200},
	{"settings-changed-twice", "GET", "/console/settings?open=session.idle_timeout", "", changedTwice, 200},
	{"accesses", "GET", "/console/audit/access?kind=refused", "", testCluster, 200},
	{"accesses-asking", "GET", "/console/audit/access", "", asking, 200},
	{"people-asking", "GET", "/console/people", "", asking, 200},
	{"safety-unanswered", "GET", "/console/safety", "", asking, 200},
	{"audit", "GET", "/console/audit", "", testCluster, 200},
	{"alarms", "GET", "/console/alarms", "", testCluster, 200},
	{"enter", "GET", "/console/enter?to=/console/nodes", "", testCluster, 200},
	{"link", "GET", "/console/link/abc", "", testCluster, 200},
	{"link-used", "GET", "/console/link/abcd", "", testCluster, 404},
	{"ask-drain", "GET", "/console/nodes/bi1/drain", "", testCluster, 200},
	{
		"ask-drain-refused", "POST", "/console/nodes/bi1/drain", "reason=%3Cb%3Eupdates&deadline=1h&key=k",
		func() fakeAPI { return testCluster().with(fakeAPI{"POST /v1/nodes/bi1/drain": refused}) }, 409,
	},
	{"ask-edit-wrong", "POST", "/console/nodes/bi1/edit", "weight=heavy&priority=1", testCluster, 422},
	{"ask-set", "GET", "/console/settings/session.scope/set", "", testCluster, 200},
	{"license", "GET", "/console/license", "", testCluster, 200},
	{"license-sure", "POST", "/console/apply-license", "text=SEATS&serial=1", testCluster, 200},
	{"people", "GET", "/console/people", "", testCluster, 200},
	{"people-viewer", "GET", "/console/people?search=finance&state=default", "", viewer, 200},
	{"grant", "GET", "/console/people/grants/finance", "", testCluster, 200},
	{"grant-add", "GET", "/console/new-grant?document=sales&to=user:ada", "", testCluster, 200},
	{"grant-edit", "GET", "/console/grants/finance/edit", "", testCluster, 200},
	{"grant-wrong", "POST", "/console/new-grant", "document=a&path=/b&to=anyone", testCluster, 422},
	{"grant-first", "POST", "/console/new-grant", "document=Finance*&to=group:finance%0D%0Auser:%3Cb%3Eada", firstGrantAsks, 409},
	{"grant-remove", "GET", "/console/grants/finance/remove", "", testCluster, 200},
	{"user-remove", "GET", "/console/users/ada/remove", "", testCluster, 200},
	{"user", "GET", "/console/people/users/ada", "", testCluster, 200},
	{"may-ask", "GET", "/console/people/may", "", testCluster, 200},
	{"may", "GET", "/console/people/may?user=ada&groups=finance&document=Finance1", "", mayOpen, 200},
	{"may-not", "GET", "/console/people/may?user=ben&document=Finance1&application=grafana", "", mayNotOpen, 200},
	{"provider-add", "GET", "/console/new-provider", "", testCluster, 200},
	{"provider-edit", "GET", "/console/providers/corp/edit", "", testCluster, 200},
	{"provider-directory", "GET", "/console/providers/staff/edit", "", testCluster, 200},
	{"provider-tested", "POST", "/console/providers/corp/test", "", testCluster, 200},
	{"alarm-silence", "GET", "/console/alarms/license/silence", "", testCluster, 200},
	{"alarms-tested", "POST", "/console/test-alarms", "", testCluster, 200},
	{"receivers", "GET", "/console/alarms/receivers", "", testCluster, 200},
	{"receiver-edit", "GET", "/console/receivers/chat/edit", "", testCluster, 200},
	{"library", "GET", "/console/libraries/documents?folder=2030&deleted=yes", "", testCluster, 200},
	{"library-viewer", "GET", "/console/libraries/documents?search=qvw", "", viewer, 200},
	{"file", "GET", "/console/libraries/documents/files/2030%2Fsales%20&%20more.qvw", "", testCluster, 200},
	{"file-restore", "GET", "/console/libraries/documents/files/2030%2Fsales%20&%20more.qvw/7/restore", "", testCluster, 200},
	{"license-remove", "GET", "/console/remove-license", "", testCluster, 200},
	{"applications", "GET", "/console/applications", "", testCluster, 200},
	{"certificate-add", "GET", "/console/new-certificate", "", testCluster, 200},
	{"application-edit", "GET", "/console/applications/grafana/edit", "", testCluster, 200},
	{"application", "GET", "/console/applications/grafana", "", testCluster, 200},
	{"application-default", "GET", "/console/applications/default", "", viewer, 200},
	{"application-add", "GET", "/console/new-application", "", testCluster, 200},
	{"application-settings", "GET", "/console/applications/grafana/settings", "", testCluster, 200},
	{"user-edit", "GET", "/console/users/ada/edit", "", testCluster, 200},
	{"provider-use", "GET", "/console/providers/test/use", "", testCluster, 200},
	{"upload", "GET", "/console/libraries/documents/upload?folder=2030", "", testCluster, 200},
	{"portal", "GET", "/console/portal", "", testCluster, 200},
	{"portal-edit", "GET", "/console/portal/sales/edit", "", testCluster, 200},
	{"libraries", "GET", "/console/libraries", "", testCluster, 200},
	{"rules", "GET", "/console/rules", "", testCluster, 200},
	{"rule-tried", "POST", "/console/rules/finance/edit", "try=yes&condition=true&etag=2&resource=Fin*&priority=100", testCluster, 200},
	{"route", "GET", "/console/route?document=sales", "", testCluster, 200},
	{"access", "GET", "/console/access", "", testCluster, 200},
	{"token-made", "POST", "/console/new-token", "name=prometheus&role=viewer&ttl=24h", testCluster, 200},
	{"user-token-new", "GET", "/console/new-user-token", "", testCluster, 200},
	{"user-token-made", "POST", "/console/new-user-token", "user=ada&groups=finance&application=default&ttl=720h", testCluster, 200},
	{"user-token-revoke", "GET", "/console/user-tokens/k7qm2xwa/revoke", "", testCluster, 200},
	{"safety", "GET", "/console/safety", "", testCluster, 200},
	{"examined", "POST", "/console/nodes/bi2/examine", "", testCluster, 200},
	{"log", "GET", "/console/nodes/bi2/log", "", testCluster, 200},
	{"figures", "GET", "/console/figures?node=bi2", "", testCluster, 200},
	{"find", "GET", "/console/find?search=sales", "", testCluster, 200},
	{"task-previewed", "POST", "/console/new-task", "try=yes&name=x&does=reload&what=sales&cron=0+3+*+*+*", testCluster, 200},
	{
		"task-new-times", "POST", "/console/tasks/orders-daily/edit",
		"etag=9&does=reload&what=orders&cron=0+5+*+*+*&zone=Europe/Berlin&attempts=2&priority=5&not_while=0+22+*+*+sat+for+6h",
		testCluster, 200,
	},
	{"task-wrong-field", "POST", "/console/tasks/orders-daily/edit", "etag=9&does=reload&what=orders&catch_up=soon&priority=5&not_while=", testCluster, 422},
	{"tasks-file", "POST", "/console/import-tasks", "file=tasks:+{orders-daily:+{document:+orders,+every:+1h},+new:+{document:+new,+every:+2h}}", testCluster, 200},
	{"tasks-file-refused", "POST", "/console/import-tasks", "file=tasks:+{new:+{document:+new}}&remove=yes", testCluster, 200},
	{"tasks-file-wrong", "POST", "/console/import-tasks", "file=%3Cb%3E", testCluster, 422},
	{"task-edit", "GET", "/console/tasks/orders-daily/edit", "", testCluster, 200},
	{"not-there", "GET", "/console/nodes/bi9", "", testCluster, 404},
	{"no-page", "GET", "/console/nope", "", testCluster, 404},
}

// version matches the content hash in the URLs of the style sheet and the script, which must not affect golden files.
var version = regexp.MustCompile(`(console\.(?:css|js))\?[0-9a-f]{8}`)

func TestEveryPageRendersItsExpectedStatusAndContent(t *testing.T) {
	browser := newPageClient()
	for _, v := range views {
		t.Run(v.name, func(t *testing.T) {
			got := browser.visit(t, asDescribed(t, v.api()), v.method, v.address, v.form)
			if got.Code != v.status {
				t.Fatalf("%s %s = %d, want %d: %s %s", v.method, v.address, got.Code, v.status, got.Header().Get("Location"), got.Body)
			}
			checkPage(t, v.name, got.Body.String())
		})
	}
}

// Only the console's own texts are translated. Messages from the API stay in English.
func TestGermanBrowserGetsGermanPages(t *testing.T) {
	r := httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/console/", nil)
	r.Header.Set("Accept-Language", "de-AT,de;q=0.9,en;q=0.5")
	r.AddCookie(&http.Cookie{Name: locale.ZoneCookie, Value: "Europe/Vienna"})
	w := httptest.NewRecorder()
	New(Config{API: testCluster(), Now: func() time.Time { return now }, Rand: zeros{}}).ServeHTTP(w, r)
	checkPage(t, "home-german", w.Body.String())
}

// checkPage compares a page with its golden file.
func checkPage(t *testing.T, name, page string) {
	t.Helper()
	checkMarkup(t, page)
	testkit.Golden(t, filepath.Join("testdata", name+".html"), version.ReplaceAllString(page, "$1"))
}

// checkMarkup checks a page for markup that the Content-Security-Policy forbids and for accessibility problems.
func checkMarkup(t *testing.T, page string) {
	t.Helper()
	doc, err := html.Parse(strings.NewReader(page))
	testkit.OK(t, err)
	ids, labels, level := map[string]bool{}, map[string]bool{}, 0
	var fields []string
	for n := range doc.Descendants() {
		if n.Type != html.ElementNode {
			continue
		}
		at := map[string]string{}
		for _, a := range n.Attr {
			at[a.Key] = a.Val
			if a.Key == "style" || strings.HasPrefix(a.Key, "on") {
				t.Errorf("<%s> has the attribute %s, want none that the Content-Security-Policy forbids", n.Data, a.Key)
			}
		}
		if id := at["id"]; id != "" {
			if ids[id] {
				t.Errorf("two elements have the id %s, want unique ids", id)
			}
			ids[id] = true
		}
		for _, key := range []string{"href", "action"} {
			if to, ok := at[key]; ok && !strings.HasPrefix(to, "/") && !strings.HasPrefix(to, "#") && to != "https://grafana.example/" &&
				to != "https://apps.example/shop/" && to != fsm.LetsEncryptTerms {
				t.Errorf("<%s %s=%q> points to another site, want a local URL", n.Data, key, to)
			}
		}
		switch n.Data {
		case "h1", "h2", "h3":
			if next := int(n.Data[1] - '0'); next > level+1 {
				t.Errorf("the heading %s follows one of level %d, want no level skipped", n.Data, level)
			}
			level = int(n.Data[1] - '0')
		case "label":
			labels[at["for"]] = true
		case "input", "select", "textarea":
			if at["type"] != "hidden" && at["type"] != "checkbox" && at["aria-label"] == "" &&
				at["hidden"] == "" && at["autocomplete"] != "username" {
				fields = append(fields, at["id"])
			}
		}
	}
	for _, id := range fields {
		if !labels[id] {
			t.Errorf("the field %q has no label, want one", id)
		}
	}
	if !strings.Contains(page, "<h1") {
		t.Error("the page has no <h1>, want one")
	}
}

// firstGrantAsks returns a cluster that has a question about a new grant.
func firstGrantAsks() fakeAPI {
	const text = "this is the first grant of application default, so it admits only user:<b>ada"
	return noGrants().with(fakeAPI{"PUT /v1/grants/finance": refusedFor(api.Caution{Kind: api.CodeNeedsConsent, Text: text, Ask: api.AskAlways})})
}

// refusedFor is the refusal of a change whose caution the caller has not accepted.
func refusedFor(c api.Caution) *api.Problem {
	return &api.Problem{Status: http.StatusConflict, Code: c.Kind, Detail: c.Text, Cautions: &[]api.Caution{c}}
}
