package session

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/agent/door/circuit"
	"github.com/ushercluster/usher/agent/door/ending"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// HeaderRefused is the header in which an owner sends a Refusal.
const HeaderRefused = "X-Usher-Refused"

// Refusal is an owner's reason for not serving a request. It is sent in X-Usher-Refused. Every value except RefusedLost guarantees
// that no engine has seen the request.
type Refusal string

// Why an owner does not serve a request. The values are part of the protocol between agents.
const (
	RefusedNotHere     Refusal = "not_here"         // the agent has no such engine
	RefusedDead        Refusal = "engine_dead"      // the engine refuses connections
	RefusedLost        Refusal = "engine_lost"      // the connection closed without a response
	RefusedBusy        Refusal = "engine_busy"      // the engine does not accept connections in time
	RefusedUnhealthy   Refusal = "engine_unhealthy" // when a session opens, or must leave a broken engine
	RefusedHung        Refusal = "engine_hung"      // only for a page; sent as RefusedUnhealthy, which all versions know, with a flag
	RefusedDraining    Refusal = "draining"         // only when a session opens
	RefusedFull        Refusal = "full"             // only when a session opens
	RefusedEnded       Refusal = "ended"            // the session was idle too long, or was closed
	RefusedMoved       Refusal = "moved"            // an operator moved the session to another engine
	RefusedOtherUser   Refusal = "another_user"     // the session belongs to another user
	RefusedNotHome     Refusal = "not_home"         // the node is not the home of the document, or not yet
	RefusedNoHome      Refusal = "cannot_be_home"   // the document has no home, and this node is draining or lacks its files
	RefusedNoSeat      Refusal = "no_seat"          // only when a session opens
	RefusedGone        Refusal = "owner_gone"       // the owner is stopping, or a relay has given it up
	RefusedUnreachable Refusal = "owner_unreachable"
)

// Cause converts a refusal that makes a session move into the reason for the move.
func (r Refusal) Cause() placement.Reason {
	switch r {
	case RefusedNotHere:
		return EngineGone
	case RefusedDead:
		return placement.Dead
	case RefusedUnhealthy:
		return placement.Unhealthy
	case RefusedHung:
		return EngineHung
	case RefusedDraining:
		return placement.NodeDraining
	case RefusedNotHome, RefusedNoHome:
		return placement.NotHome
	case RefusedFull:
		return placement.Full
	}
	return placement.NodeLost
}

// Ending is like Cause, for the record of the move.
func (r Refusal) Ending() ending.Reason {
	switch r {
	case RefusedNotHere:
		return ending.EngineRemoved
	case RefusedDead:
		return ending.EngineDead
	case RefusedHung:
		return ending.EngineHung
	case RefusedUnhealthy, RefusedDraining, RefusedFull, RefusedBusy:
		return ending.EngineUnavailable
	case RefusedNotHome, RefusedNoHome:
		return ending.HomeMoved
	}
	return ending.NodeLost
}

// NoSeat is an error from Admit whose text is shown to the user. The text of other errors is not shown.
type NoSeat struct {
	Text string
	Free time.Duration // time until a seat may be free; 0 if unknown
	Away bool          // the cluster was unreachable, so another node may have a seat

	Cause fsm.SeatCause
}

func (e *NoSeat) Error() string { return e.Text }

const (
	// seatRetry is the Retry-After value if it is unknown when a seat will be free.
	seatRetry = time.Minute
	// maxSeatRetry is the largest Retry-After value. The next known release of a seat may be four weeks away, but a user may leave
	// or a new license may be applied sooner.
	maxSeatRetry = 15 * time.Minute
)

// Problem returns the error page for a user who gets no seat. If another node may have one, the status is 503, so that load balancers try
// another door. e may be nil.
func (e *NoSeat) Problem() *page.Problem {
	p := *page.NoSeat
	if e != nil && e.Away {
		p = *page.NoQuorum
	}
	p.RetryAfter = seatRetry
	if e == nil {
		return &p
	}

	p.Title = e.Text
	p.TitleIn = func(l locale.Locale) string { return cmp.Or(page.SeatText(l, e.Cause, e.Free), l.T(e.Text)) }
	p.OffersSessions = e.Cause == fsm.SeatsTaken || e.Cause.IsOwnSeat()
	if e.Free > 0 {
		p.RetryAfter = min(e.Free, maxSeatRetry)
	}
	return &p
}

// Failure describes an attempt that got no response from an engine.
type Failure struct {
	Route          peer.EngineID // of the attempt; set by the entry door
	Refusal        Refusal
	DeadFor        time.Duration // with RefusedDead: how long the engine has been dead
	CircuitOpenFor time.Duration // with RefusedBusy: how long the circuit breaker stays open; 0 if it is closed
	Silent         bool          // with RefusedBusy: no connection to a shared engine opens, but it is not dead yet
	Closed         bool          // with RefusedLost: the engine itself ended the connection, so it may have died on the request
	Stale, Unread  bool          // with Closed: see upstream.ClosedError
	Seat           *NoSeat       // with RefusedNoSeat: what to tell the user; may be nil
	MovedTo        peer.EngineID // with RefusedMoved
	Sent           bool          // an engine may have seen the request
	RelayFailed    bool          // with RefusedUnreachable: the relay failed, and the owner's state is unknown
	Settled        bool          // the door has waited for the owner, or a relay has reached it, so another try would not help
	Final          *page.Problem // if set, do not retry but send this error page
	ClientGone     bool          // the client has disconnected
	Err            error         // for the log
}

// On sets the route of a failure, and returns f, which may be nil.
func (f *Failure) On(route peer.EngineID) *Failure {
	if f != nil {
		f.Route = route
	}
	return f
}

// Refuse returns the failure for a refusal.
func Refuse(r Refusal) *Failure { return &Failure{Refusal: r, Sent: r == RefusedLost} }

// movedOn returns the failure for a request whose session has moved to another engine.
func movedOn(to peer.EngineID) *Failure { return &Failure{Refusal: RefusedMoved, MovedTo: to} }

// Diagnose converts an error from package upstream into a failure. Only ctx shows whether the user has disconnected, because a dial
// is also canceled when gossip declares a node lost.
func Diagnose(ctx context.Context, err error) *Failure {
	if ctx.Err() != nil && errors.Is(err, context.Canceled) {
		return &Failure{ClientGone: true, Err: err}
	}
	var (
		notSent *upstream.NotSentError
		limit   *upstream.TimeoutError
		bad     *upstream.BadAnswerError
		body    *upstream.BodyError
		closed  *upstream.ClosedError
	)
	switch {
	case errors.Is(err, upstream.ErrCut) && !errors.As(err, &notSent): // the connection was aborted after the request was sent
		return &Failure{Refusal: RefusedUnreachable, Sent: true, Err: err}
	case errors.As(err, &body): // reading the client's request body failed
		return &Failure{ClientGone: true, Sent: true, Err: err}
	case errors.As(err, &notSent) && upstream.Refused(err):
		return &Failure{Refusal: RefusedDead, Err: err}
	case errors.As(err, &notSent): // the dial failed for another reason, such as a timeout
		return &Failure{Refusal: RefusedBusy, Err: err}
	case errors.As(err, &limit):
		return &Failure{Final: page.EngineTimeout, Sent: true, Err: err}
	case errors.As(err, &bad):
		return &Failure{Final: page.BadResponse, Sent: true, Err: err}
	case errors.Is(err, upstream.ErrBadField):
		return &Failure{Final: page.BadRequest, Err: err}
	case errors.As(err, &closed):
		return &Failure{Refusal: RefusedLost, Closed: true, Stale: closed.Stale, Unread: closed.Unread, Sent: true, Err: err}
	}
	return &Failure{Refusal: RefusedLost, Sent: true, Err: err}
}

// ForOwner adjusts f for a connection that led to the owner's agent rather than to an engine, and returns f.
func (f *Failure) ForOwner() *Failure {
	switch f.Refusal {
	case RefusedDead:
		f.Refusal = RefusedGone
	case RefusedBusy:
		f.Refusal = RefusedUnreachable
	}
	return f
}

// Outcome classifies a failure for the circuit breaker. It returns Unclear for failures that the client may have caused, for
// refused connections and silence, which the health check handles, and for stale connections, after which the next attempt counts.
func (f *Failure) Outcome() circuit.Outcome {
	var limit *upstream.TimeoutError
	late := errors.As(f.Err, &limit)
	switch {
	case f.ClientGone, f.Silent, f.Stale, f.Unread, errors.Is(f.Err, upstream.ErrEnded):
	case f.Refusal == RefusedLost:
		return circuit.Lost
		// Only waits for the connection and for the response headers count. A slow upload may be the client's fault.
	case f.Final == page.EngineTimeout && (!late || limit.Phase == upstream.PhaseHead),
		f.Refusal == RefusedBusy && late && limit.Phase == upstream.PhaseDial:
		return circuit.Late
	}
	return circuit.Unclear
}
