package console

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/net/html"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
)

// Browsers accept spaces in a required field. The console must show the form again with an error on that field.
func TestBlankRequiredFieldIsMarkedInvalid(t *testing.T) {
	for address, form := range map[string]string{
		"sign-user-out": "user=+", "set-secret": "name=+&value=x", "describe-document": "document=&title=x", "pause-tasks": "reason=+",
	} {
		w := visitPage(t, testCluster(), http.MethodPost, "/console/"+address, form)
		if w.Code != http.StatusUnprocessableEntity || strings.Count(w.Body.String(), `aria-invalid="true"`) != 1 {
			t.Errorf("POST %s = %d, want 422 with one invalid field: %s", address, w.Code, w.Body)
		}
	}
}

func TestOversizedFormErrorStatesTheLimit(t *testing.T) {
	w := visitPage(t, testCluster(), http.MethodPost, "/console/set-secret", "name=a&value="+strings.Repeat("x", maxForm))
	if w.Code != http.StatusRequestEntityTooLarge || !strings.Contains(w.Body.String(), "MiB") {
		t.Errorf("POST of an oversized form = %d, want 413 with the limit: %s", w.Code, w.Body)
	}
}

// The command shown in a form must include the arguments without which it would change a different object.
func TestShownCommandIncludesIdentifyingArguments(t *testing.T) {
	for address, words := range map[string]string{
		"seats/ada/release?document=sales": "release ada --document sales",
		"move-central?to=bi2":              "central move bi2",
	} {
		if w := visitPage(t, testCluster(), http.MethodGet, "/console/"+address, ""); !strings.Contains(w.Body.String(), words) {
			t.Errorf("GET %s = %d, want a page with %q: %s", address, w.Code, words, w.Body)
		}
	}
}

// formOf returns the values that a browser would submit for the form on a page.
func formOf(t *testing.T, page *httptest.ResponseRecorder) url.Values {
	t.Helper()
	all, err := html.Parse(strings.NewReader(page.Body.String()))
	testkit.OK(t, err)
	for n := range all.Descendants() {
		if n.Data == "form" && attribute(n.Parent, "aria-labelledby") == "question" {
			values, _ := untouched(n)
			return values
		}
	}
	t.Fatalf("the response is %d, want a page with a dialog's form: %s", page.Code, page.Body)
	return nil
}

// sentTo makes the fake API accept requests to route, and returns a pointer to the decoded request body.
func sentTo[T any](t *testing.T, f fakeAPI, route string) *T {
	var sent T
	f[route] = func(r *http.Request) any {
		if err := json.NewDecoder(r.Body).Decode(&sent); err != nil {
			t.Error(err)
		}
		return struct{}{}
	}
	return &sent
}

// After a conflict, a form keeps the user's input, includes the other user's changes, and flags the fields that both changed.
func TestFormMergesAConflictingChange(t *testing.T) {
	const address, resource = "/console/applications/grafana/edit", "/v1/applications/grafana"
	f := testCluster()
	form := formOf(t, visitPage(t, f, http.MethodGet, address, ""))
	form.Set("hosts", "mine.example")
	form.Set("engines", "mine*")

	other := f["GET "+resource].(api.Application)
	other.Etag, other.Engines, other.Seats, other.RequestHeaders = "99", []string{"theirs*"}, !other.Seats, nil
	f["GET "+resource], f["PUT "+
		resource] = other, &api.Problem{Status: http.StatusPreconditionFailed, Code: api.CodePrecondition, Detail: "it has changed"}
	again := visitPage(t, f, http.MethodPost, address, form.Encode())
	if page := again.Body.String(); !strings.Contains(page, "theirs*") || strings.Contains(page, "grafana.example") {
		t.Errorf("the form after the conflict is %s, want the other user's engines and only this user's hosts", page)
	}

	saved := sentTo[api.ApplicationSpec](t, f, "PUT "+resource)
	visitPage(t, f, http.MethodPost, address, formOf(t, again).Encode())
	if !slices.Equal(saved.Hosts, []string{"mine.example"}) || !slices.Equal(saved.Engines, []string{"mine*"}) ||
		saved.Seats != other.Seats || len(saved.RequestHeaders) > 0 {
		t.Errorf("the form saved %+v, want this user's hosts and engines with the other user's remaining changes", saved)
	}
}

func TestTaskFormKeepsAnotherUsersScheduleChange(t *testing.T) {
	const address, resource = "/console/tasks/orders-daily/edit", "/v1/tasks/orders-daily"
	f := testCluster()
	form := formOf(t, visitPage(t, f, http.MethodGet, address, ""))
	form.Set("tag", "mine")
	other := f["GET "+resource].(api.Task)
	other.Etag, other.Cron = "99", "0 9 * * *"
	f["GET "+resource] = other
	saved := sentTo[api.TaskSpec](t, f, "PUT "+resource)
	again := visitPage(t, f, http.MethodPost, address, form.Encode())
	if again.Code != http.StatusPreconditionFailed {
		t.Errorf("POST after another user's change = %d, want 412", again.Code)
	}
	if visitPage(t, f, http.MethodPost, address, formOf(t, again).Encode()); saved.Cron != other.Cron || saved.Tag != "mine" {
		t.Errorf("the form saved %+v, want the other user's cron and this user's tag", saved)
	}
}

// Saving an unedited form preserves values that the form rounds or that the browser normalizes.
func TestUntouchedFormChangesNothing(t *testing.T) {
	f := testCluster()
	save := func(address string) {
		t.Helper()
		form := formOf(t, visitPage(t, f, http.MethodGet, address, ""))
		if got := visitPage(t, f, http.MethodPost, address, form.Encode()); got.Code != http.StatusSeeOther {
			t.Fatalf("POST %s = %d, want 303: %s", address, got.Code, got.Body)
		}
	}
	for _, quota := range []int64{0, 500 << 20, 100e9} {
		l := f["GET /v1/libraries/documents"].(api.Library)
		l.Quota, l.Ignore = quota, []string{"*,v", "*.tmp"}
		f["GET /v1/libraries/documents"] = l
		saved := sentTo[api.LibrarySpec](t, f, "PUT /v1/libraries/documents")
		if save("/console/libraries/documents/edit"); saved.Quota != quota || !slices.Equal(saved.Ignore, l.Ignore) {
			t.Errorf("the form saved %+v, want the quota %d and the patterns unchanged", saved, quota)
		}
	}
	for _, body := range []string{"a=1\nb=2\n", "\r\na=1\r\n"} {
		task := f["GET /v1/tasks/report-orders"].(api.Task)
		task.Document, task.HTTP = "", &api.HTTPCall{Method: http.MethodPost, URL: "https://hook.example/", Body: body}
		f["GET /v1/tasks/report-orders"] = task
		saved := sentTo[api.TaskSpec](t, f, "PUT /v1/tasks/report-orders")
		save("/console/tasks/report-orders/edit")
		if diff := cmp.Diff(task.HTTP, saved.HTTP); diff != "" {
			t.Errorf("the saved HTTP call differs (-want +got):\n%s", diff)
		}
	}
}

// A setting is changed only if it still has the displayed value, even if that was its default. Warnings from the API are shown.
func TestSettingFormSendsPreconditionAndShowsWarnings(t *testing.T) {
	for _, tt := range []struct{ change, method, etag, want string }{
		{"set", http.MethodPut, "", "*"},
		{"set", http.MethodPut, "7", `"7"`},
		{"unset", http.MethodDelete, "7", `"7"`},
	} {
		var condition string
		f := testCluster().with(fakeAPI{
			"GET /v1/settings/log.level": api.Setting{Row: api.Row{Etag: tt.etag}, Key: "log.level", Value: "info"},
			tt.method + " /v1/settings/log.level": func(r *http.Request) any {
				condition = r.Header.Get("If-Match") + r.Header.Get("If-None-Match")
				return api.Setting{Warnings: []string{"this fills the disk"}}
			},
		})
		address := "/console/settings/log.level/" + tt.change
		got := visitPage(t, f, http.MethodPost, address, formOf(t, visitPage(t, f, http.MethodGet, address, "")).Encode())
		if condition != tt.want || !strings.Contains(got.Body.String(), "fills the disk") {
			t.Errorf("%+v: the form sent the precondition %q and got %d, want %q and the API's warning: %s",
				tt, condition, got.Code, tt.want, got.Body)
		}
	}
}

// TestFormsNeedConsentToWidenAccess checks that a form comes back with the API's reasons and a check box, and that only the box lets
// the change through.
func TestFormsNeedConsentToWidenAccess(t *testing.T) {
	file := "file=" + url.QueryEscape(`{"settings":{"log.level":"warn"}}`)
	for address, form := range map[string]string{"applications/wiki/delete": "", "rules/people/delete": "", "import-settings": file} {
		made := false
		cluster := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			switch {
			case r.Method == http.MethodGet:
				testCluster().ServeHTTP(w, r)
			case r.Header.Get(api.HeaderWiden) == api.WidenNever:
				w.Header().Set("Content-Type", api.ProblemType)
				w.WriteHeader(http.StatusConflict)
				_ = json.NewEncoder(w).Encode(refusedFor(api.Widening{Text: "this opens engine hr"}.Caution()))
			default:
				made = true
				_ = json.NewEncoder(w).Encode(struct{}{})
			}
		})
		page := visitPage(t, cluster, http.MethodPost, "/console/"+address, form).Body.String()
		if made || !strings.Contains(page, "opens engine hr") || !strings.Contains(page, `type="checkbox" name="widen" value="yes">`) ||
			strings.Contains(page, "log.level") != (form != "") {
			t.Errorf("POST %s without consent: applied is %v, want false and a page with the reason and a check box: %s",
				address, made, page)
		}
		if visitPage(t, cluster, http.MethodPost, "/console/"+address, form+"&widen=yes"); !made {
			t.Errorf("POST %s with the box checked changed nothing, want it applied", address)
		}
	}
}
