package retry

import (
	"cmp"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/agent/placement/routes"
)

// The limits. No deadline covers them all, because each wait protects a user's work from a different failure.
const (
	maxAttempts = 4  // failed visits in one search
	maxFollows  = 32 // moves, by operators or of a document's home, that do not count as attempts

	// The tries to reach an owner that is not lost.
	triesOfOwner     = 2
	triesOfLiveOwner = 3 // it has sent data since the failure, so it was only slow, or has restarted
	triesOfHeldOwner = 4 // its sessions are waiting for it, and it may yet return

	// HomeWait is how long a request waits for a home that is being claimed or moved.
	HomeWait = 20 * time.Second
	// silenceDecided is more than the probes need to declare a silent engine dead, apart from session.hold.
	silenceDecided = 30 * time.Second
	// returnNoticed is the time in which probes and gossip notice that a restarted engine is healthy.
	returnNoticed = time.Second
)

// The pauses between two attempts to reach something.
const (
	RestartPause = 100 * time.Millisecond // an agent that has said that it stops
	homePause    = 200 * time.Millisecond
	enginePause  = 250 * time.Millisecond
)

// Next returns the step that follows a failure, and the record with both. It changes neither argument.
func Next(r Record, f Facts) (Record, Step) {
	step := r.next(&f)
	return r, *step
}

// next asks the remedies in turn. One that cannot help returns no step, and the failure as exactly as it now knows it.
func (r *Record) next(f *Facts) *Step {
	if f.Route == "" {
		return r.awaitAnyEngine(f)
	}

	if f.Closed || r.WasClosed {
		return r.spareOtherEngines(f)
	}

	var step *Step
	if step, f.Failure = r.reachOwner(*f); step != nil {
		return step
	}
	r.owner = ownerTries{}

	if step, f.Failure = r.awaitHome(*f); step != nil {
		return step
	}
	r.homeSince = time.Time{}

	if step, f.Failure = r.stayOnEngine(*f); step != nil {
		return step
	}
	r.Visit = Visit{}

	return r.leaveEngine(f)
}

// mayResend reports whether the request can be sent once more (RFC 9110 9.2.2).
func (f *Facts) mayResend() bool { return f.IsIntact && (!f.Sent || f.IsIdempotent) }

// spareOtherEngines handles a request on which an engine may have died. It never moves, because it could crash every server that it
// reaches, with all their users' work. If the engine has read it, it does not wait for a restart either.
func (r *Record) spareOtherEngines(f *Facts) *Step {
	isFirst := !r.WasClosed
	r.WasClosed = true

	// An engine can die on the headers of a request whose body it has not read. After a wait, a request gets only one delivery.
	if f.Closed {
		r.isUnread = f.Unread && !f.HasBody && (isFirst || r.isUnread) && r.waitUntil.IsZero()
	}

	// Engines close idle connections. If that may be the reason, a new connection to the same engine shows it.
	if isFirst && f.Stale && f.mayResend() {
		return &Step{Do: Resend}
	}

	// An engine that stops gracefully drops the requests that it has not read yet. They wait for its restart, but stay with it.
	hasStopped := f.Closed || f.Refusal == session.RefusedDead
	if r.isUnread && hasStopped && f.mayResend() && f.MayWait {
		r.waitUntil = cmp.Or(r.waitUntil, f.endOfWait())
		if f.Now.Before(r.waitUntil) {
			return &Step{Do: Resend, Pause: enginePause}
		}
	}

	if f.ClientGone {
		return &Step{Do: GiveUp, Verdict: &f.Failure}
	}
	return &Step{Do: GiveUp, Problem: cmp.Or(f.Final, page.ConnectionLost), Verdict: &f.Failure}
}

// reachOwner repeats a request whose owner is unreachable, but not lost. A silent owner holds each try until it returns or the hold ends.
func (r *Record) reachOwner(f Facts) (*Step, session.Failure) {
	if f.IsLocal {
		return nil, f.Failure
	}

	// An agent that is stopping or starting may refuse requests but pass checks, so the request's own wait ends the hold too.
	r.owner.since = cmp.Or(r.owner.since, f.Began)
	failedAt := cmp.Or(r.owner.failedAt, f.Now)
	mayRestart := f.Refusal == session.RefusedGone && failedAt.Sub(r.owner.since) < f.RestartHold
	failure := f.Failure
	if mayRestart {
		failure.Refusal = session.RefusedUnreachable
	}
	if failure.Refusal != session.RefusedUnreachable || f.Settled {
		return nil, failure
	}

	// One failed connection proves little, so find out first whether the owner is reachable, and through which agent.
	if r.owner.failedAt.IsZero() {
		r.owner.failedAt = f.Now
		return &Step{Do: CheckOwner}, failure
	}
	r.owner.failedAt = time.Time{}

	switch {
	case f.IsLost:
		failure.Refusal = session.RefusedGone
		return nil, failure
	case !f.mayResend():
		return nil, failure
	case mayRestart: // The hold limits these tries.
		return &Step{Do: Resend, Pause: RestartPause}, failure
	}

	limit := triesOfOwner
	switch hasSentData := !f.Heard.Before(failedAt); {
	case f.IsHeld:
		limit = triesOfHeldOwner
	case hasSentData:
		limit = triesOfLiveOwner
	}

	r.owner.failed++
	if r.owner.failed < limit {
		return &Step{Do: Resend}, failure
	}
	return nil, failure
}

// awaitHome repeats a request while this door and the owner disagree about the document's home. Either may have the older state.
func (r *Record) awaitHome(f Facts) (*Step, session.Failure) {
	if !f.IsDisputed || !f.mayResend() {
		return nil, f.Failure
	}

	r.homeSince = cmp.Or(r.homeSince, f.Now)
	if f.Now.Sub(r.homeSince) < HomeWait {
		return &Step{Do: Resend, Pause: homePause}, f.Failure
	}

	return nil, session.Failure{Route: f.Route, Final: page.HomeUnavailable}
}

// stayOnEngine keeps a request on its engine for as long as another route or a wait may help.
func (r *Record) stayOnEngine(f Facts) (*Step, session.Failure) {
	r.SeenHung = r.SeenHung || f.Refusal == session.RefusedHung

	// The engine may have acted on the request, or part of its body is gone.
	if !f.mayResend() {
		return nil, f.Failure
	}

	// The last route gets one attempt. If that route fails too, the earlier failure is the reason for the move.
	if r.last != nil {
		if mayBeRoutesFault(f.Failure, r.last) {
			return nil, r.earlier
		}
		return nil, f.Failure
	}

	// An upload can be sent to another node only once. That node may not have noticed yet that the engine is down, and would use up the
	// upload. So the upload stays on this node. If it opens a session, it goes to another engine instead.
	isOwnUpload := f.IsUpload && f.IsLocal
	holdsUpload := isOwnUpload && (f.Silent || f.Refusal == session.RefusedDead)
	if holdsUpload && f.IsOpening {
		return nil, f.Failure
	}

	// Only an open session has work to wait for: on an engine that is silent but not dead yet, or that may be restarting.
	mayRestart := f.Refusal == session.RefusedDead && f.DeadFor < f.FailAfter
	isWaiting := !r.waitUntil.IsZero()
	hasTime := f.MayWait && (!isWaiting || f.Now.Before(r.waitUntil))
	mayWait := !f.IsOpening && (f.Silent || mayRestart) && hasTime

	// A spare is faster than a wait, so only an upload waits first. Any other request waits after it has tried the spares. It then stays
	// on its route. If no spare is left now, the earlier one applies, because the attempt has relied on it instead of waiting for its node.
	spare := cmp.Or(f.Spare, r.Spare)
	waitsFirst := holdsUpload && mayWait
	hasLeftRoutes := isWaiting && !isOwnUpload
	if !waitsFirst && !hasLeftRoutes && mayBeRoutesFault(f.Failure, spare) {
		r.waitUntil = time.Time{}
		return &Step{Do: TakeRoute, Route: spare.Engine}, f.Failure
	}

	if mayWait {
		r.waitUntil = cmp.Or(r.waitUntil, f.endOfWait())
		r.anyUntil = f.Now // It does not wait again as a new user.
		return &Step{Do: Resend, Pause: enginePause}, f.Failure
	}

	// A node without a connection cannot tell a full queue from a lost machine, so one that has a connection overrules it.
	staysDead := f.Refusal == session.RefusedDead && !mayRestart
	if staysDead && !f.IsOpening && f.IsBusyElsewhere {
		busy := f.Failure
		busy.Refusal = session.RefusedBusy
		return nil, busy
	}

	// The session is about to move, but the fault may be an outage of this node's network. After such an outage, the engine and the other
	// nodes all seem lost until the next probes. So ask one of those nodes before the user loses their work.
	isFailing := f.Refusal == session.RefusedUnhealthy || f.Refusal == session.RefusedHung
	wouldMove := !f.IsOpening && (staysDead || isFailing)
	if wouldMove && f.Last != nil {
		r.last, r.earlier = f.Last, f.Failure
		return &Step{Do: TakeRoute, Route: f.Last.Engine}, f.Failure
	}

	// Neither time nor another route can help.
	return nil, f.Failure
}

// endOfWait limits a wait for the engine that begins now. It needs a limit of its own, because an engine that keeps crashing is never dead
// for long.
func (f *Facts) endOfWait() time.Time {
	if f.Silent {
		return f.Now.Add(f.FailAfter + enginePause + silenceDecided + f.Hold)
	}
	return f.Now.Add(f.FailAfter + enginePause)
}

// mayBeRoutesFault reports whether a failure may be that of the route, so that next could succeed. next may be nil.
func mayBeRoutesFault(f session.Failure, next *routes.Route) bool {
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

// leaveEngine ends a visit: the user gets an error, or the session continues elsewhere.
func (r *Record) leaveEngine(f *Facts) *Step {
	r.refused = f.Refusal
	if f.Final != nil || f.ClientGone {
		return &Step{Do: GiveUp, Problem: f.Final, Verdict: &f.Failure}
	}

	do, problem := r.meaningOf(f)
	if f.Sent && (problem == page.OwnerUnreachable || problem == page.NoEngine) {
		problem = page.ConnectionLost // The engine may have processed the request.
	}
	if do == GiveUp || !f.mayResend() {
		return &Step{Do: GiveUp, Problem: problem, Verdict: &f.Failure}
	}

	// No engine has failed if the session or its home is merely elsewhere.
	isElsewhere := do == Follow || f.Refusal.Cause() == placement.NotHome
	if isElsewhere && r.follows < maxFollows {
		r.follows++
	} else {
		r.attempts++
	}
	if r.attempts == maxAttempts {
		return &Step{Do: GiveUp, Problem: page.NoEngine, Verdict: &f.Failure}
	}

	r.isRepeated = r.isRepeated || do == Revisit
	if do == MoveSession {
		r.Excluded = slices.Concat(r.Excluded, f.Routes)
	}
	return &Step{Do: do, Verdict: &f.Failure}
}

// meaningOf returns what the last refusal of an engine calls for, and the page for the user if the request cannot be sent again.
func (r *Record) meaningOf(f *Facts) (Action, *page.Problem) {
	switch f.Refusal {
	case session.RefusedEnded:
		return ReplaceSession, page.OwnerUnreachable
	case session.RefusedOtherUser:
		return OpenBeside, page.OwnerUnreachable
	case session.RefusedMoved:
		return Follow, page.OwnerUnreachable
	case session.RefusedNotHome, session.RefusedNoHome: // Only the home may serve the document, so even an open session must go there.
		return MoveSession, page.HomeUnavailable
	case session.RefusedNoSeat: // The whole cluster shares the seats, so another engine would refuse too.
		return GiveUp, f.Seat.Problem()
	case session.RefusedLost: // A node or a network has failed on the way, or an older owner does not say what has. Try once more.
		if r.isRepeated {
			return GiveUp, page.ConnectionLost
		}
		return Revisit, page.ConnectionLost
	}

	// A session that is not open yet has no work to lose, so any other refusal sends it to another engine.
	if f.IsOpening {
		return MoveSession, page.NoEngine
	}

	switch f.Refusal {
	case session.RefusedDead: // The session moves only after engine.fail_after, which gives the engine time to restart.
		if left := f.FailAfter - f.DeadFor; left > 0 {
			return GiveUp, page.EngineDead(left)
		}
		return MoveSession, page.EngineDead(0)
	case session.RefusedNotHere, session.RefusedGone: // An owner is gone only after the hold.
		return MoveSession, page.OwnerUnreachable
	case session.RefusedBusy: // A busy engine keeps its sessions.
		if f.CircuitOpenFor > 0 {
			return GiveUp, page.CircuitOpen(f.CircuitOpenFor)
		}
		return GiveUp, page.EngineUnreachable
	case session.RefusedUnreachable: // The owner is not lost yet, and its engine may still have the user's work.
		return GiveUp, page.OwnerUnreachable
	case session.RefusedUnhealthy, session.RefusedDraining, session.RefusedFull: // The owner has dropped the session or could not open it.
		return MoveSession, page.NoEngine
	case session.RefusedHung: // No route has had a response within the limit, and the user has asked for a page.
		return MoveSession, page.NoEngine
	}
	return GiveUp, page.Internal
}

// awaitAnyEngine lets a request that has found no engine wait while the last ones of its application may be restarting.
func (r *Record) awaitAnyEngine(f *Facts) *Step {
	wasDown := r.refused == session.RefusedDead || r.refused == session.RefusedUnhealthy
	mayPass := f.Final != nil && f.Final.Code == page.NoEngine.Code && (f.Final.EnginesDown || wasDown)
	if !mayPass || !f.IsIntact {
		return &Step{Do: GiveUp, Problem: f.Final}
	}

	// The time counts from the first such request, so that users of an application that stays down get their error at once.
	r.anyUntil = cmp.Or(r.anyUntil, cmp.Or(f.DownSince, f.Now).Add(f.FailAfter+returnNoticed))
	if !f.MayWait || !f.Now.Before(r.anyUntil) {
		return &Step{Do: GiveUp, Problem: f.Final}
	}

	r.Search = Search{}
	return &Step{Do: AwaitAny, Pause: enginePause}
}
