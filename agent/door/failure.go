package door

import (
	"context"
	"errors"
	"time"

	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm/peer"
)

// refusal is an owner's reason for not serving a request. It is sent in X-Usher-Refused. Every value except refusedLost guarantees
// that no engine has seen the request.
type refusal string

const (
	refusedNotHere     refusal = "not_here"         // the agent has no such engine
	refusedDead        refusal = "engine_dead"      // the engine refuses connections
	refusedLost        refusal = "engine_lost"      // the connection closed without a response
	refusedBusy        refusal = "engine_busy"      // the engine does not accept connections in time
	refusedUnhealthy   refusal = "engine_unhealthy" // only when a session opens
	refusedDraining    refusal = "draining"         // only when a session opens
	refusedFull        refusal = "full"             // only when a session opens
	refusedEnded       refusal = "ended"            // the session was idle too long, or was closed
	refusedMoved       refusal = "moved"            // an operator moved the session to another engine
	refusedOtherUser   refusal = "another_user"     // the session belongs to another user
	refusedNoSeat      refusal = "no_seat"          // only when a session opens
	refusedGone        refusal = "owner_gone"       // the owner is stopping, or a relay cannot reach it
	refusedUnreachable refusal = "owner_unreachable"
)

// failure describes an attempt that got no response from an engine.
type failure struct {
	refused        refusal
	deadFor        time.Duration // with refusedDead: how long the engine has been dead
	circuitOpenFor time.Duration // with refusedBusy: how long the circuit breaker stays open; 0 if it is closed
	seat           *NoSeat       // with refusedNoSeat: what to tell the user; may be nil
	movedTo        peer.EngineID // with refusedMoved
	sent           bool          // an engine may have seen the request
	ofRelay        bool          // with refusedUnreachable: the relay is unreachable, and the owner's state is unknown
	final          *page.Problem // if set, do not retry but send this error page
	gone           bool          // the client has disconnected
	err            error         // for the log
}

// refused returns the failure for a refusal.
func refused(r refusal) *failure { return &failure{refused: r, sent: r == refusedLost} }

// movedOn returns the failure for a request whose session has moved to another engine.
func movedOn(to peer.EngineID) *failure { return &failure{refused: refusedMoved, movedTo: to} }

// Errors for a request body that the client failed to send.
var (
	errBodyTooLarge = errors.New("request body is larger than allowed")
	errBodyStalled  = errors.New("request body made no progress")
	errBodyForm     = errors.New("request body has invalid framing")
)

// diagnose converts an error from package upstream into a failure. Only ctx shows whether the user has disconnected, because a dial
// is also canceled when gossip declares a node lost.
func diagnose(ctx context.Context, err error) *failure {
	if ctx.Err() != nil && errors.Is(err, context.Canceled) {
		return &failure{gone: true, err: err}
	}
	var (
		notSent *upstream.NotSentError
		limit   *upstream.TimeoutError
		bad     *upstream.BadAnswerError
		body    *upstream.BodyError
	)
	switch {
	case errors.Is(err, upstream.ErrCut) && !errors.As(err, &notSent):
		return &failure{refused: refusedUnreachable, sent: true, err: err}
	case errors.As(err, &body):
		return &failure{gone: true, sent: true, err: err}
	case errors.As(err, &notSent) && upstream.Refused(err):
		return &failure{refused: refusedDead, err: err}
	case errors.As(err, &notSent):
		return &failure{refused: refusedBusy, err: err}
	case errors.As(err, &limit):
		return &failure{final: page.EngineTimeout, sent: true, err: err}
	case errors.As(err, &bad):
		return &failure{final: page.BadResponse, sent: true, err: err}
	case errors.Is(err, upstream.ErrBadField):
		return &failure{final: page.BadRequest, err: err}
	}
	return &failure{refused: refusedLost, sent: true, err: err}
}

// ofOwner adjusts f for a connection that led to the owner's agent rather than to an engine, and returns f.
func (f *failure) ofOwner() *failure {
	switch f.refused {
	case refusedDead:
		f.refused = refusedGone
	case refusedBusy:
		f.refused = refusedUnreachable
	}
	return f
}

// action is what the entry door does after a failed attempt.
type action int

const (
	giveUp          action = iota // send an error page
	retryEngine                   // retry on the same engine
	moveSession                   // the session moves, or opens, on another engine
	replaceSession                // the session is over: open another one
	openForThisUser               // the session belongs to another user: open a new one for this user
	followSession                 // go to the engine that the owner named
)

// attempt is the input of decide.
type attempt struct {
	failure
	opening    bool // the session is not open yet, so moving it loses no work
	replayable bool // the request can be sent once more
	repeated   bool // retryEngine has already been tried
	failAfter  time.Duration
}

// decide chooses what to do after a failed attempt (see DESIGN.md). A busy engine keeps its sessions. An open session moves
// immediately if its owner is lost. If only the engine refuses connections, the session moves after failAfter, which gives the
// engine time to restart.
func decide(a attempt) (action, *page.Problem) {
	if a.final != nil {
		return giveUp, a.final
	}
	next, pg := a.nextAction()
	if a.sent && pg == page.OwnerUnreachable {
		pg = page.ConnectionLost // the engine may have processed the request
	}
	if next != giveUp && !a.replayable {
		return giveUp, pg
	}
	return next, pg
}

// nextAction returns what to do if the request can be sent again, and the page for the user if it
// cannot.
func (a attempt) nextAction() (action, *page.Problem) {
	switch a.refused {
	case refusedEnded:
		return replaceSession, page.OwnerUnreachable
	case refusedOtherUser:
		return openForThisUser, page.OwnerUnreachable
	case refusedMoved:
		return followSession, page.OwnerUnreachable
	case refusedNoSeat:
		return giveUp, problemNoSeat(a.seat)
	case refusedLost:
		if a.repeated {
			return giveUp, page.ConnectionLost
		}
		return retryEngine, page.ConnectionLost
	}
	if a.opening {
		return moveSession, page.NoEngine
	}
	switch a.refused {
	case refusedDead:
		if left := a.failAfter - a.deadFor; left > 0 {
			return giveUp, page.EngineDead(left)
		}
		return moveSession, page.EngineDead(0)
	case refusedNotHere, refusedGone:
		return moveSession, page.OwnerUnreachable
	case refusedBusy:
		if a.circuitOpenFor > 0 {
			return giveUp, page.CircuitOpen(a.circuitOpenFor)
		}
		return giveUp, page.EngineUnreachable
	case refusedUnreachable:
		return giveUp, page.OwnerUnreachable
	case refusedUnhealthy, refusedDraining, refusedFull:
		return moveSession, page.NoEngine // the owner did not know the session and could not open it
	}
	return giveUp, page.Internal
}

// lostNode reports whether gossip considers a node failed or departed.
func lostNode(s peer.Status) bool { return s == peer.StatusFailed || s == peer.StatusLeft }
