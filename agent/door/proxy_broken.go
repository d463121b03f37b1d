package door

import (
	"errors"
	"net/http"
	"time"

	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm/peer"
)

// An application that has died behind its own web server or a container's port never refuses a connection. Failed probes alone do not
// prove that, because a server may fail them to keep new users away. So a session leaves only when its own request fails too.

// isUnavailable reports whether a status concerns the whole server. 500 does not, because one page may have a bug.
func isUnavailable(status int) bool {
	return status == http.StatusBadGateway || status == http.StatusServiceUnavailable || status == http.StatusGatewayTimeout
}

// failedToConnect reports whether no connection has opened although the engine was not slow, as when its certificate is rejected. A
// handshake that times out only shows that the engine is busy.
func failedToConnect(f *session.Failure) bool {
	_, isLate := errors.AsType[*upstream.TimeoutError](f.Err)
	return f.Refusal == session.RefusedBusy && !isLate && !f.Silent
}

// leaveIfBroken is called when an engine has failed a request. If the session should move, it drops it and returns the refusal that makes
// the user's door move it. Otherwise it returns nil. own is the lease of the request, or nil if that has ended. took is the time since the
// request was sent.
func (d *Door) leaveIfBroken(
	c session.Claim, q *upstream.Request, set *Settings, own *session.Lease, took time.Duration,
) *session.Failure {
	// A request that may have broken this engine would break the next one too.
	e := d.owner.Engines()[c.Engine]
	if e == nil || !e.WasBroken(took) {
		return nil
	}

	mayRepeat := isSafe([]byte(q.Method)) && q.ContentLength == 0
	if !mayRepeat || !d.mayLeave(e, c, set) {
		return nil
	}
	dropped := d.owner.DropBroken(c.Session, e, own)
	if !dropped {
		return nil
	}
	return session.Refuse(session.RefusedUnhealthy)
}

// mayLeave reports whether a session on e has somewhere else to go.
func (d *Door) mayLeave(e *session.LocalEngine, c session.Claim, set *Settings) bool {
	// The user's door never moves a request on which this engine has closed a connection.
	return !c.WasClosed && len(d.alternativesTo(e.ID, c.Document, set)) > 0
}

// alternativesTo returns the other engines of an application that accept new sessions and have been healthy for a while, unless the document
// has a home. If all fail, as when their database is down, users keep their work, even if their own engine is not the first to recover.
func (d *Door) alternativesTo(e peer.EngineID, document string, set *Settings) []placement.Candidate {
	dir := d.cfg.Directory()
	if dir == nil || d.homeOf(document) != nil {
		return nil
	}

	var out []placement.Candidate
	for _, other := range dir.Engines {
		isAlternative := set.has(other.Engine) && !dir.Routes.Same(other.Engine, e)
		if isAlternative && isOpen(other) && d.cfg.Now().Sub(other.Since) >= session.BrokenAfter {
			out = append(out, other)
		}
	}
	return out
}
