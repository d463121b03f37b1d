package library

import (
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// HasOtherApps reports whether a name is that of a node's engine for apps, and its folder is not a replica of their library.
// The folder may then hold outdated or removed apps, or those of an earlier cluster, for which this one has no grants.
func HasOtherApps(v fsm.View, n *fsm.Node, engine string) bool {
	if engine != api.AppsLibrary {
		return false
	}

	apps := v.Library(api.AppsLibrary)
	if apps == nil {
		return false
	}

	// Until one replica exists, as when the library is added to folders that operators have filled, no node would do better.
	return v.Carrier(apps.ID(), n.ID) == nil && len(v.Carriers(apps.ID())) > 0
}

// ExcludesFromApps reports whether a node has no replica of the library of apps, and is not going to get one, because it lacks its tags.
func ExcludesFromApps(v fsm.View, n *fsm.Node) bool {
	apps := v.Library(api.AppsLibrary)
	if n == nil || apps == nil || len(apps.Nodes) == 0 {
		return false
	}
	return v.Carrier(apps.ID(), n.ID) == nil && !Carries(apps, n, false)
}
