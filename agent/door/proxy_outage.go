package door

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/base/egress"
	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm/peer"
)

// While an engine restarts or is silent, requests wait until it returns or usher has decided that it is dead.

const (
	// enginePause is the pause between two attempts to reach an engine that may be restarting.
	enginePause = 250 * time.Millisecond

	// silenceDecided is more than the probes need to declare a silent engine dead, apart from session.hold.
	silenceDecided = 30 * time.Second

	// returnNoticed is the time in which probes and gossip notice that a restarted engine is healthy.
	returnNoticed = time.Second
)

// engineWait is a request's wait for the engine of its session.
type engineWait struct {
	until   time.Time
	hasRoom bool   // the door has memory for the request
	end     func() // releases that memory
}

// beginEngineWait starts a wait after the failure f. The caller must end it.
func (x *exchange) beginEngineWait(f *session.Failure) *engineWait {
	now := x.d.cfg.Now()
	x.waitsUntil = now // It does not wait again as a new user.

	// The request needs a limit of its own, because an engine that keeps crashing is never dead for long.
	w := &engineWait{until: now.Add(x.set.Place.FailAfter + enginePause)}
	if f.Silent {
		w.until = w.until.Add(silenceDecided + x.set.hold())
	}

	w.end, w.hasRoom = x.beginWait()
	return w
}

// mayKeepWaiting reports whether a wait has memory and time left, and delays no shutdown.
func (x *exchange) mayKeepWaiting(w *engineWait) bool {
	return w.hasRoom && x.d.cfg.Now().Before(w.until) && !x.d.sockets.isClosing()
}

// repeat makes another attempt on the same route, after a pause.
func (x *exchange) repeat(ctx context.Context, b balancer.Binding) *session.Failure {
	if !pause(ctx, enginePause) {
		return &session.Failure{ClientGone: true, Err: context.Cause(ctx)}
	}

	x.spare = nil // A request that waits has chosen its route, so it is held if that node falls silent.
	return x.awaitHome(ctx, b, x.try(ctx, b, nil))
}

// outages holds since when new users have found all engines of an application down. The zero value is ready to use.
type outages struct {
	since sync.Map // a time.Time for each name of an application
}

// awaitAnyEngine lets a request that was refused with pr wait while its application's last engines may be restarting. It reports whether
// one seems to have returned. refused is the last refusal of an engine, if any.
func (x *exchange) awaitAnyEngine(ctx context.Context, pr *page.Problem, refused session.Refusal) bool {
	wasDown := refused == session.RefusedDead || refused == session.RefusedUnhealthy
	mayPass := pr.Code == page.NoEngine.Code && (pr.EnginesDown || wasDown)
	if !mayPass || !x.body.replayable() {
		return false
	}

	if x.waitsUntil.IsZero() {
		since, _ := x.d.outages.since.LoadOrStore(x.set.Application.Name, x.d.cfg.Now())
		x.waitsUntil = since.(time.Time).Add(x.set.Place.FailAfter + returnNoticed)
	}
	end, hasRoom := x.beginWait()
	defer end()

	for hasRoom && x.d.cfg.Now().Before(x.waitsUntil) && !x.d.sockets.isClosing() && pause(ctx, enginePause) {
		if slices.ContainsFunc(x.d.enginesOf(x.set), isOpen) {
			return true
		}
	}
	return false
}

// endOutages forgets the outages that are over.
func (d *Door) endOutages() {
	d.outages.since.Range(func(name, _ any) bool {
		all := d.settings().all()
		i := slices.IndexFunc(all, func(s *Settings) bool { return s.Application.Name == name })
		if i < 0 || slices.ContainsFunc(d.enginesOf(all[i]), isOpen) {
			d.outages.since.Delete(name)
		}
		return true
	})
}

// enginesOf returns an application's engines as this door sees them.
func (d *Door) enginesOf(set *Settings) []placement.Candidate {
	dir := d.cfg.Directory()
	if dir == nil {
		return nil
	}
	all := d.balancer.Engines(dir, set.forBalancer(), "")
	return slices.DeleteFunc(all, func(c placement.Candidate) bool { return !set.has(c.Engine) })
}

func isOpen(c placement.Candidate) bool {
	open, _ := placement.Eligible(c, placement.Request{})
	return open
}

// hasAlternative reports whether the users of a dead local engine can be served through another node, or are about to move to another
// engine. If not, what they have open on a silent engine stays, because the network may return (ADR 0107).
func (d *Door) hasAlternative(e *session.LocalEngine) bool {
	set := d.settings().OfEngine(e.Name())
	_, since := e.Health()
	mayMove := d.cfg.Now().Sub(since) >= set.Place.FailAfter && slices.ContainsFunc(d.enginesOf(set), isOpen)
	return mayMove || d.routes().WorksElsewhere(e.Name(), d.cfg.Self)
}

// blameSilence corrects the failure of a request to a local engine if no connection has opened, or if DropDead has ended it.
func (d *Door) blameSilence(e *session.LocalEngine, f *session.Failure, method []byte) *session.Failure {
	wasCut := f.Refusal == session.RefusedUnreachable
	notConnected := f.Refusal == session.RefusedBusy
	acceptsProbes := e.Busy() && e.Responds()
	health, since := e.Health()

	switch {
	case wasCut && !isSafe(method): // The engine may still act on it, so even an idempotent request could overtake later ones.
		return &session.Failure{Final: page.ConnectionLost, Sent: true, Err: f.Err}
	case (wasCut || notConnected) && health == peer.Dead:
		return &session.Failure{Refusal: session.RefusedDead, DeadFor: d.cfg.Now().Sub(since), Sent: f.Sent, Err: f.Err}
	case wasCut:
		f.Refusal = session.RefusedLost
	case notConnected && d.routes().Has(e.Name()) && !acceptsProbes:
		_, isLate := errors.AsType[*upstream.TimeoutError](f.Err)
		f.Silent = isLate || egress.Unreachable(f.Err)
	}
	return f
}
