package balancer

import (
	"context"
	"slices"
	"sync"

	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement/routes"
	"github.com/ushercluster/usher/fsm/peer"
)

// keepers is like owners, for the routes of one shared engine. All of them keep its traces, so one response is enough. They are still all
// asked, because a node that has just started or returned may lack the latest.
func (lb *Balancer) keepers(dir *peers.Directory, s Search, all []routes.Route, answered map[peer.ID]bool) []peer.ID {
	var reachable, awaited []peer.ID
	for _, r := range all {
		switch node := r.Node.ID; {
		case answered[node]:
			return nil
		case !lb.cfg.Peers.Avoids(dir, node):
			reachable = append(reachable, node)
		case s.Hold != nil && !lb.cfg.Peers.Lapsed(dir, node, s.Hold(r.Engine)):
			awaited = append(awaited, node)
		}
	}
	if len(reachable) == 0 {
		return awaited
	}
	return reachable
}

// knowsBetter compares what two routes report of one shared engine. It prefers the node that has the session, unless that node's trace
// is outdated or it cannot reach the engine.
func knowsBetter(a, b *session.Found) bool {
	switch {
	case a.Accepts != b.Accepts:
		return a.Accepts
	case a.Open != b.Open:
		return a.Open
	}
	return !a.Copy && b.Copy
}

// avoidedGrace multiplies the timeout of a placement query for askAvoided. It allows for a handshake, and is short because each new
// user waits that long while a node is really down.
const avoidedGrace = 4

// avoidedRoutes returns the nodes that this door has given up, if they are at least half of an engine's routes. It may then have been
// this node that was frozen or cut off. It lacks the traces of that time and may take the engines for dead, and users can arrive before
// gossip notices its return. dir may be nil.
func (lb *Balancer) avoidedRoutes(dir *peers.Directory, s Search) []peer.ID {
	var nodes []peer.ID
	for _, all := range dir.SharedRoutes() {
		var avoided []peer.ID
		for _, r := range all {
			if s.App.Has(r.Engine) && !dir.Departed(r.Node.ID) && lb.cfg.Peers.Avoids(dir, r.Node.ID) {
				avoided = append(avoided, r.Node.ID)
			}
		}
		if 2*len(avoided) >= len(all) {
			nodes = append(nodes, avoided...)
		}
	}
	return nodes
}

// askAvoided returns the traces that the nodes from avoidedRoutes report promptly.
func (lb *Balancer) askAvoided(ctx context.Context, nodes []peer.ID, s Search) []*session.Found {
	slices.Sort(nodes)
	nodes = slices.Compact(nodes)

	ctx, cancel := context.WithTimeout(ctx, avoidedGrace*s.App.Place.AskTimeout)
	defer cancel()
	found := make([]*session.Found, len(nodes))
	var calls sync.WaitGroup
	for i, node := range nodes {
		calls.Go(func() {
			if r, err := lb.queryOrRelay(ctx, node, Query{Trace: s.Name[:], Replace: s.Replace}); err == nil {
				found[i] = r.Found
			}
		})
	}
	calls.Wait()
	return slices.DeleteFunc(found, func(f *session.Found) bool { return f == nil })
}
