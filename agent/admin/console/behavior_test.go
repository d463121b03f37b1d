package console

import (
	"bytes"
	"io"
	"maps"
	"mime/multipart"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
)

// expect fails the test unless a page contains each text. A text that starts with "!" must be absent.
func expect(t *testing.T, f fakeAPI, address string, texts ...string) {
	t.Helper()
	page := visitPage(t, f, http.MethodGet, root+address, "").Body.String()
	for _, text := range texts {
		if text, absent := strings.CutPrefix(text, "!"); strings.Contains(page, text) == absent {
			t.Errorf("GET %s contains %q: %t, want %t", address, text, absent, !absent)
		}
	}
}

// submit opens a form, edits it and sends it.
func submit(t *testing.T, f fakeAPI, address string, edits url.Values) *httptest.ResponseRecorder {
	t.Helper()
	form := formOf(t, visitPage(t, f, http.MethodGet, root+address, ""))
	maps.Copy(form, edits)
	return visitPage(t, f, http.MethodPost, root+address, form.Encode())
}

func TestHeadlineNamesTheApplicationThatRefusesUsers(t *testing.T) {
	const all = "New sessions are being refused"
	for names, want := range map[string]string{
		"wiki":               "The application wiki is refusing",
		"default":            "The application default is refusing",
		"wiki wiki2":         "These applications are refusing new sessions: wiki",
		"":                   all,
		"wiki wiki2 default": all,
	} {
		f := testCluster()
		s := f["GET /v1/status"].(api.Status)
		s.NewUsers = &api.NewUsers{Refused: []api.Refusal{{Reason: "application wiki2 is only mentioned", Applications: strings.Fields(names)}}}
		expect(t, f.with(fakeAPI{"GET /v1/status": s, "GET /v1/application-status": api.List[api.ApplicationStatus]{
			Items: []api.ApplicationStatus{{Name: "wiki"}, {Name: "wiki2", Healthy: 1}, {Name: "default", Healthy: 1}},
		}}), "", "<h1>"+want)
	}
}

func TestReplicaOnADeadNodeIsShownAsUnreachable(t *testing.T) {
	expect(t, testCluster().with(fakeAPI{"GET /v1/libraries": api.List[api.Library]{Items: []api.Library{{
		Name: "documents", Behind: 1, Down: 1, Carriers: []api.Carrier{{Node: ref("bi2"), Down: true}},
	}}}}), "libraries", "<h1>One replica is unreachable", "unreachable</span>", "!in sync", "!pending")
}

func TestNodePageSaysIfItsConnectionsCouldNotBeCounted(t *testing.T) {
	f, address := testCluster(), "GET /v1/nodes/"+string(nodeID("bi2"))
	expect(t, f, "nodes/bi2", "12 connections", "!could not be counted")
	silent := f[address].(api.Node)
	silent.Count = nil
	expect(t, f.with(fakeAPI{address: silent}), "nodes/bi2", "could not be counted")
	expect(t, f.with(fakeAPI{address: refused}), "nodes/bi2", "could not be counted", "It drains already")
}

func TestDownloadsAreNamedFilesThatCanBeAppliedAgain(t *testing.T) {
	f := testCluster()
	for address, want := range map[string]string{"license.lef": "SEATS\n", "settings.yaml": "settings:\n    log.level: warn\n"} {
		w, name := visitPage(t, f, http.MethodGet, root+address, ""), "reports-"+strings.Replace(address, ".", "-2027-03-16.", 1)
		if w.Body.String() != want || !strings.Contains(w.Header().Get("Content-Disposition"), name) {
			t.Errorf("GET %s = %v %q, want %s with %q", address, w.Header(), w.Body, name, want)
		}
	}
	expect(t, f, "audit", `download="reports-audit-2027-03-16.jsonl"`)
	expect(t, f, "safety", `download="reports-backup-2027-03-16.usher-snapshot"`)
	sent := sentTo[api.Settings](t, f, "POST /v1/settings/import")
	submit(t, f, "import-settings", url.Values{"file": {visitPage(t, f, http.MethodGet, root+"settings.yaml", "").Body.String()}})
	if sent.Settings["log.level"] != "warn" {
		t.Errorf("importing the download sent %+v, want log.level", sent)
	}
}

func TestReceiverFormKeepsTheEmailAddressVisible(t *testing.T) {
	f := testCluster().with(fakeAPI{"GET /v1/receivers/ops": api.Receiver{Email: "ops@example.com"}, "PUT /v1/receivers/x": refused})
	expect(t, f, "receivers/ops/edit", `type="text" value="ops@example.com"`)
	if page := submit(t, f, "new-receiver", url.Values{"address": {"ops@exampel"}}).Body.String(); !strings.Contains(page, "ops@exampel") {
		t.Errorf("the form after an error is %s, want the typed address", page)
	}
}

func TestTextAreasAreSavedWithoutCRLF(t *testing.T) {
	const stored = "a &&\nb\n"
	f := testCluster().with(fakeAPI{
		"GET /v1/rules/finance":  api.Rule{Condition: stored},
		"GET /v1/receivers/chat": api.Receiver{ReceiverSpec: api.ReceiverSpec{CA: stored}},
	})
	rule, receiver := sentTo[api.RuleSpec](t, f, "PUT /v1/rules/finance"), sentTo[api.ReceiverChange](t, f, "PUT /v1/receivers/chat")
	for want, edits := range map[string]url.Values{stored: nil, "c\nd": {"condition": {"c\r\nd"}, "ca": {"c\r\nd"}}} {
		submit(t, f, "rules/finance/edit", edits)
		if submit(t, f, "receivers/chat/edit", edits); rule.Condition != want || receiver.CA != want {
			t.Errorf("the forms saved %q and %q, want %q", rule.Condition, receiver.CA, want)
		}
	}
}

func TestEveryOperatorActionHasALabel(t *testing.T) {
	labels := new(request).actionLabels()
	for k := range fsm.Kind(255) {
		if k.Level() > 0 && k.Proposer() == fsm.ByOperator && labels[k.String()] == "" {
			t.Errorf("the action %s has no label, want one in actions.go", k)
		}
	}
}

func TestSizesAreShownInUnits(t *testing.T) {
	const key = "door.max_body_bytes"
	s := api.Setting{Key: key, Type: "size", Value: "1073741824", Default: "2097152", Accepts: "a size from 0 to 1099511627776 bytes"}
	changes := api.List[api.Audit]{Items: []api.Audit{
		{Action: "setting.set", Target: key, Changes: []api.AuditChange{{Before: "1025", After: s.Value}}},
		{Action: "file.publish", Detail: "a.qvw: 2097152 bytes"},
		{Action: "library.put", Changes: []api.AuditChange{{Field: "quota", After: "2097152"}}},
	}}
	f := testCluster().with(fakeAPI{
		"GET /v1/settings": api.List[api.Setting]{Items: []api.Setting{s}}, "GET /v1/settings/" + key: s,
		"GET /v1/settings/" + key + "/history": changes, "GET /v1/audit": changes,
	})
	for _, address := range []string{"settings?open=" + key, "settings/" + key + "/set", "settings/" + key + "/unset", "audit"} {
		expect(t, f, address, "1 GiB", "!1073741824", "!2097152", "!1099511627776")
	}
}

func TestAdviceLinksToThePageOfTheManualThatItCites(t *testing.T) {
	const page = "docs/operate/runbook.md#new-users-are-refused"
	v := &request{Me: api.Whoami{Role: "viewer"}}
	want := []button{{Name: "Read the manual", Href: "https://github.com/ushercluster/usher/blob/main/" + page, Page: true}}
	if got := v.Advised(&[]api.Action{{Page: page}}); !slices.Equal(got, want) {
		t.Errorf("Advised(%q) = %v, want %v", page, got, want)
	}
}

func TestWarningsButtonsFollowItsActionsAndNotItsText(t *testing.T) {
	v := &request{Me: api.Whoami{Role: "admin"}, r: httptest.NewRequest(http.MethodGet, root, nil)}
	w := api.Warning{Next: "do not run usher central move", Actions: []api.Action{{Command: "node remove", Name: "n2"}}}
	if got := v.alarm(w).Buttons; len(got) != 1 || got[0].Href != at("nodes", "n2", "remove") {
		t.Errorf("the buttons are %+v, want only the one that removes n2", got)
	}
}

func TestAdviceLinksToTheFormsThatTheRoleAllows(t *testing.T) {
	for action, want := range map[api.Action][]string{
		{Command: "node remove", Name: "n2"}:              {"nodes/n2/remove"},
		{Command: "setting unset", Name: "cluster.hold"}:  {"settings/cluster.hold/unset"},
		{Command: "cluster certificate", Name: "add"}:     {"new-certificate"},
		{Command: "node remove"}:                          nil,
		{Command: "grant add", Name: "a"}:                 {"new-grant?application=a"},
		{Command: "application set --setting", Name: "a"}: {"applications/a/settings"},
	} {
		v, actions := &request{Me: api.Whoami{Role: "admin"}}, &[]api.Action{action}
		var got []string
		for _, b := range v.Advised(actions) {
			got = append(got, strings.TrimPrefix(b.Href, root))
		}
		if v.Me.Role = "viewer"; !slices.Equal(got, want) || v.Advised(actions) != nil {
			t.Errorf("Advised(%v) = %q, and %v for a viewer; want %q and none", action, got, v.Advised(actions), want)
		}
	}
}

func TestChartHasAScaleAndTheSelectedPeriod(t *testing.T) {
	for peak, want := range map[int]int{api.Unknown: 1, 1: 1, 4: 5, 21: 30, 400: 500, 501: 1000} {
		if got := scaleTop([]int{peak}); got != want {
			t.Errorf("scaleTop(%d) = %d, want %d", peak, got, want)
		}
	}
	f := testCluster()
	all := f["GET /v1/figures"].(api.Figures)
	f["GET /v1/figures"] = func(r *http.Request) any {
		if q := r.URL.Query(); q.Get("since") == "6h" && q.Get("step") == "3m" {
			all.Step = api.Duration(3 * 60e9)
		}
		return all
	}
	expect(t, f, "?period=nonsense", "<h2>Last 24 hours", `text-anchor="end">500</text>`)
	expect(t, f, "?period=6h", "<h2>Last 6 hours", `aria-current="true">6 hours`)
}

func TestFormsOfferKnownNames(t *testing.T) {
	f := testCluster().with(fakeAPI{"GET /v1/documents": api.List[api.Document]{Items: []api.Document{{Key: "grafana:home"}}}})
	expect(t, f, "new-application", `<option value="qvs">`, `<option value="ssd">`, `<option value="bi3">`)
	expect(t, f, "new-grant", `<option value="home">`)
	expect(t, f, "new-token", `<option value="grafana:home">`)
}

func TestUploadStreamsLargeFilesAndPublishesOnlyACompleteForm(t *testing.T) {
	var body bytes.Buffer
	form := multipart.NewWriter(&body)
	testkit.OK(t, form.WriteField("folder", "/2030/"))
	for _, file := range []api.FileChange{{Path: "large.qvw", Size: maxForm + 1}, {Path: "empty.txt"}} {
		w, err := form.CreateFormFile("file", file.Path)
		testkit.OK(t, err)
		_, _ = w.Write(make([]byte, file.Size))
	}
	testkit.OK(t, form.Close())
	whole := []api.FileChange{{Path: "2030/large.qvw", Content: "c", Size: maxForm + 1}, {Path: "2030/empty.txt", Content: "c"}}
	for length, want := range map[int][]api.FileChange{body.Len(): whole, maxForm: nil, body.Len() - len(form.Boundary()): nil} {
		f := testCluster().with(fakeAPI{"POST /v1/libraries/documents/uploads": func(r *http.Request) any {
			n, _ := io.Copy(io.Discard, r.Body)
			return api.Upload{Content: "c", Size: n}
		}})
		sent := sentTo[api.FileChanges](t, f, "POST /v1/libraries/documents/changes")
		r := httptest.NewRequestWithContext(t.Context(), http.MethodPost, root+"libraries/documents/upload",
			bytes.NewReader(body.Bytes()[:length]))
		r.Header.Set("Content-Type", form.FormDataContentType())
		New(Config{API: f}).ServeHTTP(httptest.NewRecorder(), r)
		if diff := cmp.Diff(want, sent.Changes); diff != "" {
			t.Errorf("the changes for %d of %d bytes differ (-want +got):\n%s", length, body.Len(), diff)
		}
	}
}

func TestJoinCommandStartsTheService(t *testing.T) {
	f := testCluster().with(fakeAPI{"POST /v1/join-tokens": api.NewJoinToken{Token: "ushj_x", Contacts: []string{"10.0.0.1:14747"}}})
	const want = "usher join --start 10.0.0.1:14747"
	if got := visitPage(t, f, "POST", "/console/new-join-token", "uses=1").Body.String(); !strings.Contains(got, want) {
		t.Errorf("creating a join token shows %s, want %q", got, want)
	}
}

func TestRemovalOfANodeNamesWhatOnlyItHas(t *testing.T) {
	losses := api.Removal{Files: []api.SoleFiles{{Text: "only node bi2 has 3 files"}}, Warnings: []string{"task load needs it"}}
	f := testCluster().with(fakeAPI{"POST /v1/nodes/bi2/removal": losses})
	expect(t, f, "nodes/bi2/remove", "Only node bi2 has 3 files", "Task load needs it")
}

func TestTaskShowsAFailureThatALaterRunDoesNotMakeUpFor(t *testing.T) {
	f := testCluster()
	task := api.Task{Name: "import", Last: new(testRun("import", "succeeded", time.Minute, time.Second))}
	task.Failed = &api.TaskFailures{Omitted: 2, Runs: []api.FailedRun{
		{ID: "import@2030-01-01T00:00:00Z", State: "failed", Ended: ago(time.Hour), Values: map[string]string{"file": "<b>.csv"}},
	}}
	f["GET /v1/tasks"] = api.List[api.Task]{Items: []api.Task{task}}
	f["GET /v1/tasks/import"] = task
	f["GET /v1/tasks/import/occurrences"] = api.List[api.Occurrence]{Items: []api.Occurrence{*task.Last}}
	f["GET /v1/occurrences/"+task.Last.ID] = *task.Last

	expect(t, f, "tasks", "file=&lt;b&gt;.csv")
	expect(t, f, "tasks/import", "file=&lt;b&gt;.csv", "not listed: 2")
	expect(t, f, "tasks/import/run", `name="repeat"`, "file=&lt;b&gt;.csv")
}
