package session

import (
	"context"
	"time"

	"github.com/ushercluster/usher/agent/door/ending"
)

// flags holds the rare conditions of a session.
type flags uint16

const (
	flagOnTrial     flags = 1 << iota // the session may belong to a monitor or a link preview; see abandoned
	flagAwaitsState                   // another node may have a newer state than its engine
	flagHeld                          // its requests wait; see Hold
	flagEnded                         // it has ended, rather than moved or lost its engine
	flagGuest                         // it serves anonymous requests that carry a user's cookie; see ID.Guest
	flagHosted                        // it is a guest whose user's session is on the same engine; see Owner.hosted
	flagUnrated                       // it has only been redirected so far; see Lease.RateEngine
	flagReturning                     // its user had a trace on this engine before it opened
	flagInherited                     // it has come from another route with its History
	flagLetGo                         // it has probably left its engine; see table.LetGo
)

// Status is what package recovery needs to know about a session.
type Status struct {
	Open, Ended bool // if both are false, the session has moved or lost its engine
	AwaitsState bool // its requests take the slow path, where its state can be restored first
	User        string
	SignIn      SignIn
	Document    string // the first document that the session opened
	Left        Move
	Moves       uint16
	Idle        time.Duration // 0 while a request or WebSocket is open
}

// StatusOf returns the status of a session, which need not be open any longer.
func (o *Owner) StatusOf(r *Session) Status {
	s := o.table.shard(r.ID)
	s.mu.Lock()
	defer s.mu.Unlock()
	st := Status{
		Open: s.rows[r.ID] == r, Ended: r.flags&flagEnded != 0, AwaitsState: r.flags&flagAwaitsState != 0,
		User: r.user, SignIn: SignInRef{SignIn: r.signIn}.value(), Left: r.left(), Moves: r.moves,
	}
	if len(r.documents) > 0 {
		st.Document = r.documents[0]
	}
	if r.inFlight == 0 {
		st.Idle = time.Duration(o.cfg.Now().UnixNano() - r.seen)
	}
	return st
}

// SessionsOn returns the sessions of an engine.
func (t *table) SessionsOn(e *LocalEngine) (all []*Session) {
	t.each(func(r *Session) {
		if r.Engine == e {
			all = append(all, r)
		}
	})
	return all
}

// SetUser gives a session back to its user, after another user's request has reopened it.
func (t *table) SetUser(r *Session, user string) {
	s := t.shard(r.ID)
	s.mu.Lock()
	defer s.mu.Unlock()
	r.user, r.signIn = user, nil
}

// SetAwaitsState sets Status.AwaitsState.
func (t *table) SetAwaitsState(r *Session, on bool) { t.setFlag(r, flagAwaitsState, on) }

func (t *table) setFlag(r *Session, f flags, on bool) {
	s := t.shard(r.ID)
	s.mu.Lock()
	defer s.mu.Unlock()
	if r.flags &^= f; on {
		r.flags |= f
	}
}

// expectState notes that a state may have to be restored, if the session's engine uses recovery. The caller holds the shard's lock.
func (r *Session) expectState() {
	if r.Engine.Recovers() {
		r.flags |= flagAwaitsState
	}
}

// Recovers reports whether the states of the engine's sessions are saved.
func (e *LocalEngine) Recovers() bool { return e.limits != nil && e.limits(e.Name()).SaveEvery > 0 }

// Hold makes the new requests of a session wait until release is called, and ends its WebSockets and event streams. It returns when
// no request is in progress or ctx is done. Calls for the same session must not overlap.
func (o *Owner) Hold(ctx context.Context, r *Session, why ending.Reason) (release func()) {
	released := make(chan struct{})
	o.holds.Store(r, released)
	o.table.setFlag(r, flagHeld, true)
	// Poll until the requests have ended, so that Leave need not signal anything on every request.
	for s := o.table.shard(r.ID); ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
		s.mu.Lock()
		open := r.cuts(why)
		s.mu.Unlock()
		if len(open) == 0 {
			break
		}
		// Close WebSockets in every round, because a request in progress may still become one.
		o.disconnect(open)
	}
	return func() {
		o.table.setFlag(r, flagHeld, false)
		o.holds.Delete(r)
		close(released)
	}
}

// beginAfter waits until released is closed, which ends a Hold, and then calls BeginRequest again. By then the session has usually moved.
// It returns a failure if ctx is done first.
func (o *Owner) beginAfter(ctx context.Context, released <-chan struct{}, c Claim) (*Lease, *Failure) {
	select {
	case <-released:
		return o.BeginRequest(ctx, c)
	case <-ctx.Done():
		return nil, &Failure{ClientGone: true, Err: ctx.Err()}
	}
}
