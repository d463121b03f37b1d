package balancer

import (
	"context"
	"crypto/rand"
	"slices"

	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

// Ranking classifies nodes by their engines. A node may appear more than once, and its first appearance applies.
type Ranking struct {
	Open     []peer.ID // accept new sessions; the best comes first
	Closed   []peer.ID // draining, full, unhealthy or unreachable
	RuledOut []peer.ID
}

// Rank orders the given nodes for a session that will not pass through a door. It omits nodes without an engine of the application.
// The first node comes from a real placement, so that strategies take turns and a burst is spread. The directory must be known.
func (lb *Balancer) Rank(ctx context.Context, app Application, r FilterRequest, nodes []peer.ID) Ranking {
	w := Request{Open: session.OpenNew, Filter: r, App: app}
	shared := lb.cfg.Directory().Routes // A node does not run the engines to which it only forwards.
	w.App.Has = func(e peer.EngineID) bool {
		return app.Has(e) && !shared.Has(e.Name()) && slices.Contains(nodes, e.Node())
	}
	_, _ = rand.Read(w.Session[:]) // never fails
	all := lb.Engines(lb.cfg.Directory(), app, r.Document)
	all = slices.DeleteFunc(all, func(c placement.Candidate) bool { return !w.App.Has(c.Engine) })

	var out Ranking
	if b, problem := lb.Place(ctx, w); problem == nil {
		out.Open = append(out.Open, b.Engine.Node())
		// Cancel the reservation that the placement made, because no session will claim it.
		lb.releaseOthers(w.Session, "", []Response{{Answer: placement.Answer{Engine: b.Engine, OK: true}}})
	}
	allowed := all
	if lb.cfg.Rules != nil {
		allowed, _ = lb.cfg.Rules.Narrow(r, all)
	}
	for _, e := range placement.Explain(w.strategy(), all, func(*placement.Candidate) placement.Reason { return "" }) {
		switch {
		case !slices.ContainsFunc(allowed, func(c placement.Candidate) bool { return c.Engine == e.Engine }):
			out.RuledOut = append(out.RuledOut, e.Engine.Node())
		case e.Eligible:
			out.Open = append(out.Open, e.Engine.Node())
		default:
			out.Closed = append(out.Closed, e.Engine.Node())
		}
	}
	return out
}
