package door

import (
	"context"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/fsm/peer"
)

// A door sends its users to a shared engine itself, so that they depend on no other node. Only the request that opens a session goes
// through the engine's owner (ADR 0115).

// takesOwnRoutes reports whether an application's users take the route of their door.
func takesOwnRoutes(dir *peers.Directory, set *Settings) bool {
	// With recovery, a session's node keeps its saved states, and would restore one over newer work after each change of the route.
	return len(dir.SharedRoutes()) > 0 && set.Session.SaveEvery == 0
}

// ownRoute returns this node's route to e if e is shared and the route should carry this door's users, and otherwise "".
func (d *Door) ownRoute(dir *peers.Directory, e peer.EngineID, set *Settings) peer.EngineID {
	if !takesOwnRoutes(dir, set) {
		return ""
	}
	return dir.Routes.Through(d.cfg.Self, e.Name())
}

// routeToAwait returns this node's failing route to a shared engine if an upload should wait there, and otherwise "". It should unless
// another route still works after this one has failed for long enough that all nodes have probed the engine since.
func (x *exchange) routeToAwait(dir *peers.Directory, engine string) peer.EngineID {
	self := x.d.cfg.Self
	e := x.d.owner.Engines()[engine]
	if e == nil || !takesOwnRoutes(dir, x.set) || !dir.Routes.Has(engine) || dir.Nodes[self].State != peer.StateActive {
		return ""
	}

	_, since := e.Health()
	isAlone := x.d.cfg.Now().Sub(since) >= x.set.Place.FailAfter && dir.Routes.WorksElsewhere(engine, self)
	if isAlone {
		return ""
	}
	return e.ID
}

// firstRoute returns the route of the first attempt for b. It sets x.history if this node is about to adopt the session.
func (x *exchange) firstRoute(ctx context.Context, b balancer.Binding) peer.EngineID {
	dir := x.directory()
	route := x.d.peers.Route(dir, b.Engine)
	own := x.d.ownRoute(dir, b.Engine, x.set)
	if own == "" && x.body.streamed() {
		own = x.routeToAwait(dir, b.Engine.Name())
	}
	if own == "" {
		return route
	}
	// NTLM authenticates a connection, so a change of the route would undo it.
	if node := route.Node(); node != x.d.cfg.Self && x.req.conn.pin(x.d.peers.To(node)) != nil {
		return route
	}

	if !b.IsOpen() {
		// A WebSocket would stay with the owner for hours, and an upload could not be repeated once the owner has it. The owner has
		// already reserved the session's place. A guest needs none.
		if x.req.WebSocket || x.body.streamed() || b.Session.IsGuest() {
			return own
		}
		return route
	}

	if x.d.owner.IsOn(b.Session, x.d.owner.Engines()[own.Name()]) {
		return own
	}
	x.history = x.d.findHistory(ctx, dir, b, own)
	// Without either sign, the session may have ended or moved, which only the node in its cookie would know.
	isOpen := x.history != nil || x.d.owner.HasOpenTrace(b.Session, own)
	if isOpen || route != b.Engine {
		return own
	}
	return route
}

// historyPath is the control call that returns a session.History.
const historyPath = peers.PathPrefix + "/history"

type historyQuery struct {
	Session string `json:"session"`
	Engine  string `json:"engine"`
	Left    string `json:"left,omitempty"`
}

// suspectGrace is how long a request waits for a suspected node if it can do without the history. It is enough for a node in the same
// network that has only missed a probe.
const suspectGrace = 50 * time.Millisecond

// findHistory asks the other routes for an open session, and returns the first history that arrives, or nil. own is this node's route.
func (d *Door) findHistory(ctx context.Context, dir *peers.Directory, b balancer.Binding, own peer.EngineID) *session.History {
	type response struct {
		node    peer.ID
		history *session.History
	}

	query := historyQuery{Session: b.Session.String(), Engine: b.Engine.Name(), Left: b.Left.String()}
	all := dir.Routes[query.Engine]
	found := make(chan response, len(all))
	ask := func(node peer.ID) {
		// Canceling the slower calls would close their connections.
		ctx, cancel := context.WithTimeout(d.life.ctx, session.CallTimeout)
		defer cancel()
		var h *session.History
		if err := d.peers.Call(ctx, node, historyPath, query, &h); err != nil {
			h = nil
		}
		found <- response{node, h}
	}

	var pending []peer.ID
	for _, r := range all {
		node := r.Node.ID
		if node != d.cfg.Self && !d.peers.Avoids(dir, node) && d.spawn(func() { ask(node) }) {
			pending = append(pending, node)
		}
	}

	// Gossip may begin to suspect a node only after a floating address has left it, so check repeatedly.
	for recheck := time.Tick(suspectGrace); len(pending) > 0; {
		select {
		case r := <-found:
			if r.history != nil {
				return r.history
			}
			pending = slices.DeleteFunc(pending, func(node peer.ID) bool { return node == r.node })
		case <-recheck:
			if areSuspect(d.cfg.Directory(), pending) && !d.needsHistory(b.Session, own) {
				return nil
			}
		case <-ctx.Done():
			return nil
		}
	}
	return nil
}

// needsHistory reports whether a history can change where a session is served. Otherwise, it only completes the session's reports.
func (d *Door) needsHistory(id session.ID, own peer.EngineID) bool {
	// The session may have ended or moved, which only its node would know.
	if !d.owner.HasOpenTrace(id, own) {
		return true
	}

	// If this node remembers that the session has left the engine, only its history shows that it has returned since.
	return d.owner.Departed(session.Claim{Session: id, Engine: own.Name()}) != nil
}

// areSuspect reports whether gossip suspects all of the nodes. dir may be nil.
func areSuspect(dir *peers.Directory, nodes []peer.ID) bool {
	return dir != nil && !slices.ContainsFunc(nodes, func(node peer.ID) bool { return dir.Nodes[node].Status != peer.StatusSuspect })
}

func (d *Door) serveHistory(q historyQuery) (*session.History, error) {
	id, err := session.ParseID(q.Session)
	if err != nil {
		return nil, err
	}
	return d.owner.HistoryOf(id, q.Engine, session.ParseMove(q.Left)), nil
}
