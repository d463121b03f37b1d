package overview

import (
	"slices"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// edges returns the edges, with the doors that report a connection to each.
func (s State) edges() (out []api.Edge) {
	for _, address := range fsm.EdgeAddresses.In(s.View) {
		e := api.Edge{Address: address, Connected: []string{}, Disconnected: []string{}}
		for _, n := range s.Nodes() {
			switch {
			case !slices.Contains(n.Tags, fsm.EdgeTag):
			case s.Alive(n.ID) && slices.Contains(s.Peers.Of(n.ID).Load.Edges, peer.EdgeIDOf(address)):
				e.Connected = append(e.Connected, n.Name)
			default:
				e.Disconnected = append(e.Disconnected, n.Name)
			}
		}
		out = append(out, e)
	}
	return out
}

// edgeWarnings returns a warning for each edge to which no door is connected. The warnings are critical if no edge works, because
// all outside users are then locked out.
func edgeWarnings(all []api.Edge) (out []api.Warning) {
	works := func(e api.Edge) bool { return len(e.Connected) > 0 }
	for _, e := range all {
		if works(e) {
			continue
		}
		next := "choose its doors with usher node set NODE --add-tag edge"
		if len(e.Disconnected) > 0 {
			next = "run usher doctor on " + e.Disconnected[0] + " to see why"
		}
		w := NewWarning(api.WarnEdgeUnreachable, api.WarningObject{Kind: "edge", Name: e.Address},
			"no door is connected to the edge "+e.Address, next)
		if !slices.ContainsFunc(all, works) {
			w.Severity = api.SeverityCritical
		}
		out = append(out, w)
	}
	return out
}
