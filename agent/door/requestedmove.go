package door

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm/peer"
)

// A move requested by an operator has three steps. The session's owner chooses the new engine. That engine's agent opens the
// session. Only then does the old owner remove the session and remember where it went. No other agent needs to know.

// MovedOnRequest is the reason for a move that an operator requested.
const MovedOnRequest placement.Reason = "on-request"

// takeTimeout bounds the wait for another agent to open a session. It may ask the cluster for a seat.
const takeTimeout = 6 * time.Second

// Interrupted counts what a session had open when it was moved.
type Interrupted struct{ WebSockets, Requests int }

// leaving returns a local session and the claim to send to its next owner.
func (d *Door) leaving(id SessionID) (*row, claim, error) {
	s, now := d.owner.table.shard(id), d.cfg.Now().UnixNano()
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.rows[id]
	if r == nil || r.closing {
		return nil, claim{}, &NotMovedError{Text: "the session has ended, or has moved", Gone: true}
	}
	if r.choice.export().Keyed {
		return nil, claim{}, notMoved("the session belongs to a client without cookies, whose key maps to %s: drain that engine instead", d.engineName(r.engine.id))
	}
	c := claim{
		session: id, open: openMove, age: time.Duration(now - r.created), user: r.user, client: r.addr, door: string(r.door), from: r.door,
		left: departure{r.engine.id, MovedOnRequest}, moves: max(r.moves, r.moves+1), // saturates instead of overflowing
	}
	if len(r.documents) > 0 {
		c.document = r.documents[0]
	}
	if r.pass != nil {
		c.pass = *r.pass
	}
	return r, c, nil
}

// ChooseMove chooses a new engine for a local session from among, or from all other engines if among is empty. The engine holds a
// reservation for two seconds. Nothing is closed.
func (d *Door) ChooseMove(ctx context.Context, id SessionID, among []peer.EngineID) (peer.EngineID, error) {
	r, c, err := d.leaving(id)
	if err != nil {
		return "", err
	}
	dir := d.cfg.Directory()
	if dir == nil {
		return "", notMoved("this node does not know the cluster yet")
	}
	w := placeRequest{session: id, open: openMove, set: d.settings().OfEngine(r.engine.Name()), request: FilterRequest{Document: c.document, User: c.user}}
	if c.client.IsValid() {
		w.request.Client = c.client.String()
	}
	for _, e := range dir.Engines {
		if e.Engine == r.engine.id || len(among) > 0 && !slices.Contains(among, e.Engine) {
			w.exclude = append(w.exclude, e.Engine)
		}
	}
	f, pr := d.candidatesFor(w)
	var to peer.EngineID
	ok := false
	if pr == nil {
		to, _, ok = d.askGroups(ctx, w, &f, busyEngines) // never move a session to a busy or suspect engine
	}
	if !ok {
		return "", notMoved("%s", d.whyNot(&f, w.set, r.engine.id, among))
	}
	if d.cfg.Admit != nil {
		if err := d.cfg.Admit(ctx, Opening{
			Session: id, Engine: to, Document: c.document, Client: w.request.Client, User: c.user, Known: true, AskOnly: true,
		}); err != nil {
			return "", notMoved("the session has no license seat and cannot get one: %s", err)
		}
	}
	return to, nil
}

// MoveSession moves a local session to another engine, which opens it before anything is closed here. The session's WebSockets and
// event streams are ended so that the browser reconnects, and other requests get closeTimeout to finish. Both the old and the new
// cookie then lead to the new engine.
func (d *Door) MoveSession(ctx context.Context, id SessionID, to peer.EngineID) (Interrupted, error) {
	attempt := moveAttempt(d.attempts.Add(1))
	if _, another := d.leavers.LoadOrStore(id, attempt); another {
		return Interrupted{}, notMoved("the session is already being moved")
	}
	defer d.leavers.Delete(id)
	r, c, err := d.leaving(id)
	if err != nil {
		return Interrupted{}, err
	}
	if to == r.engine.id {
		return Interrupted{}, notMoved("the session is already on %s", d.engineName(to))
	}
	c.engine, c.attempt = to.Name(), attempt
	if f := d.takeAt(ctx, to.Node(), c); f != nil {
		if f.sent || f.gone { // the other agent may have opened the session, even if the operator stopped waiting
			d.withdraw(r.engine, to, c)
		}
		return Interrupted{}, notMoved("%s", d.refusedWords(to, f))
	}
	open, requests, ok := d.owner.table.handOver(r, to)
	if !ok {
		_ = d.endAt(ctx, to.Node(), []SessionID{id}) // on failure, the session expires there when it is idle
		return Interrupted{}, &NotMovedError{Text: "the session ended during the move", Gone: true}
	}
	d.moved(binding{session: id, engine: r.engine.id}, binding{engine: to}, MovedOnRequest)
	d.interrupt(r, open, requests)
	return Interrupted{len(open), requests}, nil
}

// takeAt asks a node to open a session that is moving to one of its engines.
func (d *Door) takeAt(ctx context.Context, node peer.ID, c claim) *failure {
	ctx, cancel := context.WithTimeout(ctx, takeTimeout)
	defer cancel()
	if node == d.cfg.Self {
		return d.owner.take(ctx, c)
	}
	q := &upstream.Request{Method: http.MethodPost, Target: takePath, Host: string(node), Header: http.Header{fieldAttempt: {strconv.FormatInt(int64(c.attempt), 10)}}}
	c.write(q.Header)
	resp, err := d.peers.To(node).RoundTrip(ctx, q)
	if err != nil {
		return diagnose(ctx, err).ofOwner()
	}
	_ = resp.Body.Close() // it is empty
	if f := refusalOf(resp); f != nil {
		return f
	}
	if resp.Status != http.StatusOK {
		return &failure{refused: refusedNotHere, err: fmt.Errorf("agent responded with status %d", resp.Status)}
	}
	return nil
}

// answerTake opens a session for another agent.
func (d *Door) answerTake(p *reply) *failure {
	c, err := p.req.claim.claim(p.req.conn.agent)
	if err != nil || c.open != openMove {
		return &failure{final: page.BadRequest, err: err}
	}
	attempt, err := strconv.ParseInt(p.r.Header.Get(fieldAttempt), 10, 64)
	if err != nil || attempt == 0 {
		return &failure{final: page.BadRequest, err: err}
	}
	c.attempt = moveAttempt(attempt)
	c.from = peer.ID(c.door) // record the user's entry door, not the agent that moves the session
	if f := d.owner.take(p.r.Context(), c); f != nil {
		return f
	}
	p.send(http.StatusOK, "text/plain; charset=utf-8", nil)
	return nil
}

// take opens a session that an operator is moving here, before any of its requests arrives.
func (o *owner) take(ctx context.Context, c claim) *failure {
	e := o.engines[c.engine]
	if e == nil {
		return refused(refusedNotHere)
	}
	if !o.table.beginAttempt(&c) {
		return movedOn(c.left.from)
	}
	r, f := o.open(ctx, e, c)
	if f != nil {
		o.table.giveBack(c.session, c.left.from.Node(), c.attempt) // clean up after any earlier attempt
		return f
	}
	now := o.now().UnixNano()
	o.table.note(r, c.document, c.client)
	o.table.arrived(r, c, now) // the session may be left from an attempt whose response was lost
	o.table.leave(r, now, false)
	return nil
}

// follow returns the binding of a session that its previous owner reports as moved to another engine.
func (x *exchange) follow(b binding, to peer.EngineID) binding {
	return binding{
		session: b.session, engine: to, issued: b.issued, moves: b.moves + 1,
		movedFrom: x.d.nodeName(b.engine.Node()), left: departure{b.engine, MovedOnRequest},
	}
}
