package apps

import (
	"net/http"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/admin/internal/statetest"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestUploadIsMarkedOnlyFromLevel17(t *testing.T) {
	for level, want := range map[uint32]string{16: "", 17: "sales"} {
		node := statetest.Node(statetest.N1, "alpha", peer.ClassServer)
		node.FeatureLevel = level
		v, err := fsm.New(fsm.Options{}).View().Preview(&fsm.InitCluster{
			UUID: "1", Name: "prod", Node: node,
			JoinToken: fsm.JoinToken{ID: "jjjjjjjj"}, Token: fsm.Token{ID: "tttttttt"}, DataKey: fsm.DataKey{ID: 1},
		})
		testkit.OK(t, err)

		c, upload := &rest.Call{Request: &http.Request{}}, []fsm.FileChange{{Path: "sales/app.R"}}
		got := strings.Join(newApps(c, v, &fsm.Library{Name: api.AppsLibrary}, upload, nil), " ")
		if got != want || v.FeatureLevel() != level {
			t.Errorf("at level %d, the marked apps are %q, want %q at level %d", v.FeatureLevel(), got, want, level)
		}
	}
}
