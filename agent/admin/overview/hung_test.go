package overview

import (
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestWarningAboutASilentEngineNamesTheCommandThatMovesItsUsers(t *testing.T) {
	n := api.Node{Name: "n1", Engines: []api.Engine{{Name: "wiki", Health: peer.Healthy}}}
	load := peer.Load{Engines: []peer.EngineLoad{{Name: "wiki", Usage: peer.Usage{Lasting: true, Signal: peer.SignalProbe}}}}
	const want = "usher node drain n1 --engine wiki --move"
	if got := new(State).engineWarnings(n, load); len(got) != 1 || !strings.Contains(got[0].Next, want) {
		t.Errorf("engineWarnings = %+v, want one that advises %s", got, want)
	}
}
