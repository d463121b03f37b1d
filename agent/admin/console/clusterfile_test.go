package console

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/api"
)

func TestClusterFileIsAppliedOnlyAfterReview(t *testing.T) {
	var applied []string
	f := testCluster().with(fakeAPI{"POST /v1/cluster/apply": func(r *http.Request) any {
		var in api.ClusterApply
		if err := json.NewDecoder(r.Body).Decode(&in); err != nil || !in.DryRun {
			applied = append(applied, string(in.File), in.Version, r.Header.Get(api.HeaderWiden))
		}
		return api.ClusterPlan{
			Version: "v2", Changes: []api.ClusterChange{{Kind: "tasks", Name: "<b>", Action: api.ChangeRemove}},
			Widens: []api.Widening{{Text: "all may enter"}},
		}
	}})
	for form, want := range map[string]string{
		"file=%FF%FEa%00":     `value="__5hAA"`,
		"file=a":              "tasks/&lt;b&gt; will be deleted",
		"kept=__5hAA&seen=v2": "All may enter",
		"kept=__5hAA&seen=v1&" + widenField + "=yes": "in the meantime",
	} {
		if page := visitPage(t, f, "POST", "/console/apply-cluster", form).Body.String(); !strings.Contains(page, want) || applied != nil {
			t.Errorf("%s: applied %q, want only a page with %s:\n%s", form, applied, want, page)
		}
	}
	done := visitPage(t, f, "POST", "/console/apply-cluster", "kept=__5hAA&seen=v2&"+widenField+"=yes")
	if done.Code != http.StatusSeeOther || strings.Join(applied, " ") != "\xff\xfea\x00 v2 allow" {
		t.Errorf("confirming the plan = %d and applied %q, want 303 and the file with v2 and allow", done.Code, applied)
	}
}
