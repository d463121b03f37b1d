package console

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/admin"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"
)

// hostile is a user-supplied name that must never be interpreted as markup.
const hostile = `<script>alert("x")</script>`

// now is the fixed current time of all tests.
var now = time.Date(2027, 3, 16, 8, 42, 0, 0, time.UTC)

func ago(d time.Duration) time.Time { return now.Add(-d) }

// fakeAPI maps "METHOD PATH" to a canned response. Other requests get a 404. An *api.Problem is sent as an error.
type fakeAPI map[string]any

// ServeHTTP implements http.Handler.
func (f fakeAPI) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	key := r.Method + " " + r.URL.Path
	out, ok := f[key]
	if !ok {
		out = &api.Problem{Status: http.StatusNotFound, Code: api.CodeNotFound, Detail: "there is no resource at " + r.URL.Path}
	}
	if handle, ok := out.(func(*http.Request) any); ok {
		out = handle(r)
	}
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set(api.HeaderIndex, "7")
	if p, ok := out.(*api.Problem); ok {
		w.Header().Set("Content-Type", api.ProblemType)
		w.WriteHeader(p.Status)
	}
	_ = json.NewEncoder(w).Encode(out)
}

// with returns a copy of f with the responses in other added or replaced.
func (f fakeAPI) with(other fakeAPI) fakeAPI {
	out := fakeAPI{}
	for _, part := range []fakeAPI{f, other} {
		for key, answer := range part {
			out[key] = answer
		}
	}
	return out
}

type zeros struct{}

// Read implements io.Reader.
func (zeros) Read(b []byte) (int, error) { clear(b); return len(b), nil }

// visitPage requests a page as a browser in the Berlin time zone.
func visitPage(t testing.TB, f http.Handler, method, address, form string) *httptest.ResponseRecorder {
	t.Helper()
	return newPageClient().visit(t, f, method, address, form)
}

// pageClient reuses one console for sequential requests, because parsing the templates takes far longer than a request.
type pageClient struct {
	api   http.Handler
	pages http.Handler
}

func newPageClient() *pageClient {
	v := &pageClient{}
	api := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { v.api.ServeHTTP(w, r) })
	v.pages = New(Config{API: api, Now: func() time.Time { return now }, Rand: zeros{}})
	return v
}

// visit requests a page while f serves as the API.
func (b *pageClient) visit(t testing.TB, f http.Handler, method, address, form string) *httptest.ResponseRecorder {
	t.Helper()
	b.api = f
	r := httptest.NewRequestWithContext(t.Context(), method, address, strings.NewReader(form))
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	r.AddCookie(&http.Cookie{Name: locale.ZoneCookie, Value: "Europe/Berlin"})
	w := httptest.NewRecorder()
	b.pages.ServeHTTP(w, r)
	return w
}

func ref(name string) api.Ref { return api.Ref{ID: nodeID(name), Name: name} }

func nodeID(name string) peer.ID { return peer.ID("id-of-" + name) }

func testNode(name string, sessions, cpu, memory int) api.Node {
	id := nodeID(name)
	n := api.Node{
		Row: api.Row{Etag: "5"}, ID: id, Name: name, Class: peer.ClassServer, ClusterAddr: name + ":14747", Door: name + ":8443",
		Version: "1.4.2", State: peer.StateActive, Weight: 100,
		Status: peer.StatusAlive, Voter: true, Since: ago(7 * time.Hour), Tags: []string{"ssd"},
		Load: api.NodeLoad{CPUPermille: cpu, MemTotalBytes: 1000, MemFreeBytes: uint64(1000 - memory), Sessions: sessions},
	}
	if sessions > 0 {
		n.DaySessions = []int{api.Unknown, sessions / 2, sessions, sessions / 3, sessions / 4, sessions}
		n.Engines = []api.Engine{{
			ID: peer.EngineID(string(id) + "/qvs"), Name: "qvs", Node: ref(name), NodeState: peer.StateActive,
			Health: peer.Healthy, Sessions: sessions, InFlight: 3,
			Documents: []string{"sales", "orders", "people", "stock"}, URL: "http://127.0.0.1:4747", Since: ago(7 * time.Hour),
			State: peer.StateActive, Weight: 100, Usage: api.Usage{Permille: 420, Signal: peer.SignalProcess},
		}}
	}
	return n
}

func testSession(user, node, document string, seen time.Duration) api.Session {
	return api.Session{
		ID: "26085aa748002d16-" + user, Engine: peer.EngineID(string(nodeID(node)) + "/qvs"), Node: ref(node), User: user,
		Client: "10.31.4.18", Documents: []string{document},
		Created: ago(90 * time.Minute), LastSeen: ago(seen), Requests: 1204, WebSockets: 1, Door: &api.Ref{ID: nodeID("bi1"), Name: "bi1"},
		Seat:   &api.SessionSeat{Kind: "named", Since: ago(71 * 24 * time.Hour)},
		Placed: &api.Placed{Code: api.PlacedDocument, Reason: "it had the most room of the engines that hold " + document, Engines: 3},
	}
}

func testRun(task, state string, began, took time.Duration) api.Occurrence {
	node := ref("bi3")
	o := api.Occurrence{
		ID: task + "@" + ago(began).Format(time.RFC3339), Task: task, Due: ago(began), State: state, Attempt: 1, Node: &node,
		Claimed: ago(began - time.Second), Started: ago(began - time.Second), Took: api.Duration(took),
	}
	if took > 0 {
		o.Ended = ago(began - took)
	}
	if state == "failed" {
		o.Attempt, o.Error = 2, "no memory for orders: 5.1 GiB needed, 3.9 GiB free"
		o.History = []api.Attempt{{Number: 1, Name: "bi3", State: "failed", Error: o.Error, Started: o.Started, Ended: ago(began - took/2)}}
	}
	return o
}

// testCluster returns the API of a five-node cluster with a day of typical activity.
func testCluster() fakeAPI {
	bi1, bi2, bi4, w1 := testNode("bi1", 148, 380,
		610), testNode("bi2", 131, 340, 580), testNode("bi4", 1, 20, 90), testNode("w1", 0, 10, 120)
	bi1.Central, bi1.Self = true, true
	bi2.State, bi2.StateReason = peer.StateDraining, "Windows updates"
	bi2.Count = &api.Count{Door: &api.DoorCount{Streams: 12}}
	bi4.State, bi4.Load.Sessions = peer.StateStandby, 0
	bi3 := testNode("bi3", 152, 410, 830)
	nodes := []api.Node{bi1, bi2, bi3, bi4, w1}
	failed, good, running := testRun("orders-daily", "failed", 6*time.Hour,
		10*time.Minute), testRun("sales-night", "succeeded", 7*time.Hour, 31*time.Minute), testRun("stock", "started", 11*time.Minute, 0)
	past := []api.PastRun{
		{State: "succeeded", Took: api.Duration(24 * time.Minute)}, {State: "failed", Took: api.Duration(10 * time.Minute)},
	}
	orders := api.Task{
		Row: api.Row{Etag: "9"}, Name: "orders-daily",
		TaskSpec: api.TaskSpec{Document: "orders", Cron: "0 3 * * 1-5", Zone: "Europe/Berlin", Attempts: 2}, By: "token:abcdefgh",
		Next: []time.Time{now.Add(18 * time.Hour), now.Add(42 * time.Hour)}, Last: &failed, Runs: past,
		Usual: api.Duration(24 * time.Minute), Starts: []string{"report-orders", hostile},
		Chain: []api.Link{
			{Task: "load-orders", Step: -1, State: "succeeded", At: ago(7 * time.Hour)},
			{Task: "report-orders", Step: 1, State: "succeeded", At: ago(30 * time.Hour), HeldBy: []string{"orders-daily"}},
			{Task: hostile, Step: 1, Paused: true},
		},
	}
	held := api.Task{
		Name: "report-orders",
		TaskSpec: api.TaskSpec{
			Document: "report", Triggers: []string{"after orders-daily succeeded"}, Attempts: 3, Overlap: "queue-one",
			NotWhile: []string{"0 22 * * sat for 6h"}, Priority: 50,
		},
		After: []string{"orders-daily"}, HeldBy: []string{"orders-daily"},
		Chain: []api.Link{{Task: "orders-daily", Step: -1, State: "failed", At: ago(6 * time.Hour), Error: hostile}},
	}
	tasks := []api.Task{
		orders,
		{
			Name: "stock", TaskSpec: api.TaskSpec{Document: "stock", Triggers: []string{"after load-stock"}},
			After: []string{"load-stock"}, Last: &running, Open: 1, Usual: api.Duration(14 * time.Minute), Runs: past[:1],
		},
		held,
		{
			Name: "sales-night", TaskSpec: api.TaskSpec{Document: "sales", Cron: "30 2 * * *"},
			Next: []time.Time{now.Add(18 * time.Hour)}, Last: &good, Runs: past[:1],
		},
		{
			Name:     "currency-rates",
			TaskSpec: api.TaskSpec{HTTP: &api.HTTPCall{URL: "https://rates.example/today"}, Every: api.Duration(time.Hour)},
			Next:     []time.Time{now.Add(18 * time.Minute)},
		},
		{Name: "budget", TaskSpec: api.TaskSpec{Program: "budget", Cron: "0 6 * * 1"}, Paused: true, Reason: "month end"},
	}
	sessions := []api.Session{
		testSession("user-17", "bi2", "sales", 0), testSession("user-9", "bi3", "people", 3*time.Minute),
		testSession("", "bi3", "kiosk", 3*time.Hour),
	}
	settings := []api.Setting{
		{
			Row: api.Row{Etag: "12"}, Key: "session.idle_timeout", Value: "45m", Source: api.SourceCluster, Default: "30m",
			Type: "duration", Accepts: "a time such as 90s, 30m or 8h", Help: "a session that was not used for this long ends",
			By: "local:root", At: ago(time.Hour),
		},
		{
			Key: "session.scope", Value: "browser", Source: api.SourceDefault, Default: "browser", Type: "enum",
			Accepts: "browser or document", Values: []string{"browser", "document"},
			Help: "one engine for all of a browser's documents, or one for each",
		},
	}
	changes := []api.Audit{
		{
			Revision: 12, At: ago(47 * time.Minute), Actor: "local:root", Action: "setting.set", Target: "session.idle_timeout",
			Changes: []api.AuditChange{{Before: "30m", After: "45m"}}, Result: api.AuditDone, Via: ref("bi1"),
		},
		{
			Revision: 11, At: ago(26 * time.Hour), Actor: "token:abcdefgh", From: "10.20.0.7", Action: "node.remove",
			Target: string(nodeID("bi3")), Name: "bi3", Detail: "force", Result: api.AuditRefused, Code: "conflict", Via: ref("bi1"),
		},
	}
	alarms := []api.Warning{
		{
			ID: "license", Code: api.WarnLicense, Severity: api.SeverityWarning, Object: api.WarningObject{Kind: "license"},
			Text: "the license ends in 21 days",
		},
		{
			ID: "task_failed/orders-daily", Code: api.WarnTaskFailed, Severity: api.SeverityWarning,
			Object: api.WarningObject{Kind: "task", Name: "orders-daily"}, Text: "task orders-daily failed: no memory for orders",
			Reason: "no memory for orders", Next: "usher task explain orders-daily says more", Event: true, Since: ago(5 * time.Hour),
		},
		{
			ID: "task_failed/people", Code: api.WarnTaskFailed, Severity: api.SeverityWarning,
			Object: api.WarningObject{Kind: "task", Name: "people"}, Text: "task people failed", Event: true,
			Acknowledged: &api.Acknowledgement{By: "token:abcdefgh", At: ago(time.Hour), Note: "the source was down"},
		},
	}
	alarms = append(alarms, api.Warning{
		ID: "node_silent/bi4", Code: api.WarnNodeSilent, Severity: api.SeverityWarning,
		Object: api.WarningObject{Kind: "node", Name: "bi4"}, Text: "node bi4 has not answered recently",
		Silenced: &api.Silence{By: "user:corp/ada", At: ago(time.Hour), Until: now.Add(30 * time.Hour), Reason: "it moves"},
	})
	central := ref("bi1")
	f := fakeAPI{
		"GET /v1/whoami": api.Whoami{Kind: "token", ID: "abcdefgh", Name: "night-operator", Role: "admin", Node: central},
		"GET /v1/status": api.Status{
			Cluster: api.ClusterRef{Name: "reports"}, Node: central, Version: "1.4.2", Quorum: true, Central: &central,
			Servers: api.Servers{Voters: 5, Reachable: 5, Survives: 2},
			Counts: api.Counts{
				Nodes: 5, NodesAlive: 5, Engines: 4, EnginesHealthy: 4, Sessions: 431, Tasks: 58, TasksPaused: 3, Running: 1,
			},
			Raft: api.Raft{Voters: []api.Ref{central, ref("bi2"), ref("bi3")}}, NewUsers: &api.NewUsers{Admitted: true},
			Warnings: []string{"one", "two"}, Alarms: alarms,
		},
		"GET /v1/warnings": api.List[api.Warning]{Items: alarms},
		"GET /v1/nodes": api.List[api.Node]{
			Items: nodes, Totals: &api.Totals{Rows: 5, All: 5, States: map[string]int{"up-active": 3, "up-draining": 1, "up-standby": 1}},
		},
		"GET /v1/sessions": api.List[api.Session]{
			Items: sessions, Totals: &api.Totals{Rows: 431, All: 431, States: map[string]int{"bi2": 131, "bi3": 300}}, Next: "x",
		},
		"GET /v1/tasks": api.List[api.Task]{
			Items: tasks, Totals: &api.Totals{Rows: 5, All: 5, States: map[string]int{"failed": 1, "running": 1, "paused": 1}},
		},
		"GET /v1/settings": api.List[api.Setting]{
			Items: settings, Totals: &api.Totals{Rows: 2, All: 67, States: map[string]int{"changed": 1, "session": 8, "door": 21}},
		},
		"GET /v1/audit": api.List[api.Audit]{Items: changes},
		"GET /v1/documents": api.List[api.Document]{
			Items: []api.Document{
				{
					Key: "sales", Engines: []peer.EngineID{sessions[0].Engine, sessions[1].Engine},
					Tasks: []string{"sales-night"}, Reloaded: ago(389 * time.Minute),
				}, {Key: "old/archive.qvw", Versions: []string{"3f9a"}, Processes: 2, Users: 11, Bytes: 1 << 28, Error: "no <module>"},
			}, Totals: &api.Totals{Rows: 2, All: 2, States: map[string]int{"loaded": 1, "idle": 1}},
		},
		"GET /v1/occurrences": api.List[api.Occurrence]{Items: []api.Occurrence{running}},
		"GET /v1/license": api.License{
			Standing: "ending", Ends: now.Add(21 * 24 * time.Hour), Until: now.Add(21 * 24 * time.Hour), Limited: true,
			Seats: []api.SeatUse{{Kind: "named", Owned: 250, Taken: 221, Returning: 9, Free: 29}, {Kind: "session", Owned: 60, Taken: 39, Free: 21}},
		},
		"GET /v1/sign-in":           api.SignInOffer{Provider: "corp"},
		"GET /v1/sign-in/links/abc": api.Whoami{Kind: "local", ID: "root", Role: "admin", Node: central},
		"POST /v1/sign-in":          api.Whoami{},
		"DELETE /v1/sign-in":        api.Nothing{},
		"GET /v1/tasks/budget":      tasks[5],
		"GET /v1/documents/sales": api.Document{
			Key: "sales", Engines: []peer.EngineID{sessions[0].Engine}, Tasks: []string{"sales-night"},
			Reloaded: ago(389 * time.Minute), Sessions: sessions[:1],
		},
		"GET /v1/settings/session.idle_timeout/history": api.List[api.Audit]{Items: changes[:1]},
	}
	f = f.with(testRest()).with(testApp())
	for _, n := range nodes {
		f["GET /v1/nodes/"+n.Name], f["GET /v1/nodes/"+string(n.ID)] = n, n
		for _, e := range n.Engines {
			f["GET /v1/engines/"+string(e.ID)], f["GET /v1/engines/"+n.Name+"/"+e.Name] = e, e
		}
	}
	for _, s := range sessions {
		f["GET /v1/sessions/"+s.ID] = s
	}
	for _, s := range settings {
		f["GET /v1/settings/"+s.Key] = s
	}
	for _, t := range tasks {
		f["GET /v1/tasks/"+t.Name] = t
		f["GET /v1/tasks/"+t.Name+"/occurrences"] = api.List[api.Occurrence]{}
	}
	f["GET /v1/tasks/stock/occurrences"] = api.List[api.Occurrence]{Items: []api.Occurrence{running}}
	f["GET /v1/tasks/orders-daily/occurrences"] = api.List[api.Occurrence]{Items: []api.Occurrence{failed, good}}
	for _, o := range []api.Occurrence{failed, good, running} {
		f["GET /v1/occurrences/"+o.ID] = o
		f["GET /v1/occurrences/"+o.ID+
			"/output"] = api.Output{Attempt: 2, Node: ref("bi3"), Text: "reading orders_2027.qvd\ncannot allocate 5.1 GiB\n", Done: true}
	}
	return f
}

// testRest returns the API responses for the less frequently used pages.
func testRest() fakeAPI {
	bi1, bi2 := ref("bi1"), ref("bi2")
	figures := api.Figures{From: ago(24 * time.Hour), Step: api.Duration(10 * time.Minute)}
	figures.Absences = []api.Absence{
		{Node: bi1, From: ago(9 * time.Hour), Until: ago(8 * time.Hour), Stopped: true},
		{Node: bi2, From: ago(40 * time.Minute), Until: ago(39 * time.Minute)},
	}
	for i := range 144 {
		n := 400 - 5*max(i-72, 72-i)
		if i == 30 {
			n = api.Unknown
		}
		figures.Users, figures.Sessions, figures.Requests = append(figures.Users,
			n), append(figures.Sessions, n), append(figures.Requests, max(n*20, api.Unknown))
		figures.Failures, figures.AnswerP95 = append(figures.Failures, i/140), append(figures.AnswerP95, 80+i%7)
		figures.CPU, figures.Memory, figures.Running = append(figures.CPU, 340), append(figures.Memory, 580), append(figures.Running, i%3)
		figures.Nodes = append(figures.Nodes, 5-b2i(i == 140))
	}
	export := api.UserToken{
		ID: "k7qm2xwa", User: "ada", Groups: []string{"finance"}, Application: "default", Note: "nightly export", State: api.TokenValid,
		Expires: now.Add(30 * 24 * time.Hour),
	}
	token := api.Token{
		ID: "abcdefgh", Name: "prometheus", Role: "viewer", State: api.TokenValid, Expires: now.Add(5 * 24 * time.Hour),
		LastUse: &api.TokenUse{At: ago(time.Minute), From: "10.0.0.9"},
	}
	rule := api.Rule{
		Row: api.Row{Etag: "3"}, Name: "finance", Action: api.RuleOpens, Resource: "Finance*", Condition: "'fast' in node.tags",
		Priority: 100, Comment: "they have much data",
	}
	app := api.Application{
		Row: api.Row{Etag: "4"}, Name: "grafana",
		ApplicationSpec: api.ApplicationSpec{
			Hosts: []string{"grafana.example"}, Engines: []string{"grafana*"}, Maintenance: "Back at nine\nWe upgrade.",
			Settings: map[string]string{"session.idle_timeout": "1h"}, RequestHeaders: map[string]string{"X-Tenant": "sales"},
			AnswerHeaders: map[string]string{"Server": ""},
		},
	}
	described := api.CatalogueEntry{
		Row: api.Row{Etag: "6"}, Document: "sales", PictureType: "image/png",
		CatalogueSpec: api.CatalogueSpec{Title: "Sales <today>", Text: "What was sold", Category: "Sales"},
	}
	library := api.Library{
		Row: api.Row{Etag: "5"}, Name: "documents", Mode: "publish", Copies: 2, Least: 1, Files: 1200, Bytes: 5 << 30, Quota: 10 << 30,
		Whole: 1, Behind: 1,
		Carriers: []api.Carrier{{Node: bi1, Folder: "/srv/usher/documents", Complete: true}, {Node: bi2, Folder: "/srv/usher/documents", Missing: 3}},
	}
	library.Homes = []api.Home{
		{Document: "<shop>", Node: library.Carriers[0].Node, Next: library.Carriers[1].Node},
		{Document: "sales.qvw", Node: library.Carriers[1].Node, Lost: true},
	}
	grant := api.Grant{
		Row: api.Row{Etag: "6"}, Name: "finance",
		GrantSpec: api.GrantSpec{Application: "default", Document: "Finance*", To: []string{"group:finance", "user:ada"}},
		By:        "user:corp/ada", At: ago(time.Hour), Warnings: []string{"this fences only requests that name the document"},
	}
	chat := api.Receiver{
		Row: api.Row{Etag: "5"}, Name: "chat", Waiting: 2, Delivered: ago(time.Hour), Failure: "the webhook responded with 404 Not Found",
		ReceiverSpec: api.ReceiverSpec{Format: "slack", Codes: []string{"task_failed"}, Objects: []string{"<b>*"}},
	}
	provider := api.Provider{
		Row: api.Row{Etag: "7"}, Name: "corp", InUse: true, HasSecret: true, Callback: "https://bi.corp.example/usher/sign-in/callback",
		ProviderSpec: api.ProviderSpec{
			Issuer: "https://login.corp.example", ClientID: "usher", Allow: []string{"domain:corp.example"},
			Scopes: []string{"email"}, NameClaim: "email",
		},
	}
	ada := api.User{Row: api.Row{Etag: "2"}, Name: "ada", Groups: []string{"finance", hostile}, By: "local:root", At: ago(time.Hour)}
	ada.NamedIn = []string{"grant finance"}
	version := func(revision uint64, at time.Duration, deleted bool) api.File {
		return api.File{
			Library: "documents", Path: "2030/sales & more.qvw", Revision: revision, Size: 3 << 20, At: ago(at), By: "token:abcdefgh",
			Nodes: []api.Ref{bi1, bi2}, Deleted: deleted,
		}
	}
	return fakeAPI{
		"GET /v1/grants": api.List[api.Grant]{
			Items: []api.Grant{
				grant, {Name: "hook", GrantSpec: api.GrantSpec{Application: "grafana", Path: "/hook", To: []string{"anyone"}}},
			}, Totals: &api.Totals{Rows: 2, All: 2, States: map[string]int{"default": 1, "grafana": 1}},
		},
		"GET /v1/grants/finance": grant,
		"GET /v1/users":          api.List[api.User]{Items: []api.User{ada, {Name: "ben", By: "local:root", At: ada.At, Disabled: true}}},
		"GET /v1/users/ada":      ada,
		"GET /v1/users/ada/access": api.UserAccess{
			Name: "ada", Local: true, Groups: ada.Groups, LockedUntil: ada.At, Seats: []api.Seat{{Kind: "named", Since: ada.At}},
			Places: []api.UserPlace{
				{Application: "default", Document: "Finance*", Open: true, Grant: "finance", Limited: true}, {Application: "default", Path: "/hr/*"},
			},
			Sessions: []api.Session{{ID: "0123456789abcdef", Application: "default", Documents: []string{"Finance1"}, Node: api.Ref{Name: "n1"}}},
			Tokens:   &api.HeldTokens{Join: []api.JoinToken{{ID: "abcd2345", State: api.TokenSuspended, Uses: 1, Expires: ada.At}}},
		},
		"GET /v1/engines": api.List[api.Engine]{
			Items: append(testNode("bi1", 41, 0, 0).Engines, api.Engine{Name: "qvs", Node: bi2, Recent: &api.Responses{
				Requests: 1200, Errors: 7, P95: api.Duration(340 * time.Millisecond), Missing: []string{"bi3"},
			}}),
		},
		"GET /v1/settings/export":            api.Settings{Settings: map[string]string{"log.level": "warn"}},
		"GET /v1/settings/acme.accept_terms": api.Setting{Value: "false"},
		"GET /v1/settings/acme.directory":    api.Setting{},
		"GET /v1/license/file": api.LicenseFile{
			LicenseSpec: api.LicenseSpec{Text: "SEATS\n", Serial: "1600 0123", Control: "42"},
		},
		"PUT /v1/grants/sales":   grant,
		"GET /v1/providers/corp": provider,
		"GET /v1/providers/staff": api.Provider{
			Row: api.Row{Etag: "8"}, Name: "staff", HasSecret: true,
			ProviderSpec: api.ProviderSpec{
				Kind: "ldap", URLs: []string{"ldaps://dc1.corp.example"}, BindName: "usher@corp.example",
				Allow: []string{"group:staff"}, CA: "PEM",
			},
		},
		"POST /v1/providers/corp/test":      api.ProviderTest{Problem: "the client's secret is wrong", Callback: provider.Callback},
		"GET /v1/settings/sign_in.url":      api.Setting{Key: "sign_in.url", Value: "https://bi.corp.example"},
		"GET /v1/settings/sign_in.roles":    api.Setting{Key: "sign_in.roles", Value: "group:cn=bi-admins=admin,user:eve=viewer"},
		"GET /v1/settings/license.required": api.Setting{Key: "license.required", Value: "false"},
		"GET /v1/license/history": api.List[api.LicenseEntry]{Items: []api.LicenseEntry{
			{
				Number: 2, Serial: "1600 0123", Terms: []api.LicenseTerm{{Kind: "named", Count: 250}, {Kind: "session", Count: 60}},
				By: "token:abcdefgh", At: ago(400 * 24 * time.Hour), Until: now.Add(21 * 24 * time.Hour),
			}, {Number: 1, Removed: true, By: "local:root", At: ago(500 * 24 * time.Hour)},
		}},
		"POST /v1/warnings/test": api.AlarmTest{
			Receivers: &[]api.Delivery{
				{Receiver: "chat", Failure: "the webhook responded with 404 Not Found"}, {Receiver: "ops", Delivered: true},
			}, Node: bi1, Until: now.Add(10 * time.Minute), MetricsRead: &api.TokenUse{At: ago(20 * time.Second), From: "10.0.0.9"},
		},
		"GET /v1/receivers":      api.List[api.Receiver]{Items: []api.Receiver{chat}},
		"GET /v1/receivers/chat": chat,
		"PUT /v1/receivers/chat": chat,
		"GET /v1/libraries/documents/browse": api.List[api.Entry]{Items: []api.Entry{
			{Path: "2030/old/", Folder: true, Files: 1100, Size: 4 << 30, At: ago(time.Hour), By: "local:root", Revision: 7},
			{Path: "2030/sales & more.qvw", Files: 1, Size: 3 << 20, At: ago(time.Hour), By: "user:corp/ada", Revision: 9},
			{Path: "2030/gone.qvw", Files: 1, At: ago(time.Hour), By: "local:root", Revision: 8, Deleted: true},
		}, Totals: &api.Totals{Rows: 3, All: 3, States: map[string]int{}}},
		"GET /v1/libraries/documents/files/2030/sales & more.qvw": api.FileVersions{Items: []api.File{
			version(9, time.Hour, false), version(8, 2*time.Hour, true), version(7, 50*time.Hour, false),
		}},
		"GET /v1/audit/access": api.List[api.Access]{Next: "x", Missing: []api.Ref{bi2}, Items: []api.Access{
			{
				At: ago(time.Minute), Kind: api.AccessRefused, User: hostile, Client: "10.31.4.18",
				Reason: "the password is wrong", Node: bi1,
			},
			{
				At: ago(time.Hour), Kind: api.AccessOpened, User: "ada", Document: "sales",
				Application: "grafana", Client: "10.31.4.19", Node: bi1,
			},
			{At: ago(2 * time.Hour), Kind: api.AccessEnded, User: "ada", Reason: "token-expired", Node: bi1},
		}},
		"GET /v1/seats/days": api.List[api.SeatDay]{Items: []api.SeatDay{
			{Day: "2027-03-15", Kind: "named", Taken: 58}, {Day: "2027-03-15", Kind: "document", Taken: 9},
			{Day: "2027-01-04", Kind: "named", Taken: 163},
		}},
		"GET /v1/figures": figures,
		"GET /v1/figures/runs": api.DayRuns{From: ago(24 * time.Hour), Ended: 39, Failed: 1, Runs: []api.DayRun{
			{ID: "sales@2027-03-15T20:00:00Z", Task: "sales", State: "succeeded", Began: ago(13 * time.Hour), Ended: ago(12 * time.Hour)},
			{
				ID: "people@2027-03-15T20:10:00Z", Task: "people", State: "succeeded",
				Began: ago(770 * time.Minute), Ended: ago(11 * time.Hour),
			},
			{
				ID: "orders-daily@2027-03-16T02:42:00Z", Task: hostile, State: "failed",
				Began: ago(6 * time.Hour), Ended: ago(350 * time.Minute),
			},
			{ID: "stock@2027-03-16T08:31:00Z", Task: "stock", State: "started", Began: ago(11 * time.Minute)},
		}},
		"GET /v1/tokens":          api.List[api.Token]{Items: []api.Token{token}},
		"GET /v1/user-tokens":     api.List[api.UserToken]{Items: []api.UserToken{export}},
		"POST /v1/user-tokens":    api.NewUserToken{UserToken: export, Secret: "ushd_shown-once"},
		"GET /v1/tokens/abcdefgh": token,
		"POST /v1/tokens":         api.NewToken{Token: token, Secret: "usht_shown-once"},
		"GET /v1/join-tokens": api.List[api.JoinToken]{Items: []api.JoinToken{{
			ID: "jjjjjjjj", State: api.TokenValid, Uses: 10, Used: 2, Expires: now.Add(time.Hour),
		}}},
		"GET /v1/secrets":       api.List[api.Secret]{Items: []api.Secret{{Name: "hook", At: ago(time.Hour), Tasks: []string{"tell"}}}},
		"GET /v1/rules":         api.List[api.Rule]{Items: []api.Rule{rule}},
		"GET /v1/rules/finance": rule,
		"POST /v1/rules/test": api.RuleTested{
			Action: api.RuleOpens, Fits: true, Engines: []api.RuleTestEngine{{Node: bi1, Allowed: true}, {Node: bi2}},
		},
		"GET /v1/route": api.Route{
			Door: bi1, Strategy: "least-loaded",
			Engines: []api.RouteEngine{
				{Node: bi2, Engine: "id/qvs", Verdict: api.RouteChosen, Loaded: true},
				{
					Node: ref("bi3"), Engine: "id-of-bi3/qvs", Verdict: api.RouteIn,
					Usage: api.Usage{Permille: 1000, Signal: peer.SignalMemory, Saturated: true},
				}, {Node: bi1, Verdict: api.RouteOut, Reason: "rule", Rule: "finance"},
			},
		},
		"GET /v1/ca": api.Authority{
			Phase: "done", Members: []api.Certificate{{Node: bi1, Until: now.Add(20 * 24 * time.Hour)}},
		},
		"GET /v1/snapshots": api.List[api.SavedSnapshot]{Items: []api.SavedSnapshot{{
			Node: bi1, Name: "state-7.snap", At: ago(5 * time.Hour), Size: 123456,
		}}},
		"GET /v1/application-status": api.List[api.ApplicationStatus]{Items: []api.ApplicationStatus{
			{
				Name: "grafana", URL: "https://grafana.example/", Access: "granted", Engines: 3, Healthy: 2, Sessions: 41,
				OpenTo: &api.Audience{To: []string{"signed-in"}, Varies: true, Limited: true},
			},
			{Name: "default", Access: "open", Engines: 1, OpenTo: &api.Audience{To: []string{"anyone"}}},
		}},
		"GET /v1/applications":         api.List[api.Application]{Items: []api.Application{app}},
		"GET /v1/certificates":         api.List[api.DoorCertificate]{Items: testCertificates()},
		"GET /v1/applications/grafana": app,
		"GET /v1/libraries":            api.List[api.Library]{Items: []api.Library{library}},
		"GET /v1/libraries/documents":  library,
		"GET /v1/providers": api.List[api.Provider]{Items: []api.Provider{
			provider, {Name: "test", ProviderSpec: api.ProviderSpec{Issuer: "https://test.example", Allow: []string{"everybody"}}},
		}},
		"GET /v1/turned-away": api.List[api.TurnedAway]{Items: []api.TurnedAway{{
			User: "ada", Document: "sales", Reason: "no seat is free", Count: 3, Last: ago(time.Hour), Node: bi1,
		}}},
		"GET /v1/seats": api.List[api.Seat]{Items: []api.Seat{
			{Kind: "named", State: api.SeatInUse, User: "user-17", By: "group:finance", Sessions: 1, Since: ago(71 * 24 * time.Hour)},
			{
				Kind: "named", State: api.SeatReturning, User: "user-9", Since: ago(time.Hour),
				Used: ago(30 * time.Minute), Free: now.Add(20 * time.Hour),
			},
		}},
		"GET /v1/nodes/bi2/log": api.NodeLog{
			Node: bi2, Before: 12,
			Lines: []api.LogLine{
				{At: ago(time.Hour), Level: "warn", Message: "engine refused a probe", Fields: map[string]string{"engine": "qvs"}},
				{At: ago(time.Minute), Level: "info", Message: "joined"},
			},
		},
		"POST /v1/nodes/bi2/doctor": api.Doctor{
			Node: bi2, Checks: []api.Line{
				{Check: "clock", Verdict: api.VerdictOK, Seen: "3ms apart"},
				{Check: "disk space", Verdict: api.VerdictFailed, Seen: "1 % is free", Next: "make room"},
			},
		},
		"POST /v1/tasks/preview": api.TaskPreview{Next: []time.Time{now.Add(18 * time.Hour)}, Nodes: []api.Ref{bi1, bi2}},
		"POST /v1/license/check": api.LicenseChange{
			Row: api.Row{Etag: "8"}, Changes: []api.AuditChange{{Field: "named", Before: "250", After: "200"}},
			Losses: []string{"12 users lose their seats"},
		},
		"GET /v1/settings/portal.enabled": api.Setting{Key: "portal.enabled", Value: "false"},
		"GET /v1/catalogue": api.List[api.CatalogueEntry]{
			Items: []api.CatalogueEntry{described}, Totals: &api.Totals{All: 1, Rows: 1, States: map[string]int{"shown": 1, "hidden": 0}},
		},
		"GET /v1/catalogue/sales": described,
	}
}

// operation is the OpenAPI description of one method and path.
type operation struct {
	Parameters []struct {
		Name string
		Ref  string `json:"$ref"` // set instead of Name for a shared parameter
	}
}

func (o *operation) takes(name string) bool {
	for _, p := range o.Parameters {
		if p.Name == name || p.Ref == "#/components/parameters/"+name {
			return true
		}
	}
	return false
}

// operations returns a function that finds a request's operation in the real API's description, or nil if there is none.
var operations = sync.OnceValues(func() (func(*http.Request) *operation, error) {
	text, err := json.Marshal(rest.OpenAPI(admin.New(admin.Config{}).Routes()))
	if err != nil {
		return nil, err
	}
	var described struct {
		Paths map[string]map[string]*operation
	}
	if err := json.Unmarshal(text, &described); err != nil {
		return nil, err
	}
	mux, byPattern := http.NewServeMux(), map[string]*operation{}
	for path, methods := range described.Paths {
		for method, o := range methods {
			pattern := strings.ToUpper(method) + " " + strings.ReplaceAll(path, "{path}", "{path...}")
			byPattern[pattern] = o
			mux.Handle(pattern, http.NotFoundHandler())
		}
	}
	return func(r *http.Request) *operation {
		_, pattern := mux.Handler(r)
		return byPattern[pattern]
	}, nil
})

// asDescribed wraps a fake API and fails the test for any request that the real API does not support.
func asDescribed(t testing.TB, fake http.Handler) http.Handler {
	t.Helper()
	find, err := operations()
	testkit.OK(t, err)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		o := find(r)
		if o == nil {
			t.Errorf("the console sent %s %s, want only routes that the API has", r.Method, r.URL.Path)
		}
		for name := range r.URL.Query() {
			if o != nil && !o.takes(name) {
				t.Errorf("the console sent %s %s with the parameter %s, want only parameters that the route has",
					r.Method, r.URL.Path, name)
			}
		}
		fake.ServeHTTP(w, r)
	})
}

func testCertificates() []api.DoorCertificate {
	return []api.DoorCertificate{
		{Name: "_.example.com", State: "valid", Hosts: []string{"*.example.com"}, Issuer: "Example CA", Expires: now.AddDate(0, 2, 0)},
		{Name: "bi.example", State: "failed", Hosts: []string{"bi.example"}, NextOrder: now.Add(time.Hour), Error: "http-01: got <html>"},
	}
}
