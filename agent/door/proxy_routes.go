package door

import (
	"context"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/door/affinity"
	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement/routes"
	"github.com/ushercluster/usher/fsm/peer"
)

// Several nodes can forward to a shared engine; see package routes. A request tries the others before its session waits or moves.

// routes returns the routes to the shared engines.
func (d *Door) routes() routes.Table { return d.cfg.Directory().SharedRoutes() }

// tryRoutes makes one attempt on b's engine, through as many nodes as that takes. It leaves the last route in x.engine.
func (x *exchange) tryRoutes(ctx context.Context, b balancer.Binding, fastFailure *session.Failure) *session.Failure {
	x.history = nil
	if fastFailure == nil {
		b.Engine = x.firstRoute(ctx, b)
	} else if own := x.d.ownRoute(x.directory(), b.Engine, x.set); own != "" { // The fast path has taken that route.
		b.Engine = own
	}

	var tried []peer.ID
	for {
		x.engine, x.session = b.Engine, b.Session
		x.d.noteToken(x.req, b.Session, b.Engine)
		tried = append(tried, b.Engine.Node())
		x.spare = x.nextRoute(tried)
		f := x.awaitHome(ctx, b, x.try(ctx, b, fastFailure))
		if f == nil {
			return nil
		}

		// The other routes seem to work until their next probes, and an upload could not be repeated once one of them has refused it.
		// So it first waits here.
		awaited := x.body.streamed() && b.Engine.Node() == x.d.cfg.Self && (f.Silent || f.Refusal == session.RefusedDead)
		if awaited {
			f = x.awaitEngine(ctx, b, f)
			if f == nil || b.Opening() {
				x.spare = nil
				return f
			}
		}

		// If no route is left now, the spare one still applies, because the attempt has relied on it instead of waiting for its own.
		if next := x.nextRoute(tried); next != nil {
			x.spare = next
		}
		if !mayReroute(f, x.spare) || !x.replayable(f) {
			x.spare = nil
			if !awaited {
				f = x.awaitEngine(ctx, b, f)
			}
			return x.tryLastRoute(ctx, b, f, tried)
		}
		b.Engine, fastFailure = x.spare.Engine, nil
	}
}

// tryLastRoute makes one more attempt if f would take a user from a shared engine that worked at another node's last report. It does so
// even if this door has given that node up, because this node may be the one that was cut off. It then takes both the engine and the other
// node for lost, and users can arrive before probes and gossip notice its return. f may be nil.
func (x *exchange) tryLastRoute(ctx context.Context, b balancer.Binding, f *session.Failure, tried []peer.ID) *session.Failure {
	if f == nil || b.Opening() || !x.replayable(f) {
		return f
	}
	staysDead := f.Refusal == session.RefusedDead && f.DeadFor >= x.set.Place.FailAfter
	if !staysDead && f.Refusal != session.RefusedUnhealthy {
		return f
	}

	dir := x.directory()
	route := dir.SharedRoutes().LastWorking(b.Engine.Name(), func(node peer.ID) bool {
		return dir.Departed(node) || slices.Contains(tried, node)
	})
	if route == nil {
		return f
	}

	refusedBy := x.engine
	b.Engine = route.Engine
	x.engine = b.Engine
	x.d.noteToken(x.req, b.Session, b.Engine)
	last := x.awaitHome(ctx, b, x.try(ctx, b, nil))
	if last == nil || !mayReroute(last, route) || !x.replayable(last) {
		return last
	}

	x.engine = refusedBy // The first failure is the reason for the move.
	return f
}

// nextRoute returns the best route to x.engine through a node that has not been tried, or nil.
func (x *exchange) nextRoute(tried []peer.ID) *routes.Route {
	dir := x.directory()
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

// mayReroute reports whether a failure may be that of the route, so that next could succeed. next may be nil.
func mayReroute(f *session.Failure, next *routes.Route) bool {
	if next == nil {
		return false
	}
	switch f.Refusal {
	case session.RefusedGone, session.RefusedUnreachable, session.RefusedNotHere:
		return true
	case session.RefusedBusy: // Another node must not send the requests that a circuit breaker keeps from the engine.
		return f.CircuitOpenFor == 0
	case session.RefusedDead, session.RefusedUnhealthy:
		return next.Works()
	}
	return false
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
		if !pause(ctx, 10*time.Millisecond) {
			return
		}
	}
}

func (d *Door) serveTraces(records []affinity.Record) (struct{}, error) {
	return struct{}{}, d.traces.Merge(records)
}
