package door

import (
	"context"
	"maps"
	"math"
	"net/http"
	"strconv"
	"time"

	"github.com/ushercluster/usher/agent/door/circuit"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm/peer"
)

// ownerGrace is what an owner may take longer than its engine, so that the owner's
// own word on a slow engine comes first.
const ownerGrace = 5 * time.Second

// maxOwnerTries bounds how often one attempt of a request is sent to an owner that cannot be reached.
const maxOwnerTries = 3

// allowOwner gives an owner more time than its engine has.
func allowOwner(q *upstream.Request, more time.Duration) {
	if q.HeadTimeout += more; q.AnswerIdle > 0 {
		q.AnswerIdle += more
	}
}

// try has the request served by the engine of b, wherever that is. It returns nil
// when an answer went to the user, whole or broken. With missed, what became of it on
// the fast path, the first attempt was made already.
func (x *exchange) try(ctx context.Context, b binding, missed *failure) *failure {
	c := claim{
		session: b.session, engine: b.engine.Name(), open: b.open, age: x.d.age(b.issued), document: x.document, user: x.user, pass: x.req.mark(),
		client: x.req.client.addr.addr, door: x.d.nodeName(x.d.cfg.Self), movedFrom: b.movedFrom, left: b.left,
		decided: b.decided, from: x.d.cfg.Self,
	}
	if b.open == openMove {
		c.moves = uint16(min(b.moves, math.MaxUint16))
	}
	c.noteVisit(x.req)
	c.noteSiblings(x)
	stay := !c.passes() || len(x.req.cookies) > 0 && !x.req.fromPageAround()
	var cookies *engineCookies // nil: those of engines are not touched
	if x.set.Session.Scope == ScopeDocument {
		cookies = readCookies(x.header["Cookie"], cookieTag(b.session))
	}
	served := x.d.nodeName(b.engine.Node()) // now: a node that is being removed has no name afterwards
	x.reply.edit = func(h http.Header) {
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
		if cookies != nil && x.cookies.changed {
			cookies.clearStale(h, x.cookies.lives, string(x.req.prefix), x.req.takesHostCookies(), maxCleared)
		}
		if x.set.ShowNode {
			h[fieldNode] = []string{served}
		}
		if x.cancel != nil && isStream(x.req.Method, h) {
			x.stream = x.req.admit(b.engine.Name(), x.cancel)
			x.d.admissions.add(x.stream)
		}
	}
	q := x.d.request(x.reply, x.header, x.body)
	if cookies != nil {
		cookies.restore(q.Header)
	}
	node := b.engine.Node()
	if node == x.d.cfg.Self {
		if missed != nil {
			return missed
		}
		return x.d.forwardToEngine(ctx, c, q, x.reply, x.set.Traffic.WebSocketPing)
	}
	c.write(q.Header)
	return x.forwardToOwner(ctx, q.Header, node, missed)
}

// forwardToOwner has the request served by the agent beside its engine, or through another one
// that reaches that. h carries the claim.
func (x *exchange) forwardToOwner(ctx context.Context, h http.Header, node peer.ID, missed *failure) *failure {
	f := missed
	for try := 1; ; try++ {
		var over bool
		if missed == nil {
			f, over = x.tryOwner(ctx, h, node)
		}
		if missed = nil; over || f == nil || f.refused != refusedUnreachable {
			return f
		}
		failed := x.d.cfg.Now()
		if s, _ := x.d.peerWatch.of(node); s == reachable || f.ofRelay { // is it only this door, or is it still?
			select {
			case <-x.d.inquire(node):
			case <-ctx.Done():
			}
		}
		if x.lost(node) {
			f.refused = refusedGone
			return f
		}
		// The agent may answer an inquiry after it was too slow for the request, or has started again meanwhile.
		answers := !x.d.peers.To(node).Heard().Before(failed)
		if !x.replayable(f) || try == maxOwnerTries || try > 1 && !answers {
			return f
		}
	}
}

// tryOwner is one attempt of forwardToOwner. over says that another one is of no use.
func (x *exchange) tryOwner(ctx context.Context, h http.Header, node peer.ID) (f *failure, over bool) {
	if x.lost(node) {
		return refused(refusedGone), true
	}
	if s, via := x.d.peerWatch.of(node); s == reachedByOther {
		f := x.forwardByRelay(ctx, h, node, via)
		return f, f == nil || !f.ofRelay
	}
	q := x.d.request(x.reply, h, x.body)
	allowOwner(q, ownerGrace)
	return x.forwardToAgent(ctx, q, node), false
}

// lost reports whether a node was removed or is given up, by now: the attempt before
// may have waited long.
func (x *exchange) lost(node peer.ID) bool {
	if dir := x.d.cfg.Directory(); dir != nil {
		x.dir = dir
	}
	return x.d.isLost(x.dir, node)
}

// isLost reports whether a node was removed, or was given up by gossip or by this door
// and a witness.
func (d *Door) isLost(dir *Directory, node peer.ID) bool {
	info, known := dir.Nodes[node]
	if !known || lostNode(info.Status) {
		return true
	}
	s, _ := d.peerWatch.of(node)
	return s == unreachable
}

// forwardByRelay has the request served by way of the agent that reaches the owner, which this door
// does not.
func (x *exchange) forwardByRelay(ctx context.Context, h http.Header, node, via peer.ID) *failure {
	if !x.body.whole() {
		return refused(refusedUnreachable)
	}
	q := x.d.request(x.reply, h, x.body)
	q.Header[fieldVia] = []string{string(node)}
	allowOwner(q, 2*ownerGrace)
	x.d.metrics.relays.Inc()
	switch g := x.forwardToAgent(ctx, q, via); {
	case g == nil:
		return nil
	case g.refused == refusedUnreachable && g.err == nil: // the relay's own word: two agents cannot reach it
		return refused(refusedGone)
	case g.refused == refusedUnreachable, g.refused == refusedGone && g.err != nil:
		g.refused, g.ofRelay = refusedUnreachable, true
		return g
	default:
		return g
	}
}

// request is the request for one attempt; the header is copied.
func (d *Door) request(p *reply, h http.Header, b *body) *upstream.Request {
	t, r := p.req.set.Traffic, p.r
	q := &upstream.Request{
		Method: r.Method, Target: r.RequestURI, Host: r.Host, Header: maps.Clone(h), Upgrade: p.req.WebSocket,
		ContentLength: b.length, HeadTimeout: t.HeadTimeout, BodyIdle: b.idle, AnswerIdle: t.AnswerIdle,
	}
	q.Body, q.StopBody = b.reader()
	if p.req.Minor > 0 {
		q.On1xx = p.informational
	}
	return q
}

// forwardToEngine serves a request at the owner: the engine is beside this agent. With ping
// 0 the user is not here but at another door.
func (d *Door) forwardToEngine(ctx context.Context, c claim, q *upstream.Request, p *reply, ping time.Duration) *failure {
	l, f := d.owner.beginRequest(ctx, c)
	if f != nil {
		return f
	}
	e := l.e
	c.tell(q.Header)
	if host := e.HostHeader(); host != "" {
		q.Host = host
	}
	conn := p.req.conn
	q.Pin, q.Session = conn.pin(e.pool), c.session.mark()
	resp, err := e.roundTrip(ctx, q, p.body, d.cfg.Now)
	if err != nil {
		// A dead engine was refused by begin: one that refuses now has died just now.
		f = diagnose(ctx, err)
		if !p.clientFailed() {
			d.reportEngine(e.id, err)
		}
		if d.recordOutcome(e, l.permit, c.session, p.outcome(f)); f.sent {
			l.end()
		} else {
			l.cancel()
		}
		return f
	}
	l.answered = true
	l.passing = l.passing || l.fresh && holdsNothing(resp.Status)
	d.recordOutcome(e, l.permit, c.session, circuit.Answered)
	conn.keep(e.pool, resp.Pinned)
	if l.seatDue && !holdsNothing(resp.Status) {
		if f := d.owner.admitted(ctx, e, c, false); f != nil {
			_ = resp.Body.Close() // nobody gets to see it
			l.cancel()
			return f
		}
	}
	if c.document != "" && !l.passing && opens(resp.Status) {
		d.recordOpening(l.row, c.document)
	}
	dropUsher(resp.Header)
	if s := p.req.set.Rewrite; s != nil {
		s.rewriteOwn(resp.Header, p.req.ownAddressOf(e))
	}
	if resp.Status == http.StatusSwitchingProtocols {
		if err := d.tunnel(p, resp, ping, d.cfg.Self, &proxiedWebSocket{engine: e.id, lease: l}); err != nil {
			l.end()
			d.broke(p, e.id, err)
		}
		return nil
	}
	defer l.end()
	d.broke(p, e.id, p.answer(resp))
	return nil
}

// forwardToAgent has another agent serve the request.
func (x *exchange) forwardToAgent(ctx context.Context, q *upstream.Request, node peer.ID) *failure {
	pool := x.d.peers.To(node)
	q.Pin = x.req.conn.pin(pool)
	resp, err := pool.RoundTrip(ctx, q)
	if err != nil {
		return diagnose(ctx, err).ofOwner()
	}
	x.req.conn.keep(pool, resp.Pinned)
	if f := refusalOf(resp); f != nil {
		_ = resp.Body.Close() // it is empty
		return f
	}
	code := resp.Header[fieldError] // the owner's: it lets no engine set one
	dropUsher(resp.Header)
	if code != nil {
		resp.Header[fieldError] = code
	}
	if resp.Status == http.StatusSwitchingProtocols {
		x.d.broke(x.reply, x.engine, x.d.tunnel(x.reply, resp, x.set.Traffic.WebSocketPing, node, &proxiedWebSocket{engine: x.engine}))
		return nil
	}
	x.d.broke(x.reply, x.engine, x.reply.answer(resp))
	return nil
}

// refusalOf reads the refusal in an agent's answer; nil when it is an answer.
func refusalOf(resp *upstream.Response) *failure {
	code := resp.Header.Get(fieldRefused)
	if code == "" || resp.Status != http.StatusServiceUnavailable {
		return nil
	}
	f := refused(refusal(code))
	f.deadFor, f.circuitOpenFor = millis(resp.Header.Get(fieldDeadFor)), millis(resp.Header.Get(fieldShutFor))
	f.seat = readSeat(resp.Header.Get)
	if f.movedTo = peer.EngineID(resp.Header.Get(fieldMovedTo)); f.refused == refusedMoved && !f.movedTo.Valid() {
		f.refused = refusedEnded
	}
	return f
}

// millis reads a count of milliseconds; what is none is 0.
func millis(s string) time.Duration {
	ms, err := strconv.ParseInt(s, 10, 64)
	if err != nil || ms < 0 {
		return 0
	}
	return time.Duration(min(ms, 1<<40)) * time.Millisecond
}
