package overview

import (
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/placement/routes"
	"github.com/ushercluster/usher/fsm/peer"
)

// stateOfNodes returns a state without shared or failing engines.
func stateOfNodes(nodes ...api.Node) State {
	return State{clusterLists: &clusterLists{
		Nodes: func() []api.Node { return nodes }, Routes: func() routes.Table { return nil }, failing: func() failingEngines { return nil },
	}}
}

func TestWarningAboutASilentEngineAdvisesAMoveOnlyIfAnotherOneWorks(t *testing.T) {
	load := peer.Load{Engines: []peer.EngineLoad{{Name: "wiki", Usage: peer.Usage{Lasting: true, Signal: peer.SignalProbe}}}}
	const move = "usher node drain n1 --engine wiki --move"

	for health, want := range map[peer.Health]bool{peer.Healthy: true, "": false} {
		n := api.Node{Name: "n1", Engines: []api.Engine{
			{ID: "1/wiki", Name: "wiki", Health: peer.Healthy}, {ID: "1/other", Name: "other", Health: health, NodeState: peer.StateActive},
		}}
		if got := stateOfNodes(n).engineWarnings(n, load); len(got) != 1 || strings.Contains(got[0].Next, move) != want {
			t.Errorf("beside an engine with the health %q, engineWarnings = %+v, want one that advises %s: %v", health, got, move, want)
		}
	}
}
