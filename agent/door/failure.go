package door

import (
	"context"
	"errors"
	"time"

	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm/peer"
)

// refusal is why an owner does not serve a request. All but refusedLost promise
// that no engine has seen it. The values travel in X-Usher-Refused.
type refusal string

const (
	refusedNotHere     refusal = "not_here"         // no such engine beside this agent
	refusedDead        refusal = "engine_dead"      // it refuses connections
	refusedLost        refusal = "engine_lost"      // the connection ended without an answer
	refusedBusy        refusal = "engine_busy"      // it does not take connections in time
	refusedUnhealthy   refusal = "engine_unhealthy" // opening only
	refusedDraining    refusal = "draining"         // opening only
	refusedFull        refusal = "full"             // opening only
	refusedEnded       refusal = "ended"            // the session was idle too long, or was closed
	refusedMoved       refusal = "moved"            // an operator moved the session to another engine
	refusedOtherUser   refusal = "another_user"     // the session is another known user's
	refusedNoSeat      refusal = "no_seat"          // opening only
	refusedGone        refusal = "owner_gone"       // the owner is stopping, or a relay cannot reach it
	refusedUnreachable refusal = "owner_unreachable"
)

// failure is how an attempt to serve a request ended without an answer.
type failure struct {
	refused        refusal
	deadFor        time.Duration // of the engine, with refusedDead
	circuitOpenFor time.Duration // with refusedBusy: its circuit is open for this long; 0 when it is not
	seat           *NoSeat       // with refusedNoSeat: what to tell the user; may be nil
	movedTo        peer.EngineID // with refusedMoved
	sent           bool          // an engine may have seen the request
	ofRelay        bool          // with refusedUnreachable: the agent in between is, and nothing is known of the owner
	final          *problem      // nothing else can help: tell the user this
	gone           bool          // the client has left; there is nobody to tell
	err            error         // for the log
}

// refused is the failure for a refusal. Only with refusedLost an engine may have seen the request.
func refused(r refusal) *failure { return &failure{refused: r, sent: r == refusedLost} }

// movedOn is the failure of a request whose session is at another engine by now.
func movedOn(to peer.EngineID) *failure { return &failure{refused: refusedMoved, movedTo: to} }

// Errors of a request body, which is the client's to send.
var (
	errBodyTooLarge = errors.New("request body is larger than allowed")
	errBodyStalled  = errors.New("request body made no progress")
	errBodyForm     = errors.New("request body is not framed as it should be")
)

// diagnose turns an error of the client towards an engine into a failure. ctx ends
// when the user has gone; a dial is also cancelled when gossip gives a node up.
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
		return &failure{final: problemTimeout, sent: true, err: err}
	case errors.As(err, &bad):
		return &failure{final: problemBadAnswer, sent: true, err: err}
	case errors.Is(err, upstream.ErrBadField):
		return &failure{final: problemHead, err: err}
	}
	return &failure{refused: refusedLost, sent: true, err: err}
}

// ofOwner reads a failure of the connection to an owner's agent, not to an engine.
func (f *failure) ofOwner() *failure {
	switch f.refused {
	case refusedDead:
		f.refused = refusedGone
	case refusedBusy:
		f.refused = refusedUnreachable
	}
	return f
}

// action is what the entry door does next with a request that was not answered.
type action int

const (
	giveUp          action = iota // tell the user
	retryEngine                   // the same engine once more
	moveSession                   // the session moves, or opens, on another engine
	replaceSession                // the session is over: open another one
	openForThisUser               // it goes on, but for somebody else: open another one for this user
	followSession                 // it is where the owner says
)

// attempt is what decide looks at.
type attempt struct {
	failure
	opening    bool // the session is not open yet: nobody's work is there
	replayable bool // the request can be sent once more
	repeated   bool // "again" was tried already
	failAfter  time.Duration
}

// decide is the policy after an attempt that failed (DESIGN.md, Requests of sessions): a busy
// engine is not dead; a session moves only on a refused connection or a lost node, at once if its
// owner is lost, and after failAfter if the engine's agent is alive to bring it back.
func decide(a attempt) (action, *problem) {
	if a.final != nil {
		return giveUp, a.final
	}
	next, page := a.nextAction()
	if a.sent && page == problemOwnerUnreachable {
		page = problemConnectionLost // it may have been served
	}
	if next != giveUp && !a.replayable {
		return giveUp, page
	}
	return next, page
}

// nextAction returns what to do if the request can be sent again, and the page for the user if it
// cannot.
func (a attempt) nextAction() (action, *problem) {
	switch a.refused {
	case refusedEnded:
		return replaceSession, problemOwnerUnreachable
	case refusedOtherUser:
		return openForThisUser, problemOwnerUnreachable
	case refusedMoved:
		return followSession, problemOwnerUnreachable
	case refusedNoSeat:
		return giveUp, problemNoSeat(a.seat)
	case refusedLost:
		if a.repeated {
			return giveUp, problemConnectionLost
		}
		return retryEngine, problemConnectionLost
	}
	if a.opening {
		return moveSession, problemNoEngine
	}
	switch a.refused {
	case refusedDead:
		if left := a.failAfter - a.deadFor; left > 0 {
			return giveUp, problemDead(left)
		}
		return moveSession, problemDead(0)
	case refusedNotHere, refusedGone:
		return moveSession, problemOwnerUnreachable
	case refusedBusy:
		if a.circuitOpenFor > 0 {
			return giveUp, problemCircuitOpen(a.circuitOpenFor)
		}
		return giveUp, problemEngineUnreachable
	case refusedUnreachable:
		return giveUp, problemOwnerUnreachable
	case refusedUnhealthy, refusedDraining, refusedFull:
		return moveSession, problemNoEngine // of a session that the owner does not know and has to open
	}
	return giveUp, problemInternal
}

// lostNode reports whether gossip has given a node up.
func lostNode(s peer.Status) bool { return s == peer.StatusFailed || s == peer.StatusLeft }
