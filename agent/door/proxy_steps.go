package door

import (
	"context"
	"net/http"
	"slices"

	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/retry"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/fsm/peer"
)

// Package retry chooses what follows a failed attempt. This file gives it the facts, and carries out its steps.

// forward sends the request to its session's engine until the user has a response. f is the fast path's failure, or nil.
func (x *exchange) forward(f *session.Failure) {
	ctx, done := x.body.context(x.r.Context())
	defer done()
	defer x.countWaiting(0)
	if x.r.Method == http.MethodGet { // only GET requests get event streams
		ctx, x.cancel = context.WithCancel(ctx)
		defer func() { x.d.closeStream(x.stream, x.reply.cause); x.cancel() }()
	}

	b, pr := x.bind(ctx)
	if f == nil && pr == nil && x.relieve(ctx, b) {
		return
	}

	if f == nil || pr != nil {
		f = x.visit(ctx, b, pr)
	} else {
		x.binding, x.sentAt = b, x.d.cfg.Now()
		x.takeRoute(f.Route)
	}

	for f != nil {
		var step retry.Step
		x.past, step = retry.Next(x.past, x.facts(f))
		if step.Verdict != nil {
			x.endVisit(step.Verdict)
		}
		if step.Do == retry.GiveUp {
			x.giveUp(step.Problem)
			return
		}
		f = x.take(ctx, step, f)
	}
	x.req.conn.notePinnedEngine(x.engine)
}

// take carries out a step that follows the failure f. It returns the next failure, or nil if the user has a response.
func (x *exchange) take(ctx context.Context, step retry.Step, f *session.Failure) *session.Failure {
	if step.Do == retry.AwaitAny {
		x.d.outages.since.LoadOrStore(x.set.Application.Name, x.d.cfg.Now())
	}
	if step.Pause > 0 {
		x.countWaiting(x.heldSize())
		if cadence.Sleep(ctx, step.Pause) != nil {
			return &session.Failure{Route: f.Route, ClientGone: true, Err: context.Cause(ctx)}
		}
	}

	b, tried := x.binding, x.past.Excluded
	var pr *page.Problem
	switch step.Do {
	case retry.CheckOwner:
		x.checkOwner(ctx, f)
		return f
	case retry.Resend:
		return x.try(ctx)
	case retry.TakeRoute:
		x.takeRoute(step.Route)
		return x.try(ctx)
	case retry.AwaitAny:
		if !slices.ContainsFunc(x.d.enginesOf(x.set), isUp) {
			return f
		}
		b, pr = x.bind(ctx)
	case retry.MoveSession:
		b, pr = x.relocate(ctx, b, step.Verdict.Refusal, tried)
	case retry.ReplaceSession:
		b, pr = x.reopen(ctx, b, tried)
	case retry.OpenBeside:
		b, pr = x.openBeside(ctx, b, tried)
	case retry.Follow:
		b = x.follow(b, step.Verdict.MovedTo)
	}
	return x.visit(ctx, b, pr)
}

// visit makes the first attempt on the engine of b, unless pr says why no engine was found.
func (x *exchange) visit(ctx context.Context, b balancer.Binding, pr *page.Problem) *session.Failure {
	if pr != nil {
		return &session.Failure{Final: pr}
	}
	if !b.Keyed() {
		b = x.d.moves.Follow(b, x.expired)
	}
	x.binding, x.history = b, nil

	// Follow has led to a session that was opened for another user with the same cookie.
	if b.Open == session.OpenNew && b.User != cookie.UserOf(x.req.user) {
		return &session.Failure{Route: b.Engine, Refusal: session.RefusedOtherUser}
	}
	// The engine now belongs to another application.
	if !x.set.has(b.Engine) {
		return &session.Failure{Route: b.Engine, Refusal: session.RefusedEnded}
	}

	x.takeRoute(x.firstRoute(ctx, b))
	return x.try(ctx)
}

// endVisit records the failure with which the request leaves an engine.
func (x *exchange) endVisit(f *session.Failure) {
	x.engine = f.Route
	x.d.recordFailure(x, f)

	// The engine never got the new session, so it must not count toward its load.
	if !f.Sent && x.binding.Decided != 0 {
		x.d.balancer.Undo(x.binding)
	}
}

// giveUp sends an error page, or closes the connection if pr is nil.
func (x *exchange) giveUp(pr *page.Problem) {
	if pr == nil {
		x.reply.broken = true
		return
	}
	x.refuse(pr)
}

// facts collects what the policy needs to know after a failure.
func (x *exchange) facts(f *session.Failure) retry.Facts {
	dir, node, name := x.directory(), f.Route.Node(), f.Route.Name()
	facts := retry.Facts{
		Failure: *f, Began: x.sentAt, Now: x.d.cfg.Now(),
		IsIdempotent: idempotent(x.req.Method), IsIntact: x.reply.status == 0 && x.body.replayable(), IsUpload: x.body.streamed(),
		HasBody: x.body.length != 0, IsOpening: x.binding.Opening(), MayWait: x.mayWait(),
		FailAfter: x.set.Place.FailAfter, Hold: x.set.hold(), DownSince: x.d.outages.of(x.set),
		IsLocal: node == x.d.cfg.Self, IsDisputed: x.disputes(f.Refusal, node),
		Routes: dir.SharedRoutes().All(x.binding.Engine), Spare: x.nextRoute(), IsBusyElsewhere: dir.SharedRoutes().IsBusyElsewhere(name, node),
		Last: dir.SharedRoutes().LastWorking(name, func(n peer.ID) bool { return dir.Departed(n) || slices.Contains(x.past.Tried, n) }),
	}

	// If the client failed to send its body, that is the cause, whatever error the attempt reported.
	if pr := x.body.clientProblem(); pr != nil {
		facts.Failure = session.Failure{Route: f.Route, Final: pr, Sent: true, Err: f.Err}
	}

	isOwnersFault := f.Refusal == session.RefusedGone || f.Refusal == session.RefusedUnreachable
	if isOwnersFault && !facts.IsLocal {
		facts.IsLost, facts.IsHeld = x.lost(), x.held()
		facts.Heard, facts.RestartHold = x.d.peers.To(node).Heard(), x.restartHold()
	}
	return facts
}

// checkOwner waits for a check of the node that has failed with f, unless the door already knows that it is unreachable.
func (x *exchange) checkOwner(ctx context.Context, f *session.Failure) {
	if s, _ := x.d.peers.Reach(f.Route.Node()); s == peers.Reachable || f.RelayFailed {
		select {
		case <-x.d.peers.Check(f.Route.Node()):
		case <-ctx.Done():
		}
	}
}
