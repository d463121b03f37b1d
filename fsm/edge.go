package fsm

import (
	"slices"

	"github.com/ushercluster/usher/fsm/peer"
)

// EdgeTag marks the nodes whose doors connect to the edges.
const EdgeTag = "edge"

// EdgesOf returns the addresses of the edges to which a node's door connects.
func (v View) EdgesOf(id peer.ID) []string {
	// A cluster on hold, such as a restored copy, must not take requests from the edges of the original.
	if n := v.Node(id); n == nil || !slices.Contains(n.Tags, EdgeTag) || ClusterHold.In(v) {
		return nil
	}
	return EdgeAddresses.In(v)
}

// Published reports whether edges serve an application; nil is the default application. Other applications do not inherit edge.serves
// from the cluster, so that adding an application does not by itself expose it.
func (v View) Published(a *Application) bool {
	return EdgeServes.In(v.For(a)) && (a == nil || a.HasSetting(string(EdgeServes)))
}
