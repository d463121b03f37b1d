package door

import (
	"errors"
	"time"

	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/session"
)

// Errors for a request body that the client failed to send.
var (
	errBodyTooLarge = errors.New("request body is larger than allowed")
	errBodyStalled  = errors.New("request body made no progress")
	errBodyForm     = errors.New("request body has invalid framing")
)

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
	session.Failure
	opening    bool // the session is not open yet, so moving it loses no work
	replayable bool // the request can be sent once more
	repeated   bool // retryEngine has already been tried
	failAfter  time.Duration
}

// decide chooses what to do after a failed attempt (see DESIGN.md). A busy engine keeps its sessions. An open session moves
// immediately if its owner is lost. If only the engine refuses connections, the session moves after failAfter, which gives the
// engine time to restart.
func decide(a attempt) (action, *page.Problem) {
	if a.Final != nil {
		return giveUp, a.Final
	}
	next, pg := a.nextAction()
	if a.Sent && pg == page.OwnerUnreachable {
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
	switch a.Refusal {
	case session.RefusedEnded:
		return replaceSession, page.OwnerUnreachable
	case session.RefusedOtherUser:
		return openForThisUser, page.OwnerUnreachable
	case session.RefusedMoved:
		return followSession, page.OwnerUnreachable
	case session.RefusedNoSeat:
		return giveUp, problemNoSeat(a.Seat)
	case session.RefusedLost:
		if a.repeated {
			return giveUp, page.ConnectionLost
		}
		return retryEngine, page.ConnectionLost
	}
	if a.opening {
		return moveSession, page.NoEngine
	}
	switch a.Refusal {
	case session.RefusedDead:
		if left := a.failAfter - a.DeadFor; left > 0 {
			return giveUp, page.EngineDead(left)
		}
		return moveSession, page.EngineDead(0)
	case session.RefusedNotHere, session.RefusedGone:
		return moveSession, page.OwnerUnreachable
	case session.RefusedBusy:
		if a.CircuitOpenFor > 0 {
			return giveUp, page.CircuitOpen(a.CircuitOpenFor)
		}
		return giveUp, page.EngineUnreachable
	case session.RefusedUnreachable:
		return giveUp, page.OwnerUnreachable
	case session.RefusedUnhealthy, session.RefusedDraining, session.RefusedFull:
		return moveSession, page.NoEngine // the owner did not know the session and could not open it
	}
	return giveUp, page.Internal
}
