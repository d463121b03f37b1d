package snapshots

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
)

func TestRestoreOverKeepsCurrentAccessRestrictions(t *testing.T) {
	then, err := fsm.New(fsm.Options{}).View().Preview(&fsm.InitCluster{
		UUID: "1", Name: "prod",
		Node:      fsm.Node{ID: "aaaaaaaaaaaaaaaa", Name: "bi-1", Class: "server", Weight: 100, FeatureLevel: fsm.FeatureLevel},
		JoinToken: fsm.JoinToken{ID: "jjjjjjjj"}, Token: fsm.Token{ID: "tttttttt"}, DataKey: fsm.DataKey{ID: 1},
	}, &fsm.SealSetting{Key: "user.jwt_secret", KeyID: 1, Sealed: []byte("x")}, &fsm.SetSetting{Key: "log.level", Value: "debug"},
		&fsm.SetSetting{Key: "scheduler.pause", Value: "then"}, &fsm.SetSetting{Key: "sign_in.provider", Value: "old"})
	testkit.OK(t, err)
	var now []api.Setting
	for key, value := range map[string]string{
		"sign_in.access": "granted", "engine.closed": "hr*", "sign_in.provider": "new", "door.show_node": "true",
	} {
		now = append(now, api.Setting{Key: key, Value: value, Source: api.SourceCluster})
	}
	out, values := restoredSettings(now, then, []omission{{"provider", "old", onlyInFile}})
	diff := cmp.Diff(map[string]string{
		"log.level": "debug", "sign_in.access": "granted", "engine.closed": "hr*", "sign_in.provider": "new",
	}, values)
	if diff != "" {
		t.Errorf("restoredSettings (-want +got):\n%s", diff)
	}
	var left []string
	for _, l := range out.LeftOut {
		left = append(left, l.Name)
	}
	got := strings.Join(left, " ")
	if got != "engine.closed scheduler.pause sign_in.access sign_in.provider user.jwt_secret" || len(out.Changes) != 2 {
		t.Errorf("restoredSettings left out %s and changes %+v, want five settings left out and two changes", got, out.Changes)
	}
}
