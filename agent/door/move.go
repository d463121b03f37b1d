package door

import (
	"context"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/door/ending"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm/peer"
)

// A move requested by an operator has three steps. The session's owner chooses the new engine. That engine's agent opens the
// session. Only then does the old owner remove the session and remember where it went. No other agent needs to know.

// takeTimeout bounds the wait for another agent to open a session. It may ask the cluster for a seat.
const takeTimeout = 6 * time.Second

// Interrupted counts what a session had open when it was moved.
type Interrupted struct{ WebSockets, Requests int }

// prepareMove returns a local session and its description for the next owner. It returns an error if the session is no longer here, or if
// it belongs to a client without cookies and therefore cannot move.
func (d *Door) prepareMove(id session.ID) (*session.Session, session.Claim, error) {
	r, c, keyed := d.owner.PrepareMove(id)
	if r == nil {
		return nil, session.Claim{}, &NotMovedError{Text: "the session has ended, or has moved", Gone: true}
	}
	if keyed {
		return nil, session.Claim{}, notMoved("the session belongs to a client without cookies, whose key stays with %s: "+
			"drain that engine with --deadline instead", d.cfg.Directory().EngineName(r.Engine.ID))
	}
	return r, c, nil
}

// ChooseMove chooses a new engine for a local session from among, or from all other engines if among is empty. The engine holds a
// reservation for two seconds. Nothing is closed.
func (d *Door) ChooseMove(ctx context.Context, id session.ID, among []peer.EngineID) (peer.EngineID, error) {
	r, c, err := d.prepareMove(id)
	if err != nil {
		return "", err
	}
	w := balancer.Request{
		Session: id, Open: session.OpenMove, App: d.settings().OfEngine(r.Engine.Name()).forBalancer(),
		Filter: balancer.FilterRequest{Document: c.Document, User: c.User},
	}
	if c.Client.IsValid() {
		w.Filter.Client = c.Client.String()
	}
	to, err := d.balancer.ChooseMove(ctx, w, r.Engine.ID, among)
	if err != nil {
		return "", notMoved("%s", err)
	}
	// Check for a seat without taking one, so that the operator learns of a refusal before anything is closed.
	if d.cfg.Admit != nil {
		if err := d.cfg.Admit(ctx, session.Opening{
			Session: id, Engine: to, Document: c.Document, Client: w.Filter.Client, User: c.User, Known: true, AskOnly: true,
		}); err != nil {
			return "", notMoved("the session has no license seat and cannot get one: %s", err)
		}
	}
	return to, nil
}

// MoveSession moves a local session to another engine, which opens it before anything is closed here. The session's WebSockets and
// event streams are ended so that the browser reconnects, and other requests get closeTimeout to finish. Both the old and the new
// cookie then lead to the new engine. If the session has a state, its connections are closed first, so that the state is final.
func (d *Door) MoveSession(ctx context.Context, id session.ID, to peer.EngineID, why ending.Reason) (Interrupted, error) {
	attempt := session.MoveAttempt(d.attempts.Add(1))
	if _, another := d.moving.LoadOrStore(id, attempt); another {
		return Interrupted{}, &NotMovedError{Text: "the session is already being moved", Busy: true}
	}
	defer d.moving.Delete(id)
	r, c, err := d.prepareMove(id)
	if err != nil {
		return Interrupted{}, err
	}
	if d.routes().Same(to, r.Engine.ID) {
		return Interrupted{}, notMoved("the session is already on %s", d.cfg.Directory().EngineName(to))
	}
	if d.hasHomes() {
		if err := d.cfg.Homes.HandOver(ctx, c.Document, to.Node()); err != nil {
			return Interrupted{}, notMoved("%s", err)
		}
	}
	// Depart may close the session's WebSockets, so count them first.
	before, _ := d.owner.Lookup(id)
	release, err := d.recovery.Depart(ctx, r, to.Node(), why)
	defer release()
	if err != nil {
		return Interrupted{}, notMoved("%s", err)
	}
	c.Engine, c.Attempt = to.Name(), attempt
	if f := d.takeAt(ctx, to.Node(), c); f != nil {
		// The other agent may have opened the session although the call failed or was canceled, so tell it to drop that copy.
		if f.Sent || f.ClientGone {
			d.withdraw(r.Engine, to, c)
		}
		return Interrupted{}, notMoved("%s", d.balancer.DescribeRefusal(to, f))
	}
	open, requests, ok := d.owner.HandOver(r, to, why)
	if !ok {
		_ = d.endAt(ctx, to.Node(), []session.ID{id}, false) // on failure, the session expires there when it is idle
		return Interrupted{}, &NotMovedError{Text: "the session ended during the move", Gone: true}
	}
	from := session.Ending{Party: *c.Party(d.cfg.Self), What: session.EndedByMove, Why: why, Quiet: !before.HadSocket && requests == 0}
	from.Engine = r.Engine.ID
	d.recordMove(from, to, session.MovedOnRequest)
	return Interrupted{max(open, before.WebSockets), requests}, nil
}

// takeAt asks a node to open a session that is moving to one of its engines.
func (d *Door) takeAt(ctx context.Context, node peer.ID, c session.Claim) *session.Failure {
	ctx, cancel := context.WithTimeout(ctx, takeTimeout)
	defer cancel()
	if node == d.cfg.Self {
		return d.owner.Take(ctx, c)
	}
	q := &upstream.Request{
		Method: http.MethodPost, Target: takePath, Host: string(node),
		Header: http.Header{fieldAttempt: {strconv.FormatInt(int64(c.Attempt), 10)}},
	}
	writeClaim(q.Header, c)
	resp, err := d.peers.To(node).RoundTrip(ctx, q)
	if err != nil {
		return session.Diagnose(ctx, err).ForOwner()
	}
	_ = resp.Body.Close() // it is empty
	if f := refusalOf(resp); f != nil {
		return f
	}
	if resp.Status != http.StatusOK {
		return &session.Failure{Refusal: session.RefusedNotHere, Err: fmt.Errorf("agent responded with status %d", resp.Status)}
	}
	return nil
}

// serveTake opens a session for another agent.
func (d *Door) serveTake(p *reply) *session.Failure {
	c, err := p.req.claim.claim(p.req.conn.agent)
	if err != nil || c.Open != session.OpenMove {
		return &session.Failure{Final: page.BadRequest, Err: err}
	}
	attempt, err := strconv.ParseInt(p.r.Header.Get(fieldAttempt), 10, 64)
	if err != nil || attempt == 0 {
		return &session.Failure{Final: page.BadRequest, Err: err}
	}
	c.Attempt = session.MoveAttempt(attempt)
	c.From = peer.ID(c.Door) // record the user's entry door, not the agent that moves the session
	if f := d.owner.Take(p.r.Context(), c); f != nil {
		return f
	}
	p.send(http.StatusOK, "text/plain; charset=utf-8", nil)
	return nil
}

// follow returns the binding of a session that its previous owner reports as moved to another engine.
func (x *exchange) follow(b balancer.Binding, to peer.EngineID) balancer.Binding {
	return balancer.Binding{
		Session: b.Session, Engine: to, Issued: b.Issued, Moves: b.Moves + 1,
		MovedFrom: x.d.nodeName(x.engine.Node()), Left: session.Move{From: x.engine, Why: session.MovedOnRequest},
	}
}

// If an owner gets no response when it moves a session, it keeps the session and withdraws the attempt, because the other agent may
// have opened the session or may still do so. The same fault can also block the withdrawal, so it is retried, and attempts and
// withdrawals may arrive in any order. Attempts are therefore numbered, and the other agent obeys only the highest number it has
// seen.

const (
	// withdrawFor is how long a withdrawal is retried. By then the stray session has expired, unless the idle timeout is longer.
	withdrawFor = time.Hour
)

// withdraw tells the target engine's agent that the session stays here. It waits for the first try, so that a listing right
// afterward shows the session only once.
func (d *Door) withdraw(here *session.LocalEngine, there peer.EngineID, c session.Claim) {
	told := func() bool {
		ctx, cancel := context.WithTimeout(d.life.ctx, session.CallTimeout)
		defer cancel()
		if err := d.balancer.Withdraw(ctx, c.Session, there, c.Attempt); err != nil {
			d.log.Debug().Str(logs.Peer, string(there.Node())).Err(err).Msg("cannot withdraw a session move")
			return false
		}
		// Do nothing if the session has left meanwhile, or if a newer attempt is moving it.
		if now, moving := d.moving.Load(c.Session); (!moving || now == c.Attempt) && d.owner.IsOn(c.Session, here) {
			// Reclaim the seat, which may have moved to the other node. If that fails, the session continues without one.
			_ = d.owner.Admit(ctx, here, c, false)
		}
		return true
	}
	if told() {
		return
	}
	d.spawn(func() {
		ctx, cancel := context.WithTimeout(d.life.ctx, withdrawFor)
		defer cancel()
		for {
			select {
			case <-ctx.Done():
				if d.life.ctx.Err() == nil {
					d.log.Warn().Str(logs.Peer, d.nodeName(there.Node())).
						Msg("gave up withdrawing a session move: the other agent may list the session until it expires")
				}
				return
			case <-time.After(peers.MaxCheckDelay):
			}
			if told() {
				return
			}
		}
	})
}

// NotMovedError explains why a session was not moved. The session continues on its engine.
type NotMovedError struct {
	Text string
	Gone bool // there is no such session here
	Busy bool // another move is in progress
}

func (e *NotMovedError) Error() string { return e.Text }

func notMoved(format string, args ...any) error {
	return &NotMovedError{Text: fmt.Sprintf(format, args...)}
}
