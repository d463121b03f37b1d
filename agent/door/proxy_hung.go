package door

import (
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/door/signin"
)

// A user leaves a hung engine by loading a page; see session.LocalEngine.IsHung. Nothing else moves the session, because the user may
// prefer to wait for a computation that outlasts the limit.

// checkResponses keeps a request waiting at each engine that may hang.
func (d *Door) checkResponses() {
	for _, e := range d.owner.Engines() {
		if !e.CheckResponses(d.cfg.Now()) {
			continue
		}
		if _, isWaiting := d.asking.LoadOrStore(e, nil); isWaiting {
			continue
		}
		d.spawn(func() {
			defer d.asking.Delete(e)
			d.tryPath(e, testPath)
		})
	}
}

// loadsPage reports whether a user is opening or reloading a page, as opposed to a page that polls.
func (r *request) loadsPage() bool {
	// Without TLS, only this header tells a script that fetches HTML from a user.
	_, isScript := r.Get("x-requested-with")
	// A page may refresh its own frames, but one in another site's page is the whole application to its user.
	isEmbedded := r.loadsFrame() && !r.fromOwnPage()
	isPage := r.destination() == signin.ForPage || isEmbedded
	hasBody := r.ContentLength > 0 || r.Chunked
	return isPage && !isScript && !hasBody
}

// leaveIfHung returns the refusal that moves a session away from a hung engine, or nil if the request must stay.
func (d *Door) leaveIfHung(c session.Claim, r *request) *session.Failure {
	e := d.owner.Engines()[c.Engine]
	if e == nil {
		return nil
	}

	// Each route to a shared engine sees only its own responses, so one must have waited in vain, and the others must not object.
	isHung := e.IsHung() || c.SeenHung && e.IsQuiet(d.cfg.Now())
	if !isHung || !r.loadsPage() || !d.mayLeave(e, c, r.set) {
		return nil
	}

	d.owner.LetGo(c.Session, e)
	return session.Refuse(session.RefusedHung)
}
