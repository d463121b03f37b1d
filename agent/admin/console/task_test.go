package console

import (
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/api"
)

var seenField = regexp.MustCompile(`name="seen" value="([0-9a-f]+)"`)

// savedTasks makes the fake API record each save: its method, path, precondition and idempotency key. It also keeps the last task
// sent.
func savedTasks(t *testing.T, f fakeAPI, names ...string) (fakeAPI, *[]string, *api.TaskSpec) {
	t.Helper()
	var calls []string
	var spec api.TaskSpec
	note := func(r *http.Request) any {
		calls = append(calls,
			strings.TrimSpace(r.Method+" "+r.URL.Path+" "+r.Header.Get("If-Match")+r.Header.Get("If-None-Match")+" "+
				r.Header.Get(api.HeaderIdempotency)))
		if spec = (api.TaskSpec{}); r.Method == http.MethodPut {
			if err := json.NewDecoder(r.Body).Decode(&spec); err != nil {
				t.Error(err)
			}
		}
		return api.Task{}
	}
	more := fakeAPI{}
	for _, name := range names {
		more["PUT /v1/tasks/"+name], more["DELETE /v1/tasks/"+name] = note, note
	}
	return f.with(more), &calls, &spec
}

// A schedule change is saved only after a preview, and other changes are saved immediately. Fields missing from the form are
// preserved.
func TestTaskFormNeedsPreviewOnlyForScheduleChanges(t *testing.T) {
	f, calls, saved := savedTasks(t, testCluster(), "report-orders", "orders-daily")
	const address = "/console/tasks/report-orders/edit"
	form := url.Values{"key": {"k"}, "does": {"reload"}, "what": {"summary"}, "triggers": {"after orders-daily succeeded"}}
	if got := visitPage(t, f, "POST", address, form.Encode()); got.Code != http.StatusSeeOther || len(*calls) != 1 {
		t.Fatalf("POST of a new document = %d with the calls %q, want 303 and one call: %s", got.Code, *calls, got.Body)
	}
	want := f["GET /v1/tasks/report-orders"].(api.Task).TaskSpec
	want.Document = "summary"
	if diff := cmp.Diff(want, *saved); diff != "" {
		t.Errorf("the saved task differs (-want +got):\n%s", diff)
	}

	form.Set("cron", "0 5 * * *")
	asked := visitPage(t, f, "POST", address, form.Encode())
	seen := seenField.FindStringSubmatch(asked.Body.String())
	if asked.Code != http.StatusOK || len(*calls) != 1 || seen == nil {
		t.Fatalf("POST of a new schedule = %d with the calls %q, want a preview and no new call: %s", asked.Code, *calls, asked.Body)
	}
	form.Set("seen", seen[1])
	if got := visitPage(t, f, "POST", address, form.Encode()); got.Code != http.StatusSeeOther ||
		len(*calls) != 2 || saved.Cron != "0 5 * * *" {
		t.Errorf("POST of the previewed schedule = %d with the calls %q and %+v, want 303 and the schedule saved", got.Code, *calls, saved)
	}
	form.Set("cron", "0 6 * * *")
	if got := visitPage(t, f, "POST", address, form.Encode()); got.Code != http.StatusOK || len(*calls) != 2 {
		t.Errorf("POST of another schedule than previewed = %d with the calls %q, want a preview and no new call", got.Code, *calls)
	}
}

func TestTaskFormChangesTheRetryDelayOnlyIfItHasThatField(t *testing.T) {
	f, _, saved := savedTasks(t, testCluster(), "daily")
	was := api.TaskSpec{Document: "sales", Every: api.Duration(time.Hour), RetryDelay: api.Duration(time.Minute)}
	f["GET /v1/tasks/daily"] = api.Task{Name: "daily", TaskSpec: was}

	for field, want := range map[string]time.Duration{"": time.Minute, "&retry_delay=": 0, "&retry_delay=10m": 10 * time.Minute} {
		got := visitPage(t, f, "POST", "/console/tasks/daily/edit", "does=reload&what=sales&every=1h"+field)
		if got.Code != http.StatusSeeOther || saved.RetryDelay.D() != want {
			t.Errorf("POST with %q = %d with the delay %s, want 303 and %s", field, got.Code, saved.RetryDelay, want)
		}
	}
}

// Changing only a task's document needs no preview, even though the form submits its absent triggers and blackout windows as empty
// strings.
func TestEmptyFormFieldsAreNoScheduleChange(t *testing.T) {
	f, calls, saved := savedTasks(t, testCluster(), "daily")
	f["GET /v1/tasks/daily"] = api.Task{Name: "daily", TaskSpec: api.TaskSpec{Document: "salse", Every: api.Duration(24 * time.Hour)}}
	form := url.Values{"key": {"k"}, "does": {"reload"}, "what": {"sales"}, "every": {"24h"}, "triggers": {""}, "not_while": {""}}
	got := visitPage(t, f, "POST", "/console/tasks/daily/edit", form.Encode())
	if got.Code != http.StatusSeeOther || len(*calls) != 1 || saved.Document != "sales" {
		t.Errorf("POST = %d with the calls %q and the document %q, want 303 and sales saved at once", got.Code, *calls, saved.Document)
	}
}

func TestTaskFormAcceptsDays(t *testing.T) {
	f, _, saved := savedTasks(t, testCluster(), "weekly")
	form := url.Values{"key": {"k"}, "does": {"reload"}, "what": {"sales"}, "every": {"7d"}, "triggers": {""}, "not_while": {""}}
	f["GET /v1/tasks/weekly"] = api.Task{Name: "weekly", TaskSpec: api.TaskSpec{Document: "salse", Every: api.Duration(168 * time.Hour)}}
	if got := visitPage(t, f, "POST", "/console/tasks/weekly/edit", form.Encode()); saved.Every != api.Duration(168*time.Hour) {
		t.Errorf("POST with every=7d = %d and saved %v, want 168h", got.Code, saved.Every)
	}
}

func TestTaskFileIsImportedOnlyAsPreviewed(t *testing.T) {
	f, calls, _ := savedTasks(t, testCluster(), "load", "orders-daily")
	form := url.Values{
		"key": {"k"}, "file": {"tasks:\n  orders-daily: {document: orders, triggers: [after load]}\n  load: {document: raw, every: 1h}\n"},
	}
	asked := visitPage(t, f, "POST", "/console/import-tasks", form.Encode())
	seen := seenField.FindStringSubmatch(asked.Body.String())
	if asked.Code != http.StatusOK || len(*calls) != 0 || seen == nil {
		t.Fatalf("the first POST = %d with the calls %q, want a preview and no call: %s", asked.Code, *calls, asked.Body)
	}
	form.Set("seen", seen[1])
	done := visitPage(t, f, "POST", "/console/import-tasks", form.Encode())
	want := []string{"PUT /v1/tasks/load * k-0", `PUT /v1/tasks/orders-daily "9" k-1`}
	if diff := cmp.Diff(want, *calls); diff != "" || done.Code != http.StatusSeeOther {
		t.Errorf("POST after the preview = %d, want 303; calls (-want +got):\n%s", done.Code, diff)
	}
	f["PUT /v1/tasks/orders-daily"] = &api.Problem{Status: http.StatusPreconditionFailed, Code: api.CodeConflict, Detail: "it has changed"}
	half := visitPage(t, f, "POST", "/console/import-tasks", form.Encode())
	const partial = "Orders-daily: it has changed. 1 of 2 tasks were changed before this error."
	if half.Code != http.StatusPreconditionFailed || !strings.Contains(half.Body.String(), partial) {
		t.Errorf("POST that fails midway = %d, want 412 with %q: %s", half.Code, partial, half.Body)
	}
	form.Set("file", "tasks: {load: {document: raw, every: 2h}}")
	*calls = nil
	if other := visitPage(t, f, "POST", "/console/import-tasks", form.Encode()); other.Code != http.StatusOK || len(*calls) != 0 {
		t.Errorf("POST of another file than previewed = %d with the calls %q, want a preview and no call", other.Code, *calls)
	}
}

func TestTaskCommandHasAFlagForEveryField(t *testing.T) {
	for want, spec := range map[string]api.TaskSpec{
		"usher task add x --document d --cron '0 3 * * *'": {
			Document: "d", Cron: "0 3 * * *", Zone: "UTC", Attempts: 3, Timeout: api.Duration(time.Hour), CatchUp: api.Duration(time.Hour),
		},
		"usher task add x --url http://a/b --method PUT --header 'A: b' --body '{}' --status 204 --every 1h30m --priority 5 --attempts 1 --attempt-timeout 5m --catch-up 2h": {
			HTTP:  &api.HTTPCall{URL: "http://a/b", Method: "PUT", Header: map[string]string{"A": "b"}, Body: "{}", Status: []int{204}},
			Every: api.Duration(90 * time.Minute), Priority: 5, Attempts: 1, Timeout: api.Duration(5 * time.Minute),
			CatchUp: api.Duration(2 * time.Hour),
		},
		"usher task add x --program p --trigger 'after a' --trigger external --zone Europe/Berlin --not-while '0 22 * * sat for 6h' --tag big --spread at-once --overlap allow --missed skip --label l --writes lib/f": {
			Program: "p", Triggers: []string{"after a", "external"}, Zone: "Europe/Berlin", NotWhile: []string{"0 22 * * sat for 6h"},
			Tag: "big", Spread: "at-once", Overlap: "allow", Missed: "skip", Labels: []string{"l"}, Writes: []string{"lib/f"},
		},
	} {
		if got := taskCommand("x", spec, false); got != want {
			t.Errorf("taskCommand = %s\nwant %s", got, want)
		}
	}
}

func TestAreaChartDrawsValuesNextToGaps(t *testing.T) {
	for want, values := range map[string][]int{
		`M0 8.5L500 18.5L1000 8.5V20H0Z`: {2, 0, 2},
		`M500 8.5h4V20H500Z`:             {api.Unknown, 2, api.Unknown},
		`M1000 8.5h-4V20H1000Z`:          {api.Unknown, api.Unknown, 2},
	} {
		got := area(values, 2, 20, 10)
		if !strings.HasPrefix(got, `<path class="area" d="`+want+`"/>`) || strings.Count(got, "<path") != 2 {
			t.Errorf("area(%v) = %s, want the path %s", values, got, want)
		}
	}
}

// unread is a request body that fails the test if it is read.
type unread struct{ *testing.T }

func (u unread) Read([]byte) (int, error) {
	u.Error("the console read the upload, want it to check the role first")
	return 0, io.EOF
}

func TestUploadIsRefusedUnreadIfTheCallerLacksTheRole(t *testing.T) {
	for _, tt := range []struct{ form, role string }{
		{"import-tasks", "viewer"}, {"import-tasks", "runner"}, {"import-settings", "operator"}, {"apply-cluster", "scheduler"},
	} {
		f := testCluster()
		f["GET /v1/whoami"] = api.Whoami{Kind: "token", ID: "abcdefgh", Role: tt.role}
		r, w := httptest.NewRequestWithContext(t.Context(), "POST", "/console/"+tt.form, unread{t}), httptest.NewRecorder()
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		New(Config{API: f}).ServeHTTP(w, r)
		if w.Code != http.StatusForbidden || !strings.Contains(w.Body.String(), "you have the role "+tt.role) {
			t.Errorf("%s as %s: status %d, want 403 and a page that names the role", tt.form, tt.role, w.Code)
		}
	}
}

func TestTaskFormSetsHowATaskWrites(t *testing.T) {
	for field, want := range map[string]string{"&writes=direct": "direct", "&writes=a/x%0D%0Ab/y": "a/x b/y", "&writes=": "", "": "none"} {
		f, _, saved := savedTasks(t, testCluster(), "import")
		was := api.TaskSpec{Program: "import", Every: api.Duration(time.Hour), Writes: []string{"none"}}
		f["GET /v1/tasks/import"] = api.Task{Name: "import", TaskSpec: was}

		visitPage(t, f, "POST", "/console/tasks/import/edit", "key=k&does=program&what=import&every=1h"+field)
		if got := strings.Join(saved.Writes, " "); got != want || saved.Program != "import" {
			t.Errorf("the form with %q saves %+v, want the writes %q", field, saved, want)
		}
	}
}

func TestTaskPageNamesTheNodeOfDirectPrograms(t *testing.T) {
	f := testCluster()
	task := f["GET /v1/tasks/report-orders"].(api.Task)
	task.Direct = &api.DirectGroup{Node: &api.Ref{Name: "n2"}, Others: 4}
	f["GET /v1/tasks/report-orders"] = task

	got := visitPage(t, f, "GET", "/console/tasks/report-orders", "")
	if want := "Direct programs that can run on the same nodes currently use n2."; !strings.Contains(got.Body.String(), want) {
		t.Errorf("the page with the status %d lacks %q", got.Code, want)
	}
}
