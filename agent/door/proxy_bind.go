package door

import (
	"context"
	"time"

	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

// bind finds the session that the request belongs to: the cookie's, the client key's, or a new one.
func (x *exchange) bind(ctx context.Context) (balancer.Binding, *page.Problem) {
	if t, ok := x.cookies.current(); ok && !x.hasIssuedKey() {
		b := bindingOf(t)
		// The entry door must check the cookie's user, because an owner does not know the session's user after a restart or during
		// a move.
		if t.Excludes(cookie.UserOf(x.req.user)) {
			return x.openBeside(ctx, b, nil)
		}
		x.d.moves.Confirm(b)
		// A streamed body cannot be sent again after the owner has refused it, so ask first.
		if x.body.streamed() && x.d.balancer.HasEnded(ctx, b) {
			return x.reopen(ctx, b, nil)
		}
		return b, nil
	}
	if key, ok := x.set.sessionOfKey(x.clientKey(), x.document, x.user, x.req.sessionSignIn()); ok {
		return x.bindKey(ctx, key)
	}
	return x.open(ctx, nil)
}

// open places a new session for a browser that has none.
func (x *exchange) open(ctx context.Context, tried []peer.EngineID) (balancer.Binding, *page.Problem) {
	if x.resumes() {
		return balancer.Binding{}, page.PageEnded
	}
	// A program that keeps no cookies must finish its NTLM handshake with the server that has sent the challenge.
	if e := x.req.conn.lastPinnedEngine(); e != "" {
		return x.openAt(ctx, balancer.Former{Engine: e, IsUnconfirmed: true}, tried)
	}

	former, pr := x.formerEngine(ctx, x.cookies.previous(), tried)
	if pr != nil {
		return balancer.Binding{}, pr
	}
	return x.openAt(ctx, former, tried)
}

// openAt places a new session, on the former engine if that may take it.
func (x *exchange) openAt(ctx context.Context, former balancer.Former, tried []peer.EngineID) (balancer.Binding, *page.Problem) {
	x.reportOpening()
	x.reportAuthOpening()
	id, err := session.NewID(x.d.cfg.Rand)
	if err != nil {
		x.d.log.Error().Err(err).Msg("cannot generate a session ID")
		return balancer.Binding{}, page.Internal
	}
	if x.set.SignIn != nil {
		id = id.OwnedBy(x.user)
	}
	w := x.placeRequest(id, x.d.wall(), session.OpenNew, tried)
	w.Former = former
	return x.d.balancer.Place(ctx, w)
}

// openBeside places a session for a request that has the cookie of another user's session.
//
// If another system identifies users, it may leave some of a user's own requests anonymous, such as those for public paths. They must
// not replace the user's cookie, so they share a session without one, on the same engine if possible.
func (x *exchange) openBeside(ctx context.Context, other balancer.Binding, tried []peer.EngineID) (balancer.Binding, *page.Problem) {
	// Only an anonymous request at a site where another system identifies users shares a session. All others get their own.
	if x.user != "" || x.set.SignIn != nil || x.set.User.none() && x.set.User.service == nil {
		return x.open(ctx, tried)
	}
	w := x.placeRequest(other.Session.Guest(), x.d.wall(), session.OpenKey, tried)
	w.Prefer = other.Engine
	return x.d.balancer.Place(ctx, w)
}

// reopen replaces a session that has ended. All requests with the old cookie get the same new session.
func (x *exchange) reopen(ctx context.Context, over balancer.Binding, tried []peer.EngineID) (balancer.Binding, *page.Problem) {
	if x.resumes() {
		return over, page.PageEnded
	}
	if over.Keyed() {
		s := x.search(tried)
		s.EndedOn = over.Engine
		return x.findKey(ctx, over.Key, s)
	}
	// Each request searches for itself, because the search may have to wait for the owner, and the client may leave meanwhile.
	former, pr := x.formerEngine(ctx, x.previousOf(over), tried)
	if pr != nil {
		return over, pr
	}
	return x.d.moves.Do(over, x.d.cfg.Now(), false, func() (balancer.Binding, *page.Problem) {
		return x.openAt(context.WithoutCancel(ctx), former, tried)
	})
}

// placeRequest builds the placement request for a session.
func (x *exchange) placeRequest(id session.ID, issued time.Time, open session.OpenMode, tried []peer.EngineID) balancer.Request {
	return balancer.Request{
		Session: id, Issued: issued, Open: open, Exclude: tried, App: x.set.forBalancer(),
		Once:   x.body != nil && x.body.streamed(),
		Filter: balancer.FilterRequest{Document: x.document, User: x.user, Client: string(x.req.client.addr.Text), Path: x.r.URL.Path},
	}
}

// relocate finds another engine for a session that its engine has refused for the reason why.
func (x *exchange) relocate(
	ctx context.Context, b balancer.Binding, why session.Refusal, tried []peer.EngineID,
) (balancer.Binding, *page.Problem) {
	switch {
	case x.resumes():
		return b, x.refuseResume(b.Engine, why)
	case b.Keyed(): // another door may have placed the key already
		to, pr := x.findKey(ctx, b.Key, x.search(tried))
		if pr == nil && why == session.RefusedHung && b.IsOpen() { // For the other reasons, the owner reports that it has dropped the session.
			x.d.recordMove(session.Ending{Party: *x.party(), What: session.EndedByMove, Why: why.Ending()}, to.Engine, why.Cause())
		}
		return to, pr
	case b.Trace.Returns(): // the former engine had no reservation, and other requests may have been sent there too
		return x.reopen(ctx, b, tried)
	// Place these sessions without recording a move, because no other request needs to be redirected: a new session has no cookie yet, and
	// a hash leads all its requests to the same engine anyway.
	case b.Open == session.OpenNew || b.Open == session.OpenKey:
		w := x.placeRequest(b.Session, b.Issued, b.Open, tried)
		w.CutOff = why == session.RefusedUnreachable
		return x.d.balancer.Place(ctx, w)
	}
	return x.d.moves.Do(b, x.d.cfg.Now(), x.expired(b.Engine), func() (balancer.Binding, *page.Problem) {
		w := x.placeRequest(b.Session, b.Issued, session.OpenMove, tried)
		w.Left, w.Moves = session.Move{From: b.Engine, Why: why.Cause()}, b.Moves+1
		if w.Left.Why == placement.NodeLost && x.d.wasStopped(b.Engine.Node()) {
			w.Left.Why = session.AgentStopped
		}

		// Ignore this request's cancellation, because the session's other requests wait for the same placement.
		to, pr := x.d.balancer.Place(context.WithoutCancel(ctx), w)
		if pr == nil {
			from := session.Ending{Party: *x.party(), What: session.EndedByMove, Why: why.Ending()}
			x.d.recordMove(from, to.Engine, w.Left.Why)
		}
		return to, pr
	})
}
