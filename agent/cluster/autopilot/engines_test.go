package autopilot

import (
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestEngineCountsAsFailedUnlessItIsBusyOrStarting(t *testing.T) {
	var (
		healthy = peer.EngineLoad{Health: peer.Healthy}
		dead    = peer.EngineLoad{Health: peer.Dead, Sessions: 3}
		failing = peer.EngineLoad{Health: peer.Unhealthy, Sessions: 3}
		busy    = peer.EngineLoad{Health: peer.Unhealthy, Busy: true, Sessions: 3}
		hung    = peer.EngineLoad{Health: peer.Unhealthy, Busy: true}
	)
	const never = -1
	for _, tt := range []struct {
		name    string
		agentUp time.Duration
		reports []peer.EngineLoad // one for each second; the last one repeats
		want    int               // the second in which the node has failed
	}{
		{"killed", 0, []peer.EngineLoad{healthy, dead}, 31},
		{"failing its probes", 0, []peer.EngineLoad{healthy, failing}, 31},
		{"hung without users", 0, []peer.EngineLoad{healthy, hung}, 31},
		{"dead before this term", time.Hour, []peer.EngineLoad{dead}, 30},
		{"busy with its users", 0, []peer.EngineLoad{healthy, busy}, never},
		{"starting with its machine", 0, []peer.EngineLoad{dead}, 300},
		{"loading after a restart", 0, []peer.EngineLoad{healthy, dead, failing}, 302},
		{"crashing while it starts", 0, []peer.EngineLoad{healthy, dead, failing, dead, failing, dead}, 302},
	} {
		start, v, got := time.Unix(1e9, 0), fsm.New(fsm.Options{}).View(), never
		var h engineHistory
		for second := 0; second < 600 && got == never; second++ {
			now, at := start.Add(time.Duration(second)*time.Second), min(second, len(tt.reports)-1)
			p := peer.Peer{Status: peer.StatusAlive, Since: start.Add(-tt.agentUp), Load: peer.Load{Engines: tt.reports[at : at+1]}}
			h = h.next(p, isOccupied(v, "n", p.Load), now)
			if h.ability(0, now) == placement.Failed {
				t.Fatalf("%s: the node has failed although node.replace_after is 0", tt.name)
			}
			if h.ability(30*time.Second, now) == placement.Failed {
				got = second
			}
		}
		if got != tt.want {
			t.Errorf("%s: the node has failed in second %d, want %d", tt.name, got, tt.want)
		}
	}
}
