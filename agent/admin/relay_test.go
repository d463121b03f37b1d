package admin

import (
	"net/http"
	"regexp"
	"testing"
	"testing/synctest"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/fsm"
)

func TestCallerOnAnotherNodesSocketKeepsItsRoleAndReachesOnlyFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		r.seedLibrary()
		for _, route := range r.node[n1].s.Routes() {
			if route.Internal || route.Open {
				continue
			}

			target := regexp.MustCompile(`\{.*?\}`).ReplaceAllString(route.Pattern, "sales")
			for _, role := range []fsm.Role{fsm.RoleViewer, fsm.RoleAdmin} {
				got := r.do(t.Context(), n1, rest.OriginPeer, request{
					method: http.MethodPost, path: "/v1/internal/relay?user=ada&role=" + string(role),
					header: map[string]string{"X-Usher-Relay": "@ " + route.Method + " " + target},
				})
				if want := route.Elsewhere == nil || !role.Includes(route.Role); (got.status == http.StatusForbidden) != want {
					t.Errorf("%s %s for the role %s: %d %s; want it denied: %t", route.Method, target, role, got.status, got.body, want)
				}
			}
		}
	})
}
