package home

import (
	"time"

	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// A node on which no version of an app starts gives way: it releases the app's home as for a drain, and does not claim it. See ADR 0106.

// Another node may be unable to take the app, for example because of a rule. So if the app still has no home takenWithin after this node
// has refused a request, the node stops giving way until insistUntil after that request.
const (
	takenWithin = 10 * time.Second
	insistUntil = 2 * time.Minute
)

// Serving returns the cluster's engines that have an app. An engine's value is false if no version starts there. The caller owns the map.
type Serving func(app string) map[peer.EngineID]bool

// isBetterElsewhere reports whether an app does not start on the engine own, and has not failed on another node that could be its home.
func isBetterElsewhere(v fsm.View, library uint64, own peer.EngineID, serving map[peer.EngineID]bool) bool {
	if starts, known := serving[own]; starts || !known {
		return false
	}
	owners := v.Owners()
	for id, starts := range serving {
		n := v.Node(id.Node())
		active := n != nil && n.State == peer.StateActive && v.EngineWish(id).State == peer.StateActive
		sameApp := fsm.OwnerOf(owners, id.Name()) == fsm.OwnerOf(owners, own.Name())
		couldBeHome := active && id.Node() != own.Node() && v.Carrier(library, id.Node()) != nil
		if starts && sameApp && couldBeHome {
			return true
		}
	}
	return false
}

// givesWay reports whether this node should leave an app to the others. The caller holds h.mu.
func (h *Homes) givesWay(d document) bool {
	at, refused := h.refused[d.key()]
	insists := refused && time.Since(at) >= takenWithin
	return h.apps[d.key()].betterElsewhere && !insists
}

// noteRefusal records that this node has refused a request for an app without a home. The caller holds h.mu.
func (h *Homes) noteRefusal(d document) {
	if _, known := h.refused[d.key()]; !known {
		h.refused[d.key()] = time.Now()
	}
}

// forgetRefusals drops the refusals that are old, or after which another node has become the home. The caller holds h.mu.
func (h *Homes) forgetRefusals() {
	for k, at := range h.refused {
		if h.isElsewhere(h.node.View().Home(k.library, k.name)) || time.Since(at) >= insistUntil {
			delete(h.refused, k)
		}
	}
}

// isElsewhere reports whether another node holds a home, which may be nil.
func (h *Homes) isElsewhere(row *fsm.Home) bool {
	return row != nil && row.Node != h.node.Self && !row.Lost
}
