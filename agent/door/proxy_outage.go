package door

import (
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/base/egress"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm/peer"
)

// While an engine restarts or is silent, requests wait until it returns or usher has decided that it is dead.

// outages holds since when new users have found all engines of an application down. The zero value is ready to use.
type outages struct {
	since sync.Map // a time.Time for each name of an application
}

// of returns when the outage of an application began, or the zero time.
func (o *outages) of(set *Settings) time.Time {
	stored, _ := o.since.Load(set.Application.Name)
	since, _ := stored.(time.Time)
	return since
}

// endOutages forgets the outages that are over.
func (d *Door) endOutages() {
	d.outages.since.Range(func(name, _ any) bool {
		all := d.settings().all()
		i := slices.IndexFunc(all, func(s *Settings) bool { return s.Application.Name == name })
		if i < 0 || slices.ContainsFunc(d.enginesOf(all[i]), isUp) {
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

// isUp reports whether an engine ends an outage. A busy one does, because it takes new users as a last resort. Otherwise, the wait for a
// restart would already be used up when a server exits that has long been finishing its requests.
func isUp(c placement.Candidate) bool {
	open, reason := placement.Eligible(c, placement.Request{})
	return open || reason == placement.Busy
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
	case notConnected && upstream.WasReset(f.Err): // The engine has closed its listener just after the kernel accepted the connection.
		f.Refusal = session.RefusedDead
	case wasCut:
		f.Refusal = session.RefusedLost
	case notConnected && d.routes().Has(e.Name()) && !acceptsProbes:
		_, isLate := errors.AsType[*upstream.TimeoutError](f.Err)
		f.Silent = isLate || egress.Unreachable(f.Err)
	}
	return f
}
