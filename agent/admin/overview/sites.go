package overview

import (
	"maps"
	"slices"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

// Sites groups the nodes by site, and returns the sites sorted by name. It returns nil if no node has a site tag.
func Sites(nodes []api.Node) []api.Site {
	byName, voters := map[string]api.Site{}, 0
	for i := range nodes {
		n := &nodes[i]
		s := byName[n.Site]
		s.Nodes++
		if n.Status == peer.StatusAlive {
			s.NodesAlive++
		}
		if n.Status.Running() {
			s.Sessions += n.Load.Sessions
		}
		if n.Voter {
			s.Voters++
			voters++
		}
		byName[n.Site] = s
	}
	if byName[""].Nodes == len(nodes) {
		return nil
	}
	var out []api.Site
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		s := byName[name]
		s.Name, s.HoldsQuorum = name, s.Voters > 0 && 2*s.Voters >= voters
		out = append(out, s)
	}
	return out
}

// SiteWarnings returns a warning if there are several sites and the cluster cannot afford to lose one of them.
func SiteWarnings(sites []api.Site) []api.Warning {
	i := slices.IndexFunc(sites, func(s api.Site) bool { return s.HoldsQuorum })
	if i < 0 || len(sites) < 2 {
		return nil
	}
	next := "add a node in a third site, if necessary with --engine none"
	if len(sites) > 2 {
		next = "start or remove the nodes that are down; the voters are then spread automatically"
	}
	return ClusterWarning(api.WarnSiteHoldsQuorum, next, "if site %s fails, the cluster loses its quorum", sites[i].Label())
}
