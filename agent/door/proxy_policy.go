package door

import (
	"time"

	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement/routes"
)

// Two pure functions choose what follows a failed attempt. nextStep keeps the request on its engine for as long as a wait or another
// route may help. decide gets the failure that ends this, and may take the session elsewhere. Within one attempt, forwardToOwner also
// repeats a request whose owner is unreachable. DESIGN.md lists all waits with their limits.
//
// A route is a node that forwards to a shared engine. A spare is a route that the request has not tried, on a node that seems reachable.
// The last route is a last resort: the one that most recently reported the engine as working, even if its node seems to have failed.

// step is what a request does next on its engine.
type step int

const (
	reportFailure step = iota // pass the failure to decide
	reportEarlier             // pass the failure before the last route to decide
	reportBusy                // tell decide that the engine is only busy
	beginWaiting              // start the clock of the wait for the engine
	repeatAttempt             // pause, and try the same route again
	takeSpareRoute
	takeLastRoute
)

// routeAttempt is the input of nextStep.
type routeAttempt struct {
	attempt
	isOwnUpload bool // the body is streamed, and the route is this node's
	isLast      bool // the attempt took the last route
	isWaiting   bool // the request has begun to wait on this route
	hasPatience bool // that wait may continue

	isBusyElsewhere bool // another node, even one that has been tried, finds the engine merely slow

	spare *routes.Route // the best route that has not been tried; may be nil
	last  *routes.Route // an untried route that last reported the engine as working, even if its node has failed since; may be nil
}

// nextStep chooses how a request continues on its engine after a failed attempt.
func nextStep(a routeAttempt) step {
	// The engine may have acted on the request, or part of its body is gone.
	if !a.replayable {
		return reportFailure
	}

	// The last route gets one attempt. If that route fails too, the earlier failure is the reason for the move.
	if a.isLast && mayBeRoutesFault(&a.Failure, a.last) {
		return reportEarlier
	}
	if a.isLast {
		return reportFailure
	}

	// An upload can be sent to another node only once. That node may not have noticed yet that the engine is down, and would use up the
	// upload. So the upload stays on this node. If it opens a session, it goes to another engine instead.
	holdsUpload := a.isOwnUpload && (a.Silent || a.Refusal == session.RefusedDead)
	if holdsUpload && a.opening {
		return reportFailure
	}

	// Only an open session has work to wait for: on an engine that is silent but not dead yet, or that may be restarting.
	mayRestart := a.Refusal == session.RefusedDead && a.DeadFor < a.failAfter
	hasTime := !a.isWaiting || a.hasPatience
	mayWait := !a.opening && (a.Silent || mayRestart) && hasTime

	// A spare is faster than a wait, so only an upload waits first. Any other request waits after it has tried the spares. It then stays
	// on its route.
	waitsFirst := holdsUpload && mayWait
	hasLeftRoutes := a.isWaiting && !a.isOwnUpload
	if !waitsFirst && !hasLeftRoutes && mayBeRoutesFault(&a.Failure, a.spare) {
		return takeSpareRoute
	}

	if mayWait && a.isWaiting {
		return repeatAttempt
	}
	if mayWait {
		return beginWaiting
	}

	// A node without a connection cannot tell a full queue from a lost machine, so one that has a connection overrules it.
	staysDead := a.Refusal == session.RefusedDead && !mayRestart
	if staysDead && !a.opening && a.isBusyElsewhere {
		return reportBusy
	}

	// The session is about to move, but the fault may be an outage of this node's network. After such an outage, the engine and the other
	// nodes all seem lost until the next probes. So ask one of those nodes before the user loses their work.
	isFailing := a.Refusal == session.RefusedUnhealthy || a.Refusal == session.RefusedHung
	wouldMove := !a.opening && (staysDead || isFailing)
	if wouldMove && a.last != nil {
		return takeLastRoute
	}

	// Neither time nor another route can help.
	return reportFailure
}

// mayBeRoutesFault reports whether a failure may be that of the route, so that next could succeed. next may be nil.
func mayBeRoutesFault(f *session.Failure, next *routes.Route) bool {
	if next == nil {
		return false
	}

	switch f.Refusal {
	case session.RefusedGone, session.RefusedUnreachable, session.RefusedNotHere: // These concern the node.
		return true
	case session.RefusedBusy: // Another node must not send the requests that a circuit breaker keeps from the engine.
		return f.CircuitOpenFor == 0
	case session.RefusedDead, session.RefusedUnhealthy, session.RefusedHung: // These concern the engine, unless another node disagrees.
		return next.Works()
	}
	return false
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
	session.Failure
	opening    bool // the session is not open yet, so moving it loses no work
	replayable bool // the request can be sent once more
	repeated   bool // retryEngine has already been tried
	failAfter  time.Duration
}

// decide chooses what to do after a failed attempt (see DESIGN.md). A busy engine keeps its sessions. An open session moves
// if its owner is lost, which forwardToOwner reports only after the hold. If only the engine refuses connections, the session moves after
// failAfter, which gives the engine time to restart.
func decide(a attempt) (action, *page.Problem) {
	if a.Final != nil {
		return giveUp, a.Final
	}
	next, pg := a.nextAction()
	if a.Sent && (pg == page.OwnerUnreachable || pg == page.NoEngine) {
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
	case session.RefusedNotHome, session.RefusedNoHome: // Only the home may serve the document, so even an open session must go there.
		return moveSession, page.HomeUnavailable
	case session.RefusedNoSeat: // The whole cluster shares the seats, so another engine would refuse too.
		return giveUp, problemNoSeat(a.Seat)
	case session.RefusedLost: // the connection broke, which need not mean that the engine is dead, so retry once
		if a.repeated {
			return giveUp, page.ConnectionLost
		}
		return retryEngine, page.ConnectionLost
	}

	// A session that is not open yet has no work to lose, so any other refusal sends it to another engine.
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
	case session.RefusedUnreachable: // The owner is not lost yet, and its engine may still have the user's work.
		return giveUp, page.OwnerUnreachable
	case session.RefusedUnhealthy, session.RefusedDraining, session.RefusedFull:
		return moveSession, page.NoEngine // The owner has dropped the session or could not open it, so try another engine.
	case session.RefusedHung: // No route has had a response within the limit, and the user has asked for a page.
		return moveSession, page.NoEngine
	}
	return giveUp, page.Internal
}
