package session

import (
	"cmp"
	"maps"

	"github.com/ushercluster/usher/agent/door/affinity"
	"github.com/ushercluster/usher/agent/door/ending"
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
	return cmp.Or(limit-e.countElsewhere(), -1)
}

// countElsewhere returns the number of open sessions that only reach the engine through other nodes, or whose node has stopped.
func (e *LocalEngine) countElsewhere() int {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.elsewhere
}

// countRerouted updates LocalEngine.elsewhere. A session may be at several routes at once, but it has one trace.
func (o *Owner) countRerouted() {
	shared := o.routes()
	traced := o.countTraced()
	for name, e := range o.Engines() {
		// A node that has just become a route has no traces yet.
		total := max(traced[name], shared.MostSessions(name, o.cfg.Self))
		e.mu.Lock()
		e.elsewhere = max(total-e.sessions, 0)
		if shared.Has(name) { // A session that has opened through another node must not count again for its reservation.
			maps.DeleteFunc(e.reserved, func(id ID, _ int64) bool { return o.HasOpenTrace(id, e.ID) })
		}
		e.mu.Unlock()
	}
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
	if c.Open != "" || c.History != nil || !o.routes().Has(c.Engine) {
		return ""
	}
	trace, _ := o.traces.Find(affinity.OfSession(c.Session))
	if trace.Engine == c.Engine {
		return ""
	}
	return o.routes().Owner(trace.Engine)
}

// EndShared ends all sessions of a shared engine, including those whose node has stopped, which exist only as traces.
func (o *Owner) EndShared(engine string, why ending.Reason) {
	if e := o.Engines()[engine]; e != nil {
		for _, r := range o.table.SessionsOn(e) {
			o.End(r.ID, why)
		}
	}
	o.traces.Expire(engine, nil)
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

		// If the copies of two nodes cross, each sees a later use at the other. Only the owner then yields, or no node would list the session.
		later := r.seen
		if shared.Owner(r.Engine.Name()) != r.Engine.ID {
			later += int64(affinity.CallTimeout)
		}

		trace, _ := o.traces.Find(affinity.OfSession(r.ID))
		if trace.Copy && trace.Engine == r.Engine.Name() && trace.Used.UnixNano() >= later {
			r.Engine.mu.Lock()
			r.Engine.elsewhere++ // first, so that no session slips past the limit meanwhile
			r.Engine.mu.Unlock()
			o.table.shard(r.ID).remove(r)
		}
	})
}

// expireDropped makes the sessions of a dead shared engine stop counting, including those whose node has stopped. Their traces still
// lead their users back to it.
func (o *Owner) expireDropped(e *LocalEngine) {
	// With recovery, the sessions continue from their saved states.
	if !o.routes().Has(e.Name()) || e.Recovers() {
		return
	}

	inUse := map[affinity.Name]bool{}
	for _, r := range o.table.SessionsOn(e) {
		inUse[affinity.OfSession(r.ID)] = true
	}
	o.traces.Expire(e.Name(), inUse)
}

// ExpireRemoved does the same for a shared engine that its application no longer has. The name may be used again at once.
func (o *Owner) ExpireRemoved(engine string) { o.traces.Expire(engine, nil) }
