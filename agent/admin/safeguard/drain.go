package safeguard

import (
	"maps"
	"slices"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/fsm/peer"
)

// LastEngines warns of the applications that lose their last engine for new sessions if a node is drained, or only its engine of a name.
// nodes is the cluster before the drain. A caller with a scope must not learn of other applications, so isScoped omits the names.
func LastEngines(l locale.Locale, nodes []api.Node, drained peer.ID, engine string, isScoped bool) []api.Caution {
	nodes = slices.DeleteFunc(slices.Clone(nodes), func(n api.Node) bool { return n.State != peer.StateActive || n.Status != peer.StatusAlive })

	staysServed := map[string]bool{}
	for _, n := range nodes {
		for _, e := range n.Engines {
			if e.Health != peer.Healthy || e.State == peer.StateDraining {
				continue
			}

			// Each of its routes keeps a shared engine in use, and draining the engine itself ends all of them.
			stays := n.ID != drained || engine != "" && engine != e.Name
			if e.Shared {
				isOtherRoute := func(route api.Node) bool { return route.ID != drained && slices.Contains(route.Forwards, e.Name) }
				stays = engine != e.Name && (stays || slices.ContainsFunc(nodes, isOtherRoute))
			}
			staysServed[e.Application] = staysServed[e.Application] || stays
		}
	}

	maps.DeleteFunc(staysServed, func(_ string, stays bool) bool { return stays })
	switch {
	case len(staysServed) == 0:
		return nil
	case isScoped:
		return Warning(l.T("an application loses its last engine, so it refuses new sessions until one is active"))
	}
	return Warning(l.T("these applications lose their last engine, so they refuse new sessions until one is active: %s",
		excerpt.List(slices.Sorted(maps.Keys(staysServed)), 10, ", ")))
}
