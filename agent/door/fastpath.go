package door

import (
	"bytes"
	"context"
	"slices"
	"sync"

	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/door/circuit"
	"github.com/ushercluster/usher/agent/wire/serve"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm/peer"
)

// fastPath carries a request of an open session to its healthy engine, and the answer back, and
// allocates nothing for it. It decides nothing: where something has to be decided, before the
// request has gone out or after, the slow path gets the request as it was read, and how it failed
// here.
//
// This file says which requests take the fast path, fastpath_head.go writes the request's head, and
// fastpath_exchange.go and fastpath_body.go carry request and answer.
type fastPath struct {
	d *Door
	c *serve.Conn
	r *request

	binding  binding // at the user's door only
	node     peer.ID // of the engine; at the user's door only
	nodeName string  // of that node, if responses show it
	pool     *upstream.Pool
	engine   *ownedEngine   // at the owner only
	row      *row           // at the owner only: a request of it is counted
	permit   circuit.Permit // of the engine's circuit; with row
	replied  bool           // the engine has answered; with row
	opens    bool           // the request may open its document; with row
	pausing  bool           // the answer has begun, and more of it is waited for

	out      []byte // what is written next
	head     int    // the length of the request's head in out
	caching  []byte // the engine's Cache-Control, where the answer is kept private
	answered answered
	cause    error    // why the answer was cut short
	failure  *failure // for the slow path; nil when no engine can have seen the request
}

var fastPaths = sync.Pool{New: func() any { return &fastPath{out: make([]byte, 0, gatherSize+gatherSlack)} }}

func (d *Door) newFastPath(c *serve.Conn, r *request) *fastPath {
	x := fastPaths.Get().(*fastPath)
	x.d, x.c, x.r = d, c, r
	return x
}

func (x *fastPath) free() {
	if cap(x.out) > maxScratch {
		return
	}
	*x = fastPath{out: x.out[:0]}
	fastPaths.Put(x)
}

// passUsers passes a request of a user on, if it is simple. When it returns false the slow path has
// to answer, with what became of the attempt.
func (d *Door) passUsers(c *serve.Conn, r *request) (done bool, f *failure) {
	b, ok := d.bound(r)
	if !ok {
		return false, nil
	}
	x := d.newFastPath(c, r)
	defer x.free()
	x.binding, x.node = b, b.engine.Node()
	if r.set.ShowNode {
		x.nodeName = d.nodeName(x.node) // a node that is removed while it serves the request has no name afterwards
	}
	d.metrics.inFlight.Inc()
	defer d.metrics.inFlight.Dec()
	if x.node == d.cfg.Self {
		if !x.enter(b.session, d.owner.engines[b.engine.Name()], r.client.addr) {
			return false, nil
		}
		defer x.leave()
		done = x.pass((*fastPath).headToEngine)
	} else {
		if x.pool = d.peers.To(x.node); !x.reachable() {
			return false, nil
		}
		done = x.pass((*fastPath).headToOwner)
	}
	if done {
		d.metrics.fastPath.Inc()
		x.logBroken()
		x.answered.engine, x.answered.session = b.engine, b.session
		r.rememberCookies(cookie.Token{Session: b.session, Engine: b.engine, Issued: b.issued, Moves: b.moves})
		d.account(r, &x.answered)
	}
	return done, x.failure
}

// bound is the session of a request that is simple; false when it is not, or there is something to
// be decided.
func (d *Door) bound(r *request) (binding, bool) {
	set, most := r.set, r.set.Traffic.MaxBodyBytes
	switch {
	case r.target != toEngine, r.refused != nil, !r.plain(), most > 0 && r.ContentLength > most:
		return binding{}, false
	case set.Compress && (r.acceptsGzip() || r.hasMarkedTag()):
		return binding{}, false
	case set.AccessLog == AccessAll, r.sampled, set.Session.Scope != ScopeBrowser, d.moves.any():
		return binding{}, false
	case set.private() && slices.ContainsFunc(set.Application.Answer, func(c HeaderChange) bool { return isForCaches([]byte(c.name)) }):
		return binding{}, false
	}
	t, ok := d.sessionOf(r, set.sessionCookie())
	return binding{session: t.Session, engine: t.Engine, issued: t.Issued, moves: t.Moves}, ok && set.has(t.Engine)
}

// passAgents is passUsers for requests that other agents bring.
func (d *Door) passAgents(c *serve.Conn, r *request) (done bool, f *failure) {
	id, ok := r.claim.bound()
	if !ok || r.target != toEngine || !r.plain() {
		return false, nil
	}
	x := d.newFastPath(c, r)
	defer x.free()
	x.binding.session = id
	if !x.enter(id, d.owner.engines[string(r.claim.engine)], clientAddr{text: r.claim.client}) {
		return false, nil
	}
	defer x.leave()
	if done = x.pass((*fastPath).headFromAgent); done {
		x.logBroken()
	}
	return done, x.failure
}

// reachable reports whether the owner of the session is as it should be.
func (x *fastPath) reachable() bool {
	dir := x.d.cfg.Directory()
	if dir == nil || x.d.isLost(dir, x.node) {
		return false
	}
	s, _ := x.d.peerWatch.of(x.node)
	return s == reachable
}

// enter counts the request of a session that is open here.
func (x *fastPath) enter(id SessionID, e *ownedEngine, addr clientAddr) bool {
	if e == nil {
		return false
	}
	if health, _ := e.Health(); health == peer.Dead {
		return false
	}
	turn, closed := e.circuit.Closed()
	if !closed {
		return false
	}
	user, document := x.r.user, x.r.document
	var by shownPass
	if claim := &x.r.claim; x.r.conn.agent != "" {
		user, document, by.lent = claim.user, claim.document, true
		if claim.pass.id != 0 {
			by.mark = &claim.pass
		}
	} else if k := x.r.signedIn; k != nil {
		by.mark = k.mark
	}
	r, noted := x.d.owner.table.enterKnown(id, e, x.r.began.UnixNano(), addr, user, document, by)
	if r == nil {
		return false
	}
	if !noted {
		x.d.owner.table.note(r, string(document), addr.parse())
		x.opens = len(document) > 0
	}
	x.engine, x.row, x.pool, x.permit = e, r, e.pool, turn
	return true
}

// recordOpening tells that the engine has answered for the document that the request names.
func (x *fastPath) recordOpening() {
	document := x.r.document
	if x.r.conn.agent != "" {
		document = x.r.claim.document
	}
	x.d.recordOpening(x.row, string(document))
}

func (x *fastPath) leave() { x.d.owner.table.leave(x.row, x.d.cfg.Now().UnixNano(), x.replied) }

// logBroken counts and logs an answer that was cut short.
func (x *fastPath) logBroken() {
	if x.cause == nil {
		return
	}
	x.answered.broken = true
	kind, engine := "answer_cut", x.binding.engine
	if isClientError(x.cause) {
		kind = "client_gone"
	}
	if x.row != nil {
		engine = x.engine.id
	}
	x.d.cutShort(engine, kind, x.cause)
}

// fallBack leaves the request to the slow path. f is how the attempt failed; nil when no engine can
// have seen the request. It returns false, as pass then does.
func (x *fastPath) fallBack(f *failure) bool {
	if x.r.ContentLength > 0 {
		x.c.GiveBody(bytes.Clone(x.out[x.head:]))
	}
	x.failure = f
	return false
}

// fallBackFrom is fallBack for an error of the exchange. stale says that the connection may have
// died while it was idle.
func (x *fastPath) fallBackFrom(err error, stale bool) bool {
	if stale && (idempotent(x.r.Method) || isNotSent(err)) {
		return x.fallBack(nil)
	}
	f := diagnose(context.Background(), err)
	if x.row == nil {
		f = f.ofOwner()
	}
	return x.fallBack(f)
}
