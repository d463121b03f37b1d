package console

import (
	"encoding/json"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/api"
)

// TestFormsAskBeforeWidening checks that a form comes back with the API's reasons and a check box, and that only the box lets
// the change through.
func TestFormsAskBeforeWidening(t *testing.T) {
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
				_ = json.NewEncoder(w).Encode(api.Problem{Status: http.StatusConflict, Code: api.CodeWidensAccess, Detail: "this opens engine hr"})
			default:
				made = true
				_ = json.NewEncoder(w).Encode(struct{}{})
			}
		})
		page := visitPage(t, cluster, http.MethodPost, "/console/"+address, form).Body.String()
		if made || !strings.Contains(page, "opens engine hr") || !strings.Contains(page, `type="checkbox" name="widen" value="yes">`) || strings.Contains(page, "log.level") != (form != "") {
			t.Errorf("%s: made %v: %s", address, made, page)
		}
		if visitPage(t, cluster, http.MethodPost, "/console/"+address, form+"&widen=yes"); !made {
			t.Errorf("%s is not made although the box is checked", address)
		}
	}
}
