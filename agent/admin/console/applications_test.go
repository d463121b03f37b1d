package console

import (
	"encoding/json"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/api"
)

func TestApplicationFormMergesPresetWithSettings(t *testing.T) {
	var got api.ApplicationSpec
	cluster := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodGet {
			testCluster().ServeHTTP(w, r)
			return
		}
		_ = json.NewDecoder(r.Body).Decode(&got)
		_ = json.NewEncoder(w).Encode(struct{}{})
	})
	visitPage(t, cluster, http.MethodPost, "/console/new-application",
		"name=lab&hosts=a.example/lab/&engines=lab&preset=jupyter&identity=shiny")
	if s := got.Settings; s["engine.identity"] != "shiny" || !strings.Contains(s["door.document_patterns"], "/lab/lab/tree/") {
		t.Errorf("the form saved the settings %v, want the preset's patterns with the chosen identity", s)
	}
}

func TestApplicationFormSavesURLAndHTTPSAndThenTheTerms(t *testing.T) {
	f := testCluster()
	saved := sentTo[api.ApplicationSpec](t, f, "PUT /v1/applications/wiki")
	terms := sentTo[map[string]any](t, f, "PUT /v1/settings/acme.accept_terms")
	edits := url.Values{"name": {"wiki"}, "urls": {"http://127.0.0.1:3000"}, "https": {"yes"}}
	submit(t, f, "new-application", edits)
	if !slices.Equal(saved.EngineURLs, edits["urls"]) || saved.Settings["door.https"] != "true" || *terms != nil {
		t.Errorf("the form saved %+v and the terms %v, want the URL and HTTPS without the terms", saved, *terms)
	}
	edits.Set("terms", "yes")
	if submit(t, f.with(fakeAPI{"PUT /v1/applications/wiki": refused}), "new-application", edits); *terms != nil {
		t.Errorf("a refused application saved the terms %v, want no change", *terms)
	}
	if submit(t, f, "new-application", edits); (*terms)["value"] != "true" {
		t.Errorf("the form saved the terms %v, want true", *terms)
	}
}

func TestConsentsAddUpUntilTheApplicationIsSaved(t *testing.T) {
	const address = "/console/applications/grafana/edit"
	f := testCluster().with(fakeAPI{"PUT /v1/applications/grafana": func(r *http.Request) any {
		switch {
		case r.URL.Query().Get("accept") != string(api.CodeEngineUnreachable):
			return refusedFor(api.Caution{Kind: api.CodeEngineUnreachable, Ask: api.AskAlways})
		case r.Header.Get(api.HeaderWiden) != api.WidenAllow:
			return refusedFor(api.Caution{Kind: api.CodeWidensAccess, Ask: api.AskAlways})
		}
		return struct{}{}
	}})
	page := submit(t, f, "applications/grafana/edit", nil)
	for _, box := range []string{string(api.CodeEngineUnreachable), widenField} {
		form := formOf(t, page)
		if !strings.Contains(page.Body.String(), `name="`+box+`" value="yes">`) {
			t.Fatalf("the form is %s, want the unchecked box %s", page.Body, box)
		}
		form.Set(box, "yes")
		page = visitPage(t, f, http.MethodPost, address, form.Encode())
	}
	if page.Code != http.StatusSeeOther {
		t.Errorf("POST with both boxes checked = %d, want 303", page.Code)
	}
}

func TestSettingsOfAnApplicationAreEditedAsFields(t *testing.T) {
	f := testCluster()
	a := f["GET /v1/applications/grafana"].(api.Application)
	a.Settings = map[string]string{"session.idle_timeout": "1h", "site.logo": "data:image/png;base64,AA"}
	f["GET /v1/applications/grafana"] = a
	saved := sentTo[api.ApplicationSpec](t, f, "PUT /v1/applications/grafana")
	submit(t, f, "applications/grafana/settings",
		url.Values{"session.idle_timeout": {""}, "session.scope": {"document"}, "door.document_patterns": {emptyOverride}})
	want := map[string]string{"session.scope": "document", "door.document_patterns": "", "site.logo": a.Settings["site.logo"]}
	if diff := cmp.Diff(want, saved.Settings); diff != "" {
		t.Errorf("the saved settings differ (-want +got):\n%s", diff)
	}
	w := submit(t, f, "applications/grafana/settings", url.Values{"session.idle_timeout": {"soon"}})
	if !strings.Contains(w.Body.String(), `aria-describedby="w-session.idle_timeout"`) {
		t.Errorf("POST of an invalid duration = %d, want an error at its field: %s", w.Code, w.Body)
	}
}
