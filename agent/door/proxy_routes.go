package door

import (
	"context"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/door/affinity"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/placement/routes"
	"github.com/ushercluster/usher/fsm/peer"
)

// Several nodes can forward to a shared engine; see package routes. A request tries the others before its session waits or moves.

// routes returns the routes to the shared engines.
func (d *Door) routes() routes.Table { return d.cfg.Directory().SharedRoutes() }

// takeRoute makes a route that of the next attempts.
func (x *exchange) takeRoute(route peer.EngineID) {
	x.engine, x.session = route, x.binding.Session
	x.d.noteToken(x.req, x.session, route)
	x.past.Tried = append(x.past.Tried, route.Node())
	x.past.Spare = x.nextRoute()
}

// nextRoute returns the best route to x.engine through a node that has not been tried, or nil.
func (x *exchange) nextRoute() *routes.Route {
	dir, tried := x.directory(), x.past.Tried
	mayStayHere := x.d.ownRoute(dir, x.engine, x.set) != "" && !slices.Contains(tried, x.d.cfg.Self)
	return dir.SharedRoutes().Detour(x.engine, func(node peer.ID) bool {
		if mayStayHere {
			return node != x.d.cfg.Self
		}
		return slices.Contains(tried, node) || x.d.peers.Avoids(dir, node)
	})
}

// lacksRoute reports whether an engine is shared, and one of its nodes is out of this door's reach.
func (x *exchange) lacksRoute(engine string) bool {
	dir := x.directory()
	return slices.ContainsFunc(dir.Routes[engine], func(r routes.Route) bool { return x.d.peers.Avoids(dir, r.Node.ID) })
}

// tracesPath is the control call that copies the traces of shared engines.
const tracesPath = peers.PathPrefix + "/traces"

func (d *Door) sendTraces(to peer.ID, records []affinity.Record) error {
	ctx, cancel := context.WithTimeout(d.life.ctx, affinity.CallTimeout)
	defer cancel()
	if reach, via := d.peers.Reach(to); reach == peers.Relayed {
		return d.peers.CallVia(ctx, to, via, tracesPath, records, new(struct{}))
	}
	return d.peers.Call(ctx, to, tracesPath, records, new(struct{}))
}

// handOverTraces sends the other routes what they lack, before this agent stops.
func (d *Door) handOverTraces(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, affinity.CallTimeout)
	defer cancel()
	d.owner.RefreshTraces()
	d.copier.Tick()
	for d.copier.Busy() {
		if cadence.Sleep(ctx, 10*time.Millisecond) != nil {
			return
		}
	}
}

func (d *Door) serveTraces(records []affinity.Record) (struct{}, error) {
	return struct{}{}, d.traces.Merge(records)
}
