package door

import (
	"bytes"
	"context"
	"encoding/hex"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/door/circuit"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/wire/http1"
	"github.com/ushercluster/usher/agent/wire/serve"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm/peer"
)

// fastPath proxies a request of an open session to a healthy engine without allocating. It makes no decisions. If one is needed,
// before or after the request was sent, it hands the parsed request and any failure to the slow path.
//
// This file selects the requests and writes their headers. fastpath_exchange.go sends them, and fastpath_head.go and fastpath_body.go
// copy the response.
type fastPath struct {
	d *Door
	c *serve.Conn
	r *request

	binding  balancer.Binding // set on the entry door only
	node     peer.ID          // the engine's node; set on the entry door only
	nodeName string           // that node's name, if responses show it
	pool     *upstream.Pool
	engine   *session.LocalEngine // set on the owner only
	row      *session.Session     // the session in which the request is counted; set on the owner only
	permit   circuit.Permit       // from the engine's circuit breaker; set on the owner only
	replied  bool                 // the engine has responded; set on the owner only
	opens    bool                 // the request may be the session's first for its document; set on the owner only
	pausing  bool                 // the response has begun, and the door is waiting for more of it

	sentAt  time.Time   // when the request was sent; zero until then
	attempt attempt     // what that engine has done with it
	sent    []byte      // the request as it is written to the engine or owner
	head    int         // length of the header section in sent
	out     []byte      // write buffer of the response; nil until that begins
	form    bodyForm    // of the response
	gzip    *compressor // nil unless the response is compressed
	caching []byte      // the engine's Cache-Control value, if the response must be private
	result  result
	cause   error            // why the response was truncated
	failure *session.Failure // for the slow path; nil when no engine can have seen the request
}

var fastPaths = sync.Pool{New: func() any { return &fastPath{sent: make([]byte, 0, 1<<10)} }}

// gatherBuffers has the values of fastPath.out. A request that waits for its engine holds none, so even thousands of them share a few
// buffers, which stay in the processor's cache.
var gatherBuffers = sync.Pool{New: func() any { return new([gatherSize + gatherSlack]byte) }}

func (d *Door) newFastPath(c *serve.Conn, r *request) *fastPath {
	x := fastPaths.Get().(*fastPath)
	x.d, x.c, x.r = d, c, r
	return x
}

func (x *fastPath) free() {
	if cap(x.sent) > maxScratch {
		return
	}
	*x = fastPath{sent: x.sent[:0]}
	fastPaths.Put(x)
}

// tryFastPath tries to serve a user's request on the fast path. If done is false, the slow path must serve it, starting from the
// failure f, if any.
func (d *Door) tryFastPath(c *serve.Conn, r *request) (done bool, f *session.Failure) {
	b, ok := d.bound(r)
	if !ok {
		return false, nil
	}
	x := d.newFastPath(c, r)
	defer x.free()
	inCookie := b.Engine
	// The cookie may name another route, as when a load balancer alternates between doors. That needs no new cookie.
	if own := d.ownRoute(d.cfg.Directory(), b.Engine, r.set); own != "" {
		b.Engine = own
	}
	x.binding, x.node = b, b.Engine.Node()
	d.noteToken(r, b.Session, b.Engine)
	if r.set.ShowNode {
		// Look the name up now, because the node may be removed from the cluster before the response arrives.
		x.nodeName = d.nodeName(x.node)
	}
	d.metrics.inFlight.Inc()
	defer d.metrics.inFlight.Dec()
	if x.node == d.cfg.Self {
		if !x.enter(b.Session, d.owner.Engines()[b.Engine.Name()], r.client.addr) {
			return false, nil
		}
		defer x.leave()
		done = x.forward((*fastPath).headToEngine)
	} else {
		if x.pool = d.peers.To(x.node); !x.reachable() {
			return false, nil
		}
		done = x.forward((*fastPath).headToOwner)
	}
	if done {
		d.metrics.fastPath.Inc()
		x.logBroken()
		if !x.sentAt.IsZero() { // Otherwise the client has not sent its body.
			x.result.engine, x.result.session = b.Engine, b.Session
		}
		r.rememberCookies(cookie.Token{Session: b.Session, Engine: inCookie, Issued: b.Issued, Moves: b.Moves, User: b.User})
		d.recordResult(r, &x.result)
	}
	return done, x.failure.On(b.Engine)
}

// bound returns the session and the engine that the request's cookie names. It returns false if the request must take the slow path.
func (d *Door) bound(r *request) (balancer.Binding, bool) {
	set, most := r.set, r.set.Traffic.MaxBodyBytes
	switch {
	// The slow path sends the door's own pages and refusals, and calls the authentication service.
	case r.target != toEngine, r.refused != nil:
		return balancer.Binding{}, false
	case !r.plain(): // The fast path can only forward headers and a small body, and this request needs more.
		return balancer.Binding{}, false
	case most > 0 && r.ContentLength > most: // the slow path responds with 413
		return balancer.Binding{}, false
	case d.mayNeedHome(r.document): // only the slow path checks that this node may write the document's files
		return balancer.Binding{}, false
	// With a session per document, the engine's cookies must be renamed, which only the slow path does.
	case set.Session.Scope != ScopeBrowser:
		return balancer.Binding{}, false
	case set.Session.learnsKeys():
		return balancer.Binding{}, false
	case r.mayBeRelieved(): // Only the slow path takes a page load away from an overloaded engine.
		return balancer.Binding{}, false
	case set.private() && slices.ContainsFunc(set.Application.Answer, func(c HeaderChange) bool { return isForCaches([]byte(c.name)) }):
		// The fast path appends configured headers unchanged, so this one could let a shared cache store a private response.
		return balancer.Binding{}, false
	}
	t, ok := d.sessionOf(r, set.sessionCookie())
	// The fast path sets no cookies. One must be set if there is none, if it is another user's, or if it does not name the user yet.
	if user := cookie.UserOf(r.user); !ok || t.Excludes(user) || t.Lacks(user) {
		return balancer.Binding{}, false
	}
	if d.peers.Route(d.cfg.Directory(), t.Engine) != t.Engine { // The cookie must get the new route.
		return balancer.Binding{}, false
	}
	if d.moves.Concern(bindingOf(t)) { // Only the slow path follows a session that has just moved.
		return balancer.Binding{}, false
	}
	// If the engine has been assigned to another application since the cookie was set, the slow path must replace the session.
	return bindingOf(t), set.has(t.Engine)
}

func bindingOf(t cookie.Token) balancer.Binding {
	return balancer.Binding{Session: t.Session, Engine: t.Engine, Issued: t.Issued, Moves: t.Moves, User: t.User}
}

// tryAgentFastPath is tryFastPath for requests from other agents.
func (d *Door) tryAgentFastPath(c *serve.Conn, r *request) (done bool, f *session.Failure) {
	id, ok := r.claim.bound()
	if !ok || r.target != toEngine || !r.plain() || d.mayNeedHome(r.claim.document) || r.set.Session.learnsKeys() {
		return false, nil
	}
	x := d.newFastPath(c, r)
	defer x.free()
	x.binding.Session = id
	if !x.enter(id, d.owner.Engines()[string(r.claim.engine)], session.ClientAddr{Text: r.claim.client}) {
		return false, nil
	}
	defer x.leave()
	if done = x.forward((*fastPath).headFromAgent); done {
		x.logBroken()
	}
	return done, x.failure
}

// reachable reports whether the session's owner is directly reachable.
func (x *fastPath) reachable() bool {
	dir := x.d.cfg.Directory()
	if dir == nil || x.d.peers.IsLost(dir, x.node) {
		return false
	}
	s, _ := x.d.peers.Reach(x.node)
	return s == peers.Reachable
}

// enter registers the request with its local session. It returns false if the slow path must take over.
func (x *fastPath) enter(id session.ID, e *session.LocalEngine, addr session.ClientAddr) bool {
	if e == nil {
		return false
	}
	health, _ := e.Health()
	isBroken := health == peer.Unhealthy && e.WasBroken(0)
	if health == peer.Dead || isBroken || e.IsHung() {
		// The slow path decides whether the session waits for a restart or moves.
		return false
	}
	turn, closed := e.Circuit.Closed()
	if !closed {
		// The slow path refuses the request, or sends it as a probe of the circuit breaker.
		return false
	}
	user, document := x.r.user, x.r.document
	var by session.SignInRef
	// Another door has already identified the user and the document, and names them in its claim.
	if claim := &x.r.claim; x.r.conn.agent != "" {
		user, document, by.Borrowed = claim.user, claim.document, true
		if claim.pass.ID != 0 {
			by.SignIn = &claim.pass
		}
	} else if k := x.r.signedIn; k != nil {
		by.SignIn = k.mark
	}
	r, noted := x.d.owner.EnterKnown(id, e, x.r.began.UnixNano(), addr, user, document, by)
	if r == nil {
		return false
	}
	if !noted {
		x.d.owner.Note(r, string(document), addr.Parse())
		x.opens = len(document) > 0
	}
	x.engine, x.row, x.pool, x.permit = e, r, e.Pool, turn
	return true
}

// recordOpening records that the engine has served the requested document.
func (x *fastPath) recordOpening() {
	document := x.r.document
	if x.r.conn.agent != "" {
		document = x.r.claim.document
	}
	x.d.recordOpening(x.row, string(document))
}

func (x *fastPath) leave() { x.d.owner.Leave(x.row, x.d.cfg.Now().UnixNano(), x.replied) }

// logBroken counts and logs a truncated response.
func (x *fastPath) logBroken() {
	if x.cause == nil {
		return
	}
	x.result.broken = true
	kind, engine := "answer_cut", x.binding.Engine
	if isClientError(x.cause) {
		kind = "client_gone"
	}
	if x.row != nil {
		engine = x.engine.ID
	}
	x.d.recordTruncated(engine, kind, x.cause)
}

// fallBack hands the request to the slow path. f is the failure, or nil if no engine can have seen the request. It always returns
// false, for the caller to return.
func (x *fastPath) fallBack(f *session.Failure) bool {
	// The body has already been read from the connection, so the slow path needs a copy.
	if x.r.ContentLength > 0 {
		x.c.GiveBody(bytes.Clone(x.sent[x.head:]))
	}
	x.failure = f
	return false
}

// fallBackFrom is like fallBack, for an error that occurred while the request was sent or the response was awaited. stale means
// that the pooled connection may have died while it was idle.
func (x *fastPath) fallBackFrom(err error, stale bool) bool {
	// Start over as a pool would after a stale connection, unless the engine may have died on the request.
	f := session.Diagnose(context.Background(), err)
	if stale && !f.Closed && (idempotent(x.r.Method) || isNotSent(err)) {
		return x.fallBack(nil)
	}
	if x.row == nil { // the failed connection led to the owner, not to the engine
		return x.fallBack(f.ForOwner())
	}
	return x.fallBack(x.d.blameSilence(x.engine, f, x.r.Method))
}

// headToEngine appends the header section of a user's request to a local engine.
func (x *fastPath) headToEngine(dst []byte) []byte {
	dst = x.r.appendFields(x.appendHost(x.r.appendEngineLine(dst)))
	dst = hex.AppendEncode(append(dst, fieldSession+": "...), x.binding.Session[:8])
	dst = appendText(dst, "\r\n"+fieldDoor+": ", x.d.nodeName(x.d.cfg.Self))
	return x.appendEnd(dst)
}

// headToOwner appends the header section of a request to a remote owner, including the claim.
func (x *fastPath) headToOwner(dst []byte) []byte {
	dst = http1.AppendRequestLine(dst, x.r.Request)
	dst = append(append(append(dst, "Host: "...), x.r.Host...), '\r', '\n')
	dst = x.r.appendFields(dst)
	dst = hex.AppendEncode(append(dst, fieldSession+": "...), x.binding.Session[:])
	dst = appendText(dst, "\r\n"+fieldEngine+": ", x.binding.Engine.Name())
	dst = appendText(dst, "\r\n"+fieldDoor+": ", x.d.nodeName(x.d.cfg.Self))
	if age := int64(x.d.age(x.binding.Issued) / time.Second); age > 0 {
		dst = strconv.AppendInt(append(dst, "\r\n"+fieldAge+": "...), age, 10)
	}
	if len(x.r.document) > 0 {
		dst = appendQueryEscaped(append(dst, "\r\n"+fieldDocument+": "...), x.r.document)
	}
	if len(x.r.user) > 0 {
		dst = appendQueryEscaped(append(dst, "\r\n"+fieldUser+": "...), x.r.user)
	}
	if m := x.r.sessionSignIn(); m.ID != 0 {
		mark := m.Bytes()
		dst = hex.AppendEncode(append(dst, "\r\n"+fieldPass+": "...), mark[:])
	}
	dst = append(append(dst, "\r\n"+fieldClient+": "...), x.r.client.addr.Text...)
	return x.appendEnd(dst)
}

// headFromAgent appends the header section of another agent's request to a local engine.
func (x *fastPath) headFromAgent(dst []byte) []byte {
	dst = x.r.appendFields(x.appendHost(x.r.appendEngineLine(dst)))
	dst = hex.AppendEncode(append(dst, fieldSession+": "...), x.binding.Session[:8])
	if door := x.r.claim.door; len(door) > 0 {
		dst = append(append(dst, "\r\n"+fieldDoor+": "...), door...)
	}
	return x.appendEnd(dst)
}

// appendHost appends the Host header for a local engine.
func (x *fastPath) appendHost(dst []byte) []byte {
	dst = append(dst, "Host: "...)
	if host := x.engine.HostHeader(); host != "" {
		dst = append(dst, host...)
	} else {
		dst = append(dst, x.r.Host...)
	}
	return append(dst, '\r', '\n')
}

// appendEnd ends the last header line, adds Content-Length as upstream.Request would, and ends the header section.
func (x *fastPath) appendEnd(dst []byte) []byte {
	dst = append(dst, '\r', '\n')
	switch n := x.r.ContentLength; {
	case n > 0:
		dst = http1.AppendLength(dst, n)
	case needsZeroLength(x.r.Method):
		dst = http1.AppendLength(dst, 0)
	}
	return http1.AppendEnd(dst)
}

// needsZeroLength reports whether a method usually has a body, so that an empty one needs Content-Length: 0 (RFC 9110 8.6).
func needsZeroLength(method []byte) bool {
	switch string(method) {
	case "POST", "PUT", "PATCH":
		return true
	}
	return false
}

func appendText(dst []byte, name, value string) []byte {
	if value == "" {
		return dst
	}
	return append(append(dst, name...), value...)
}
