package door

import (
	"context"
	"net/http"
	"time"

	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/fsm/peer"
)

// Limits on the memory of requests that wait in the door for a silent node. Further requests get 503, and their sessions stay.
const (
	maxHeldBytes = 256 << 20
	heldOverhead = 32 << 10 // memory per request, for its goroutine and buffers
)

// shortestHold is the hold of a session that moves as soon as its node has been silent for node.fail_after. A hold of 0 is reserved
// for calls that belong to no session, which do not wait even that long.
const shortestHold = time.Nanosecond

// hold returns how long the application's sessions wait for a silent node.
func (s *Settings) hold() time.Duration { return max(s.Place.Hold, shortestHold) }

// holdAt returns how long a session waits for a silent node. If the session's document has a home, and that home is no longer the
// silent node, the session gets the shortest hold so that it follows the home.
func (d *Door) holdAt(node peer.ID, set *Settings, document string) time.Duration {
	if home := d.homeOf(document); home != nil && home.Node != node {
		return shortestHold
	}
	return set.hold()
}

// sentHold returns the hold for a request that is being sent. The hold cannot be changed afterward, so it is limited to homeWait if
// the document has a home, which may move meanwhile.
func (d *Door) sentHold(set *Settings, document string) time.Duration {
	if d.homeOf(document) != nil {
		return min(set.hold(), homeWait)
	}
	return set.hold()
}

// closeOverdueSockets closes the WebSockets to a node whose hold has ended, so that their clients reconnect to another engine or
// through a relay.
func (d *Door) closeOverdueSockets(node peer.ID, o peers.Outage) {
	set := d.settings()
	session.CloseSockets(d.sockets.of(func(to socketTarget) bool {
		return to.node == node && o.EndsWebSocket(d.holdAt(to.engine.Node(), set.OfEngine(to.engine.Name()), to.document))
	}), session.CloseServiceRestart)
}

// lost reports whether the request's session must leave a node. A new session has no work to lose, so it is not held.
func (x *exchange) lost(node peer.ID) bool {
	if x.isNew {
		return x.d.peers.IsLost(x.directory(), node)
	}
	return x.expired(node)
}

// expired reports whether the hold of an open session on a node has ended.
func (x *exchange) expired(node peer.ID) bool {
	return x.d.peers.Expired(x.directory(), node, x.d.holdAt(node, x.set, x.document))
}

// held reports whether the request must wait for a silent node.
func (x *exchange) held(node peer.ID) bool {
	return !x.isNew && x.d.peers.Holds(x.directory(), node, x.d.holdAt(node, x.set, x.document))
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
	if !x.held(node) {
		return nil
	}
	size := heldSize(x.header, x.r.RequestURI, x.body.small)
	defer x.d.heldBytes.Add(-size)
	if x.d.heldBytes.Add(size) > maxHeldBytes {
		return session.Refuse(session.RefusedUnreachable)
	}
	// Reachability checks normally end the hold before this timer does. The timer is for a door that is so short of CPU time that
	// its checks are ignored.
	limit := time.NewTimer(x.set.hold() + 3*x.set.Place.NodeFailAfter + ownerGrace)
	defer limit.Stop()
	for x.held(node) {
		select {
		case <-x.d.peers.Check(node):
		case <-limit.C:
			return session.Refuse(session.RefusedUnreachable)
		case <-x.d.life.ctx.Done():
			return session.Refuse(session.RefusedUnreachable)
		case <-ctx.Done():
			return &session.Failure{ClientGone: true, Err: context.Cause(ctx)}
		}
	}
	return nil
}

// heldSize estimates the memory of a waiting request.
func heldSize(h http.Header, target string, body []byte) int64 {
	head := len(target)
	for name, values := range h {
		for _, v := range values {
			head += len(name) + len(v)
		}
	}
	return int64(heldOverhead + 2*head + cap(body)) // the headers count twice, because the connection's buffer has a copy
}

// isSafe reports whether a request only reads. Idempotence is not enough to abandon a request: an owner that recovers could apply a
// PUT after the client's later writes.
func isSafe(method []byte) bool {
	return string(method) == http.MethodGet || string(method) == http.MethodHead
}
