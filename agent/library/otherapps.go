package library

import (
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// HasOtherApps reports whether a name is that of a node's engine for apps, and its folder is not a replica of their library although it should be.
// The folder may then hold the apps of an earlier cluster, for which this one has no grants.
func HasOtherApps(v fsm.View, n *fsm.Node, engine string) bool {
	if engine != api.AppsLibrary {
		return false
	}

	apps := v.Library(api.AppsLibrary)
	if apps == nil || !Carries(apps, n, false) {
		return false
	}

	// Until one replica exists, as when the library is added to folders that operators have filled, no node would do better.
	return v.Carrier(apps.ID(), n.ID) == nil && len(v.Carriers(apps.ID())) > 0
}
