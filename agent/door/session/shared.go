package session

import (
	"cmp"
	"maps"

	"github.com/ushercluster/usher/agent/door/affinity"
	"github.com/ushercluster/usher/agent/placement/routes"
	"github.com/ushercluster/usher/fsm/peer"
)

// Several nodes may have sessions of one shared engine. A node adopts a session that changes its route, as it would after its own restart.

func (o *Owner) routes() routes.Table {
	if o.cfg.Routes == nil {
		return nil
	}
	return o.cfg.Routes()
}

// ownLimit is like limit, less the sessions that reach the engine through other nodes. It is negative if they leave no room.
func (o *Owner) ownLimit(e *LocalEngine) int {
	limit := o.limit(e)
	if limit == 0 {
		return 0
	}
	elsewhere := o.routes().AddOthers(o.cfg.Self, peer.EngineLoad{Name: e.Name()}).Sessions
	return cmp.Or(limit-elsewhere, -1)
}

// countTraced returns peer.EngineLoad.Traced for each shared engine.
func (o *Owner) countTraced() map[string]int {
	shared := o.routes()
	if len(shared) == 0 {
		return nil
	}
	counts := o.traces.CountOpen()
	maps.DeleteFunc(counts, func(engine string, _ int) bool { return !shared.Has(engine) })
	return counts
}

// movedElsewhere returns the engine to which another node has moved the session that a cookie is about to bring here, or "". Only that
// node has the record of the move, but all have the trace.
func (o *Owner) movedElsewhere(c *Claim) peer.EngineID {
	if c.Open != "" || !o.routes().Has(c.Engine) {
		return ""
	}
	trace, _ := o.traces.Find(affinity.OfSession(c.Session))
	if trace.Engine == c.Engine {
		return ""
	}
	return o.routes().Owner(trace.Engine)
}

// dropRerouted forgets the idle sessions that have since been used through another node. They have not ended, so they keep their seats
// and traces.
func (o *Owner) dropRerouted() {
	shared := o.routes()
	if len(shared) == 0 {
		return
	}
	o.table.each(func(r *Session) {
		if r.inUse() || !shared.Has(r.Engine.Name()) {
			return
		}
		trace, _ := o.traces.Find(affinity.OfSession(r.ID))
		if trace.Copy && trace.Engine == r.Engine.Name() && trace.Used.UnixNano() >= r.seen {
			o.table.shard(r.ID).remove(r)
		}
	})
}
