package projection

import (
	"slices"
	"testing"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestEngineForAppsGetsNoUsersWhileOnlyOtherNodesHaveTheLibrary(t *testing.T) {
	const first, second peer.ID = "aaaaaaaaaaaaaaaa", "bbbbbbbbbbbbbbbb"
	node := func(id peer.ID) fsm.Node {
		return fsm.Node{
			ID: id, Name: string(id[:2]), Class: peer.ClassServer, Weight: 100, FeatureLevel: fsm.FeatureLevel, KeyHash: []byte(id),
			Engines: []string{"apps", "wiki"},
		}
	}
	load := peer.Load{Engines: []peer.EngineLoad{{Name: "apps"}, {Name: "wiki"}}}
	members := []peer.Peer{{ID: first, Load: load}, {ID: second, Load: load}}

	for _, test := range []struct {
		name     string
		tags     []string
		replicas []peer.ID
		want     bool
	}{
		{"no node has a replica yet", nil, nil, true},
		{"only the other node has one", nil, []peer.ID{first}, false},
		{"both have one", nil, []peer.ID{first, second}, true},
		{"the node lacks the tag of the library", []string{"big"}, []peer.ID{first}, false},
	} {
		commands := []fsm.Command{
			&fsm.InitCluster{
				UUID: "u", Name: "c", Node: node(first),
				JoinToken: fsm.JoinToken{ID: "jjjj", Uses: 1}, Token: fsm.Token{ID: "tttt"}, DataKey: fsm.DataKey{ID: 1},
			},
			&fsm.AdmitNode{TokenID: "jjjj", Node: node(second)},
			&fsm.PutLibrary{Name: api.AppsLibrary, Copies: 1, Least: 1, Nodes: test.tags},
		}
		for _, id := range test.replicas { // A preview has one revision, which is also the library's ID.
			commands = append(commands, &fsm.ReportCarrier{Node: id, Library: 1, Disk: []byte(id), Folder: "/srv/usher/apps"})
		}
		v, err := fsm.New(fsm.Options{}).View().Preview(commands...)
		testkit.OK(t, err)

		var got []peer.EngineID
		for _, c := range directoryOf(v, members, first, newOwners(nil)).Engines {
			got = append(got, c.Engine)
		}
		if slices.Contains(got, peer.MakeEngineID(second, "apps")) != test.want || !slices.Contains(got, peer.MakeEngineID(second, "wiki")) {
			t.Errorf("%s: the doors use %v; want the second node's wiki, and its apps: %t", test.name, got, test.want)
		}
	}
}
