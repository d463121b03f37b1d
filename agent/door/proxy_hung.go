package door

import (
	"bytes"
	"context"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/door/signin"
)

// A user leaves a hung engine by loading a page; see session.LocalEngine.IsHung. Nothing else moves the session, because the user may
// prefer to wait for a computation that outlasts the limit.

// pollPatience is how long a browser's poll waits for a hung engine to show a sign of life.
const pollPatience = time.Second

// checkResponses ages the counts of each engine, and keeps a request waiting at each one that may hang.
func (d *Door) checkResponses() {
	for _, e := range d.owner.Engines() {
		e.Recent.Tick(d.cfg.Now())
		if !e.CheckResponses(d.cfg.Now()) {
			continue
		}

		if _, isWaiting := d.asking.LoadOrStore(e, nil); isWaiting {
			continue
		}
		d.spawn(func() {
			defer d.asking.Delete(e)
			d.awaitResponse(e)
		})
	}
}

// awaitResponse keeps one request waiting at an engine. That is its health probe if possible, because a framework or a web server in front
// rejects an unknown path without running the code that hangs.
func (d *Door) awaitResponse(e *session.LocalEngine) {
	ctx, cancel := context.WithTimeout(d.life.ctx, d.settings().OfEngine(e.Name()).Traffic.HeadTimeout)
	defer cancel()

	status, isSent := e.Engine.(session.Probed).AwaitProbe(ctx) // CheckResponses asks for no other engine.
	if !isSent {
		d.tryPath(e, testPath)
	} else if status != 0 {
		e.NoteResponse(status)
	}
}

// loadsPage reports whether a user is opening or reloading a page, as opposed to a page that polls.
func (r *request) loadsPage() bool {
	// Without TLS, only this header tells a script that fetches HTML from a user.
	_, isScript := r.Get("x-requested-with")
	// A page may refresh its own frames, but one in another site's page is the whole application to its user.
	isEmbedded := r.loadsFrame() && !r.fromOwnPage()
	isPage := r.destination() == signin.ForPage || isEmbedded
	return isPage && !isScript && !r.hasBody()
}

// isPoll reports whether a browser's page has sent the request in the background.
func (r *request) isPoll() bool {
	agent, _ := r.Get("user-agent")
	return bytes.HasPrefix(agent, []byte("Mozilla/")) && !r.WebSocket && r.destination() == signin.ForData
}

// leaveIfHung returns the failure of a request that must not wait for a hung engine, or nil. For a page, that failure moves the session.
func (d *Door) leaveIfHung(ctx context.Context, c session.Claim, r *request) *session.Failure {
	e := d.owner.Engines()[c.Engine]
	if e == nil {
		return nil
	}

	// Each route to a shared engine sees only its own responses, so one must have waited in vain, and the others must not object.
	isHung := func() bool { return e.IsHung() || c.SeenHung && e.IsQuiet(d.cfg.Now()) }
	if !isHung() || !d.mayLeave(e, c, r.set) {
		return nil
	}

	if r.loadsPage() {
		d.owner.LetGo(c.Session, e)
		return session.Refuse(session.RefusedHung)
	}

	// With HTTP/1.1, a browser has six connections. If polls kept them all waiting, it could not even ask for the page. But a long
	// computation may have just ended, so that the response to the agent's own request is about to arrive.
	if r.isPoll() && cadence.Sleep(ctx, pollPatience) == nil && isHung() {
		return &session.Failure{Final: page.EngineTimeout}
	}
	return nil
}
