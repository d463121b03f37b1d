package door

import (
	"cmp"
	"context"
	"maps"
	"math"
	"net/http"
	"strconv"
	"time"

	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/door/circuit"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm/peer"
)

// ownerGrace is added to the timeouts of a request to an owner, so that the owner reports a slow engine before the entry door times
// out.
const ownerGrace = 5 * time.Second

// extendTimeouts extends the timeouts of a request to an owner.
func extendTimeouts(q *upstream.Request, more time.Duration) {
	if q.HeadTimeout += more; q.AnswerIdle > 0 {
		q.AnswerIdle += more
	}
}

// try makes one attempt on the current route, local or remote. It returns nil if the user got a response, even a truncated one.
func (x *exchange) try(ctx context.Context) (f *session.Failure) {
	b := x.binding
	b.Engine = x.engine
	x.sentAt = x.d.cfg.Now()
	c, q := x.prepare(b)

	if node := b.Engine.Node(); node == x.d.cfg.Self {
		f = x.d.forwardToEngine(ctx, c, q, x.reply, x.set.Traffic.WebSocketPing)
	} else {
		writeClaim(q.Header, c)
		if x.mayAwaitTurn() {
			q.Header[fieldTakesTurns] = []string{"1"}
		}
		f = x.forwardToOwner(ctx, q, node)
	}
	return f.On(b.Engine)
}

// prepare returns the claim and the request of an attempt, and sets how the response is edited.
func (x *exchange) prepare(b balancer.Binding) (session.Claim, *upstream.Request) {
	c := session.Claim{
		Session: b.Session, Engine: b.Engine.Name(), Open: b.Open, Age: x.d.age(b.Issued), Document: x.document, User: x.user,
		SignIn: x.req.sessionSignIn(), Trace: b.Trace,
		Client: x.req.client.addr.IP, Door: x.d.nodeName(x.d.cfg.Self), MovedFrom: b.MovedFrom, Left: b.Left,
		Decided: b.Decided, From: x.d.cfg.Self, History: x.history, SeenHung: x.past.SeenHung, WasClosed: x.past.WasClosed,
		IsLastTry: x.past.IsLastTry(),
	}
	if b.Open == session.OpenMove {
		c.Moves = uint16(min(b.Moves, math.MaxUint16))
	}
	// Recovery also needs the node that the cookie names, because b.Left names only the last of several engines that failed.
	if b.Left.From != "" && x.set.Session.SaveEvery > 0 {
		if t, ok := x.cookies.current(); ok {
			c.CookieNode = t.Engine.Node()
		}
	}
	x.req.noteSessionNeed(&c)
	x.noteSiblings(&c)
	// stay says whether the response sets the session cookie. A transient session ends with its request, so it sets one only
	// if the request came with a session cookie, and never for an embedding page, where it would replace the user's own.
	stay := !c.Transient() || len(x.req.cookies) > 0 && !x.req.fromEmbeddingPage()
	var cookies *engineCookies // nil if engine cookies are not tagged
	if x.set.Session.Scope == ScopeDocument {
		cookies = x.engineCookies(b.Session)
	}
	served := x.d.nodeName(b.Engine.Node()) // look it up now: a removed node has no name later
	x.reply.edit = func(h http.Header) {
		x.countWaiting(0) // The response may last for hours.
		changeHeader(h, x.set.Application.Answer)
		x.req.addPrefixes(h)
		x.set.Rewrite.rewriteCookies(h, x.req.client.secure)
		if cookies != nil {
			cookies.rename(h, x.d.wall())
		}
		if stay {
			x.cookies.bind(h, b)
		}
		if x.cookies.changed || x.set.private() {
			keepFromSharedCaches(h)
		}
		if cookies != nil && x.cookies.changed && !x.set.Session.LastingCookies {
			cookies.clearStale(h, x.cookies.lives, string(x.req.prefix), x.req.takesHostCookies(), maxCleared)
		}
		if x.set.ShowNode {
			h[fieldNode] = []string{served}
		}
		if x.cancel != nil && isStream(x.req.Method, h) {
			x.stream = x.d.openStream(x.req, x.party(), x.cancel)
		}
	}
	q := x.d.request(x.reply, x.header, x.body)
	if x.mayAwaitTurn() {
		q.BodyIdle = -1 // The body has its own limit, which knows of the other streams.
	}
	if cookies != nil {
		cookies.restore(q.Header)
	}
	return c, q
}

// mayAwaitTurn reports whether the request is an upload by HTTP/2, which may pause while the client sends others.
func (x *exchange) mayAwaitTurn() bool { return x.body.streamed() && x.req.conn.parent != nil }

// forwardToOwner sends the request once to a remote owner, directly or through a relay. It first waits for one that is silent.
func (x *exchange) forwardToOwner(ctx context.Context, q *upstream.Request, node peer.ID) *session.Failure {
	if f := x.awaitOwner(ctx, node); f != nil {
		f.Settled = true
		return f
	}
	if x.lost() {
		return &session.Failure{Refusal: session.RefusedGone, Settled: true}
	}

	if s, via := x.d.peers.Reach(node); s == peers.Relayed {
		return x.forwardByRelay(ctx, q, node, via)
	}
	extendTimeouts(q, ownerGrace)
	return x.forwardToAgent(ctx, q, node)
}

// forwardByRelay sends the request through the agent via, which can reach the owner although this door cannot.
func (x *exchange) forwardByRelay(ctx context.Context, q *upstream.Request, node, via peer.ID) *session.Failure {
	q.Header[fieldVia] = []string{string(node)}
	extendTimeouts(q, 2*ownerGrace)
	x.d.metrics.relays.Inc()
	f := x.forwardToAgent(ctx, q, via)
	if f == nil {
		return nil
	}

	// The relay cannot reach the owner, or is gone itself. Neither shows that the owner is lost.
	f.RelayFailed = f.Refusal == session.RefusedUnreachable || f.Refusal == session.RefusedGone && f.Err != nil
	if f.RelayFailed {
		f.Refusal = session.RefusedUnreachable
	}
	f.Settled = !f.RelayFailed
	return f
}

// request builds the upstream request for one attempt. It copies h.
func (d *Door) request(p *reply, h http.Header, b *body) *upstream.Request {
	t, r := p.req.set.Traffic, p.r
	q := &upstream.Request{
		Method: r.Method, Target: r.RequestURI, Host: r.Host, Header: maps.Clone(h), Upgrade: p.req.WebSocket,
		ContentLength: b.length, HeadTimeout: t.HeadTimeout, BodyIdle: b.idle, AnswerIdle: t.AnswerIdle,
	}
	q.Body, q.StopBody = b.reader()
	if p.req.Minor > 0 { // HTTP/1.0 has no 1xx responses
		q.On1xx = p.informational
	}
	return q
}

// forwardToEngine sends a request to a local engine. ping is 0 if the user is connected to another door.
func (d *Door) forwardToEngine(ctx context.Context, c session.Claim, q *upstream.Request, p *reply, ping time.Duration) *session.Failure {
	e, a := d.owner.Engines()[c.Engine], attempt{isLastTry: c.IsLastTry}
	if c.HasCookie() {
		a.session = c.Session
	}
	f := d.tryEngine(ctx, c, q, p, ping, &a)

	if !p.clientFailed() {
		a.failure = cmp.Or(a.failure, f)
		a.isAbandoned = f != nil && f.ClientGone
	}
	if e != nil {
		recordAttempt(e, p.req, &a)
	}
	return f
}

// tryEngine does the work of forwardToEngine, and notes in a what the engine has done with the request.
func (d *Door) tryEngine(
	ctx context.Context, c session.Claim, q *upstream.Request, p *reply, ping time.Duration, a *attempt,
) *session.Failure {
	leave, f := d.enterHome(ctx, &c)
	if f != nil {
		return f
	}
	defer leave()
	l, f := d.owner.BeginRequest(ctx, c)
	if f != nil && f.CircuitOpenFor > 0 {
		return cmp.Or(d.leaveIfHung(ctx, c, p.req), d.leaveIfBroken(c, q, p.req.set, nil, 0), f)
	}
	if f != nil {
		return f
	}

	// This comes after BeginRequest, because the session may have ended or moved, or be another user's.
	if f := d.leaveIfHung(ctx, c, p.req); f != nil {
		l.Fail(circuit.Unclear, circuit.Source{}, false)
		return f
	}
	if f := d.restoreState(ctx, l, c, p.req.set, q.Header); f != nil {
		return f
	}

	e := l.Engine
	d.watchForRestart(ctx, l, c, p.req.set, q)
	describeSession(q.Header, c)
	q.Target = p.req.set.EnginePrefix + q.Target
	if host := e.HostHeader(); host != "" {
		q.Host = host
	}
	conn := p.req.conn
	q.Pin, q.Session = conn.pin(e.Pool), c.Session.Tag()
	q.ReportsClose, q.Fresh = true, c.WasClosed
	resp, took, err := roundTrip(ctx, e, q, p.body, d.cfg.Now)
	a.took = took
	if err != nil {
		// BeginRequest refuses dead engines, so a refused connection here means that the engine has just died.
		f = d.blameSilence(e, session.Diagnose(ctx, err), p.req.Method)
		if !p.clientFailed() {
			d.reportEngine(e.ID, err)
			a.failure = f
		}
		// If another attempt follows, it must open the session as if it were the first.
		l.Fail(p.outcome(f), p.req.source(), f.Sent && !f.Stale && !f.Unread)

		if f.Refusal == session.RefusedLost || failedToConnect(f) {
			return cmp.Or(d.leaveIfBroken(c, q, p.req.set, nil, took), f)
		}
		return f
	}
	e.NoteResponse(resp.Status)
	l.Responded(isNotFound(resp.Status))
	a.status, a.isStarting = resp.Status, resp.Header[fieldWaiting] != nil
	if !a.isStarting {
		l.RateEngine(c, resp.Status)
	}
	if isUnavailable(resp.Status) {
		f = d.leaveIfBroken(c, q, p.req.set, l, took)
	}
	if f != nil {
		_ = resp.Body.Close() // another engine will respond
		l.End()
		return f
	}
	conn.setPin(e.Pool, resp.Pinned)
	if f := l.TakeSeat(ctx, c); f != nil {
		_ = resp.Body.Close() // the response is discarded
		return f
	}
	if c.Document != "" && !l.Transient && opens(resp.Status) {
		d.recordOpening(l.Session, c.Document)
	}
	p.req.set.learnKey(l, c, q.Header, resp.Header)
	p.isStarting = a.isStarting
	dropUsher(resp.Header)
	if s := p.req.set.Rewrite; s != nil {
		s.rewriteOwn(resp.Header, p.req.ownAddressOf(e))
	}
	if resp.Status == http.StatusSwitchingProtocols {
		ws := &proxiedWebSocket{of: c.Party(d.cfg.Self), lease: l, client: p.req.clientHash(a.session)}
		if err := d.tunnel(p, resp, ping, d.cfg.Self, ws); err != nil {
			l.End()
			d.recordBroken(p, e.ID, err)
		}
		return nil
	}
	defer l.End()
	d.recordBroken(p, e.ID, p.sendResponse(resp))
	a.isCut = p.isCut
	return nil
}

// forwardToAgent sends the request to another agent and forwards its response.
func (x *exchange) forwardToAgent(ctx context.Context, q *upstream.Request, node peer.ID) *session.Failure {
	pool := x.d.peers.To(node)
	q.Pin, q.Safe = x.req.conn.pin(pool), isSafe(x.req.Method) && !x.body.streamed()
	// If no work depends on this node, a request that only reads may be abandoned and sent elsewhere instead of being held. The hold still
	// protects a response of an open session once it has begun.
	q.Movable = q.Safe && !x.needsOwner()
	if !q.Movable || !x.isNew() {
		q.Hold = x.d.sentHold(x.set, x.document)
	}
	resp, err := pool.RoundTrip(ctx, q)
	if err != nil {
		return session.Diagnose(ctx, err).ForOwner()
	}
	x.req.conn.setPin(pool, resp.Pinned)
	if f := refusalOf(resp); f != nil {
		_ = resp.Body.Close() // it is empty
		if resp.Header.Get(fieldVia) == string(node) {
			// The stopping agent may be a relay, so this refusal, like a refused connection, does not show that the owner is lost.
			f.Err = peers.ErrAgentStopping
		}
		return f
	}
	// An engine cannot forge this error code, because the owner strips the header from engine responses.
	code := resp.Header[page.HeaderError]
	x.reply.isStarting = resp.Header[fieldWaiting] != nil
	dropUsher(resp.Header)
	if code != nil {
		resp.Header[page.HeaderError] = code
	}
	if resp.Status == http.StatusSwitchingProtocols {
		err := x.d.tunnel(x.reply, resp, x.set.Traffic.WebSocketPing, node, &proxiedWebSocket{of: x.party()})
		x.d.recordBroken(x.reply, x.engine, err)
		return nil
	}
	x.d.recordBroken(x.reply, x.engine, x.reply.sendResponse(resp))
	return nil
}

// refusalOf parses the refusal in an agent's response. It returns nil for a normal response.
func refusalOf(resp *upstream.Response) *session.Failure {
	code := resp.Header.Get(session.HeaderRefused)
	if code == "" || resp.Status != http.StatusServiceUnavailable {
		return nil
	}
	if resp.Header.Get(fieldHung) != "" {
		return session.Refuse(session.RefusedHung)
	}
	f := session.Refuse(session.Refusal(code))
	f.DeadFor, f.CircuitOpenFor = millis(resp.Header.Get(fieldDeadFor)), millis(resp.Header.Get(fieldShutFor))
	f.Silent = resp.Header.Get(fieldSilent) != ""
	f.Closed, f.Stale, f.Unread = resp.Header.Get(fieldClosed) != "", resp.Header.Get(fieldStale) != "", resp.Header.Get(fieldUnread) != ""
	f.Seat = readSeat(resp.Header.Get)
	// If the owner says that the session has moved but names no valid engine, treat the session as ended.
	if f.MovedTo = peer.EngineID(resp.Header.Get(fieldMovedTo)); f.Refusal == session.RefusedMoved && !f.MovedTo.Valid() {
		f.Refusal = session.RefusedEnded
	}
	return f
}

// millis parses a number of milliseconds. It returns 0 for invalid input.
func millis(s string) time.Duration {
	ms, err := strconv.ParseInt(s, 10, 64)
	if err != nil || ms < 0 {
		return 0
	}
	return time.Duration(min(ms, 1<<40)) * time.Millisecond
}

// roundTrip sends a request to the engine and measures the wait for its response. b is the request's body, or nil.
func roundTrip(
	ctx context.Context, e *session.LocalEngine, q *upstream.Request, b *body, now func() time.Time,
) (*upstream.Response, time.Duration, error) {
	began := now().UnixNano()
	isSending := b != nil && b.unread()
	if !isSending {
		e.Work.Begin(began)
	}
	resp, err := e.Pool.RoundTrip(ctx, q)
	ended := now().UnixNano()

	// The time in which the client is still sending is not the engine's work. Count only the wait after the body's last byte.
	switch {
	case !isSending:
		e.Work.End(began, ended)
	case b.unread():
		began = ended
	default:
		began = b.endedAt.Load()
		e.Work.Waited(began, ended)
	}
	return resp, time.Duration(ended - began), err
}
