package console

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"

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
		"name=lab&hosts=a.example/lab/&engines=lab&preset=jupyter&identity=shiny&settings=session.scope%3Ddocument")
	if s := got.Settings; s["engine.identity"] != "shiny" || s["session.scope"] != "document" ||
		!strings.Contains(s["door.document_patterns"], "/lab/lab/tree/") {
		t.Errorf("the form saved the settings %v, want the preset's patterns with the chosen identity and scope", s)
	}
}
