package session

import (
	"net/netip"
	"slices"

	"github.com/ushercluster/usher/agent/door/ending"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

// Party says whose session or connection something is, and where it leads.
type Party struct {
	Session  ID
	Engine   peer.EngineID
	User     string // "" for an anonymous user
	Document string
	Client   netip.Addr
}

// Party returns the party of a request with this claim, whose engine is on the given node.
func (c *Claim) Party(node peer.ID) *Party {
	return &Party{c.Session, peer.MakeEngineID(node, c.Engine), c.User, c.Document, c.Client}
}

// party returns the session's party. The caller holds the shard's lock.
func (r *Session) party() Party {
	p := Party{Session: r.ID, Engine: r.Engine.ID, User: r.user, Client: r.addr}
	if len(r.documents) > 0 {
		p.Document = r.documents[0]
	}
	return p
}

// What is the kind of thing that has ended. The values are labels of a metric.
type What string

// The things that end.
const (
	EndedSession   What = "session"
	EndedByMove    What = "move" // a session's stay on one engine
	EndedWebSocket What = "websocket"
	EndedStream    What = "stream"
)

// Ending reports that something has been ended.
type Ending struct {
	Party
	What What
	Why  ending.Reason
	// Quiet means that the ending needs no record, because the user had nothing open, or because a WebSocket reports it too.
	Quiet bool
}

// reportEnd records why a session ends. Only its first call for a session has an effect. The caller holds the shard's lock.
func (t *table) reportEnd(r *Session, why ending.Reason) {
	if r.why != 0 {
		return
	}
	r.why = why
	// A page that had a WebSocket may be reconnecting, unless it has been away for long.
	mayReturn := r.hadSocket && why != ending.Idle && why != ending.TabClosed
	inUse := r.inFlight > 0 || mayReturn
	t.report(Ending{r.party(), EndedSession, why, !inUse || len(r.sockets) > 0})
}

// Socket is an open WebSocket.
type Socket interface {
	// End starts to close the WebSocket, and reports that. It does not block, and only its first call has an effect.
	End(why ending.Reason)
	// Upstream returns its connection toward the engine.
	Upstream() transport.Socket
	// ClientClosed reports whether the client has sent a close frame.
	ClientClosed() bool
}

// CloseSockets starts closing the WebSockets.
func CloseSockets(all []Socket, why ending.Reason) {
	for _, w := range all {
		w.End(why)
	}
}

// cut is what a session has open on one engine, and why that must end. It is collected under the shard's lock, and ended after that.
type cut struct {
	Party
	why      ending.Reason
	row      *Session
	sockets  []Socket
	requests int // other than WebSockets
}

// cuts returns what the session has open, also on the engines that it has left. The caller holds the shard's lock.
func (r *Session) cuts(why ending.Reason) (all []cut) {
	for ; r != nil; r = r.former {
		if r.inFlight > 0 {
			all = append(all, cut{r.party(), why, r, slices.Clone(r.sockets), int(r.inFlight) - len(r.sockets)})
		}
	}
	return all
}

// inUse reports whether the session has anything open. The caller holds the shard's lock.
func (r *Session) inUse() bool { return r != nil && (r.inFlight > 0 || r.former.inUse()) }

// disconnect ends the WebSockets and event streams of the cuts.
func (o *Owner) disconnect(all []cut) { o.disconnectAmong(nil, all) }

// disconnectAmong is like disconnect, but spares the event streams on other connections than those in only, unless that is nil.
func (o *Owner) disconnectAmong(only upstream.Sockets, all []cut) {
	byEngine := map[*LocalEngine]map[uint64]*cut{}
	for i := range all {
		c, e := &all[i], all[i].row.Engine
		CloseSockets(c.sockets, c.why)
		if byEngine[e] == nil {
			byEngine[e] = map[uint64]*cut{}
		}
		byEngine[e][c.Session.Tag()] = c
	}
	for e, cuts := range byEngine {
		for _, tag := range e.Pool.EndAmong(only, func(session uint64, stream bool) bool { return stream && cuts[session] != nil }) {
			o.report(Ending{Party: cuts[tag].Party, What: EndedStream, Why: cuts[tag].why})
		}
	}
}
