package projection

import (
	"fmt"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// BenchmarkGoalThousandNodes measures this package's share of the 20 ms per second that periodic work may take with 1,000 nodes.
// It assumes one change of the state or of gossip per second.
func BenchmarkGoalThousandNodes(b *testing.B) {
	const seconds, goal = 100, 6 * time.Millisecond
	state := fsm.New(fsm.Options{})
	var members []peer.Peer
	for i := range fsm.MaxNodes {
		id := fmt.Sprintf("aaaaaaaaaaaaa%c%c%c", 'a'+i/100, 'a'+i/10%10, 'a'+i%10)
		row := fsm.Node{ID: peer.ID(id), Name: id[12:], Class: peer.ClassServer, Weight: 100, FeatureLevel: 1, KeyHash: []byte(id)}
		var cmd fsm.Command = &fsm.AdmitNode{TokenID: "jjjj", Node: row}
		if i == 0 {
			cmd = &fsm.InitCluster{UUID: "u", Name: "c", Node: row, JoinToken: fsm.JoinToken{ID: "jjjj", Uses: fsm.MaxNodes},
				Token: fsm.Token{ID: "tttt"}, DataKey: fsm.DataKey{ID: 1}}
		}
		item := fsm.Item{ID: fsm.CommandID([]byte(id)), Command: must(fsm.Encode(cmd))}
		testkit.OK(b, must(state.Apply(must(fsm.EncodeEntry(fsm.Entry{Now: 1, Items: []fsm.Item{item}}))))[0].Err())
		load := peer.Load{Engines: []peer.EngineLoad{{Name: "e", Health: peer.Healthy}}}
		members = append(members, peer.Peer{ID: row.ID, Status: peer.StatusAlive, Load: load})
	}
	for b.Loop() {
		for range seconds {
			sinceHealthy(directoryOf(state.View(), members, members[0].ID, newOwners(nil)).Engines, nil, time.Now())
		}
	}
	took := b.Elapsed() / time.Duration(b.N*seconds)
	if b.ReportMetric(took.Seconds()*1000, "ms/s"); took > goal {
		b.Errorf("building the directory takes %v per second, want at most %v", took, goal)
	}
}
