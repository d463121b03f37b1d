package door

import (
	"context"
	"net/http"
	"time"

	"github.com/ushercluster/usher/agent/door/ending"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/retry"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/fsm/peer"
)

// Limits on the memory of requests that wait in the door for a node or an engine. Further requests get 503, and their sessions stay.
const (
	maxHeldBytes = 256 << 20
	heldOverhead = 32 << 10 // memory per request, for its goroutine and buffers
)

// hold returns how long the application's sessions wait for a silent node.
func (s *Settings) hold() time.Duration { return max(s.Place.Hold, peers.ShortestHold) }

// holdAt returns how long a session waits for the owner of its engine. If the session's document has a home, and that home is no longer
// the owner, the session gets the shortest hold so that it follows the home.
func (d *Door) holdAt(e peer.EngineID, set *Settings, document string) peers.Hold {
	if home := d.homeOf(document); home != nil && home.Node != e.Node() {
		return peers.Hold{For: peers.ShortestHold}
	}
	return d.cfg.Directory().Hold(e, set.Place.Hold)
}

// sentHold returns the hold for a request that is being sent. The hold cannot be changed afterward, so it is limited to retry.HomeWait if
// the document has a home, which may move meanwhile.
func (d *Door) sentHold(set *Settings, document string) time.Duration {
	if d.homeOf(document) != nil {
		return min(set.hold(), retry.HomeWait)
	}
	return set.hold()
}

// closeOverdueSockets closes the WebSockets to a node whose hold has ended, so that their clients reconnect to another engine or
// through a relay.
func (d *Door) closeOverdueSockets(node peer.ID, o peers.Outage) {
	set := d.settings()
	session.CloseSockets(d.sockets.of(func(to socketTarget) bool {
		return to.node == node && o.EndsWebSocket(d.holdAt(to.Engine, set.OfEngine(to.Engine.Name()), to.Document).For)
	}), ending.NodeLost)
}

// isNew reports whether the current attempt opens a new session.
func (x *exchange) isNew() bool { return x.binding.Open == session.OpenNew && x.binding.Opening() }

// lost reports whether the request's session must leave its engine's node. A new session has no work to lose, so it is not held.
func (x *exchange) lost() bool {
	if x.past.HasSpare() {
		return x.d.peers.Avoids(x.directory(), x.engine.Node())
	}
	if x.isNew() {
		return x.d.peers.IsLost(x.directory(), x.engine.Node())
	}
	return x.expired(x.engine)
}

// expired reports whether the hold of an open session on an engine has ended.
func (x *exchange) expired(e peer.EngineID) bool {
	return x.d.peers.Expired(x.directory(), e.Node(), x.d.holdAt(e, x.set, x.document))
}

// needsOwner reports whether the request's session has work that only its engine's node leads to.
func (x *exchange) needsOwner() bool { return !x.isNew() && !x.past.HasSpare() }

// held reports whether the request must wait for its engine's node.
func (x *exchange) held() bool {
	return x.needsOwner() && x.d.peers.Holds(x.directory(), x.engine.Node(), x.d.holdAt(x.engine, x.set, x.document))
}

// restartHold returns how long the request waits for an owner that says that it stops, or 0 if its session does not stay there.
func (x *exchange) restartHold() time.Duration {
	hold := x.d.holdAt(x.engine, x.set, x.document)
	switch {
	case !x.needsOwner() || !hold.Restart || x.expired(x.engine):
		return 0
	case x.req.WebSocket: // These are refused for as long as the agent finishes slow requests.
		return hold.For + peers.StopPatience
	}
	return hold.For
}

// longestWait returns how long a request waits for an owner at most. Reachability checks normally end the hold earlier. The limit is
// for a hold that is postponed (ADR 0107), and for a door that is so short of CPU time that its checks are ignored.
func (x *exchange) longestWait(hold time.Duration) time.Duration {
	return hold + 3*x.set.Place.NodeFailAfter + ownerGrace
}

// beginWait counts the memory of a request that waits for an owner, until end is called. It returns false if there is no room.
func (x *exchange) beginWait() (end func(), ok bool) {
	size := x.heldSize()
	return func() { x.d.heldBytes.Add(-size) }, x.d.heldBytes.Add(size) <= maxHeldBytes
}

// mayWait reports whether the door has memory for the request to pause between attempts, and is not shutting down.
func (x *exchange) mayWait() bool {
	hasRoom := x.waiting > 0 || x.d.heldBytes.Load()+x.heldSize() <= maxHeldBytes
	return hasRoom && !x.d.sockets.isClosing()
}

// countWaiting sets the memory that the request counts from its first pause until its response begins.
func (x *exchange) countWaiting(size int64) {
	if size != x.waiting {
		x.d.heldBytes.Add(size - x.waiting)
		x.waiting = size
	}
}

// directory returns the current snapshot of the cluster's nodes and stores it in x.dir. The snapshot that the request began with may be
// outdated, because an attempt to forward the request can take a long time.
func (x *exchange) directory() *peers.Directory {
	if dir := x.d.cfg.Directory(); dir != nil {
		x.dir = dir
	}
	return x.dir
}

// awaitOwner waits until the owner can be reached again, or until the hold has ended. It returns nil in both cases.
func (x *exchange) awaitOwner(ctx context.Context, node peer.ID) *session.Failure {
	if !x.held() {
		return nil
	}
	end, ok := x.beginWait()
	defer end()
	if !ok {
		return session.Refuse(session.RefusedUnreachable)
	}
	limit := time.NewTimer(x.longestWait(x.d.holdAt(x.engine, x.set, x.document).For))
	defer limit.Stop()
	for extended := false; x.held(); {
		var checked <-chan struct{}
		var paused <-chan time.Time
		if x.dir.Departed(node) { // only gossip ends this wait
			paused = time.After(retry.RestartPause)
		} else {
			checked = x.d.peers.Check(node)
		}
		select {
		case <-checked:
		case <-paused:
		case <-limit.C:
			stops := x.d.peers.Stopping(node) || x.directory().Departed(node)
			if extended || !stops {
				return session.Refuse(session.RefusedUnreachable)
			}
			extended = true // The hold begins only once the agent has exited.
			limit.Reset(x.set.Traffic.HeadTimeout)
		case <-x.d.life.ctx.Done():
			return session.Refuse(session.RefusedUnreachable)
		case <-ctx.Done():
			return &session.Failure{ClientGone: true, Err: context.Cause(ctx)}
		}
	}
	return nil
}

// heldSize estimates the memory of a waiting request.
func (x *exchange) heldSize() int64 {
	head := len(x.r.RequestURI)
	for name, values := range x.header {
		for _, v := range values {
			head += len(name) + len(v)
		}
	}
	return int64(heldOverhead + 2*head + cap(x.body.small)) // the headers count twice, because the connection's buffer has a copy
}

// isSafe reports whether a request only reads. Idempotence is not enough to abandon a request: an owner that recovers could apply a
// PUT after the client's later writes.
func isSafe(method []byte) bool {
	return string(method) == http.MethodGet || string(method) == http.MethodHead
}
