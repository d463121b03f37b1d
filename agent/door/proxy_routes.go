package door

import (
	"cmp"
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

// tryRoutes serves the request on b's engine, through as many nodes and waits as nextStep allows. It returns the failure for decide, or nil,
// and leaves the route of that result in x.engine.
func (x *exchange) tryRoutes(ctx context.Context, b balancer.Binding, fastFailure *session.Failure) *session.Failure {
	x.history = nil
	x.seenHung = false
	if fastFailure == nil {
		b.Engine = x.firstRoute(ctx, b)
	} else if own := x.d.ownRoute(x.directory(), b.Engine, x.set); own != "" { // The fast path has taken that route.
		b.Engine = own
	}

	p := progress{binding: b}
	defer p.endWait()
	f := x.tryRoute(ctx, &p, b.Engine, fastFailure)
	for f != nil {
		x.seenHung = x.seenHung || f.Refusal == session.RefusedHung
		a := x.describe(&p, f)
		switch nextStep(a) {
		case reportFailure:
			x.spare = nil
			return f
		case reportEarlier:
			x.engine = p.earlierRoute
			return p.earlier
		case reportBusy:
			x.spare = nil
			return &session.Failure{Refusal: session.RefusedBusy, Sent: f.Sent, Err: f.Err}
		case beginWaiting:
			p.wait = x.beginEngineWait(f)
		case repeatAttempt:
			f = x.repeat(ctx, p.binding)
		case takeSpareRoute:
			f = x.tryRoute(ctx, &p, a.spare.Engine, nil)
		case takeLastRoute:
			p.last = a.last
			p.earlier = f
			p.earlierRoute = x.engine
			f = x.tryRoute(ctx, &p, a.last.Engine, nil)
		}
	}
	return nil
}

// progress is what a request has tried on one engine.
type progress struct {
	binding balancer.Binding // with the current route
	tried   []peer.ID
	spare   *routes.Route // the route that the current one could fall back on when it was taken
	wait    *engineWait   // nil unless the request waits on the current route

	// These are set once the request takes its last route.
	last         *routes.Route
	earlier      *session.Failure
	earlierRoute peer.EngineID
}

func (p *progress) endWait() {
	if p.wait != nil {
		p.wait.end()
		p.wait = nil
	}
}

// tryRoute makes the first attempt on a route.
func (x *exchange) tryRoute(ctx context.Context, p *progress, route peer.EngineID, fastFailure *session.Failure) *session.Failure {
	p.endWait()
	p.binding.Engine = route
	p.tried = append(p.tried, route.Node())

	x.engine = route
	x.session = p.binding.Session
	x.d.noteToken(x.req, x.session, route)

	p.spare = nil
	if p.last == nil {
		p.spare = x.nextRoute(p.tried)
	}
	x.spare = p.spare
	return x.awaitHome(ctx, p.binding, x.try(ctx, p.binding, fastFailure))
}

// describe collects what nextStep needs to know after a failure.
func (x *exchange) describe(p *progress, f *session.Failure) routeAttempt {
	a := routeAttempt{
		attempt:     attempt{Failure: *f, opening: p.binding.Opening(), replayable: x.replayable(f), failAfter: x.set.Place.FailAfter},
		isOwnUpload: x.body.streamed() && x.engine.Node() == x.d.cfg.Self,
		isLast:      p.last != nil,
		isWaiting:   p.wait != nil,
		hasPatience: p.wait != nil && x.mayKeepWaiting(p.wait),
		last:        p.last,

		// If no route is left now, the earlier spare still applies, because the attempt has relied on it instead of waiting for its own.
		spare: cmp.Or(x.nextRoute(p.tried), p.spare),
	}

	if !a.isLast {
		dir := x.directory()
		a.isBusyElsewhere = dir.SharedRoutes().IsBusyElsewhere(x.engine.Name(), x.engine.Node())
		a.last = dir.SharedRoutes().LastWorking(x.engine.Name(), func(node peer.ID) bool {
			return dir.Departed(node) || slices.Contains(p.tried, node)
		})
	}
	return a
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
