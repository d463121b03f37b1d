package console

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/api"
)

// However large the cluster is, the node filter offers only the busiest nodes and the selected one.
func TestNodesToChoose(t *testing.T) {
	f := testCluster()
	l := f["GET /v1/sessions"].(api.List[api.Session])
	for i := range 1000 {
		l.Totals.States[fmt.Sprintf("n%03d", i)] = i
	}
	page := visitPage(t, f, http.MethodGet, "/console/sessions?state=n007", "").Body.String()
	for node, shown := range map[string]bool{"n999": true, "n988": true, "n987": false, "n007": true, "n008": false} {
		if strings.Contains(page, ">"+node+" <b>") != shown {
			t.Errorf("%s is shown: %t", node, !shown)
		}
	}
}

// The summary uses the list's own total, unless a node is missing from the list.
func TestSessionsAreCountedOnce(t *testing.T) {
	for _, missing := range [][]api.Ref{nil, {ref("bi3")}} {
		f := testCluster()
		l := f["GET /v1/sessions"].(api.List[api.Session])
		l.Totals.All, l.Totals.States["bi2"], l.Missing = 777, 777, missing
		f["GET /v1/sessions"] = l
		for _, address := range []string{"/console/sessions", "/console/nodes/bi2"} {
			if page := visitPage(t, f, http.MethodGet, address, "").Body.String(); strings.Contains(page, "777 sessions") != (missing == nil) {
				t.Errorf("%s without %v: the list's number is shown: %t", address, missing, missing != nil)
			}
		}
	}
}
