package door

import (
	"net/http"
	"slices"

	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/agent/wire/upstream"
)

// An application that has died behind its own web server or a container's port never refuses a connection. Failed probes alone do not
// prove that, because a server may fail them to keep new users away. So a session leaves only when its own request fails too.

// isUnavailable reports whether a status concerns the whole server. 500 does not, because one page may have a bug.
func isUnavailable(status int) bool {
	return status == http.StatusBadGateway || status == http.StatusServiceUnavailable || status == http.StatusGatewayTimeout
}

// leaveIfBroken is called when an engine has failed a request. If the session should move, it drops it and returns the refusal that makes
// the user's door move it. Otherwise it returns nil. own is the lease of the request, or nil if that has ended.
func (d *Door) leaveIfBroken(c session.Claim, q *upstream.Request, set *Settings, own *session.Lease) *session.Failure {
	e := d.owner.Engines()[c.Engine]
	if e == nil || !e.IsBroken() {
		return nil
	}
	mayRepeat := isSafe([]byte(q.Method)) && q.ContentLength == 0
	mayLeave := d.homeOf(c.Document) == nil && d.hasOpenEngine(set)
	if !mayRepeat || !mayLeave {
		return nil
	}
	dropped := d.owner.DropBroken(c.Session, e, own)
	if !dropped {
		return nil
	}
	return session.Refuse(session.RefusedUnhealthy)
}

// hasOpenEngine reports whether one of an application's engines accepts new sessions, and has been healthy for a while. If all fail, as
// when their database is down, users keep their work, even if their own engine is not the first to recover.
func (d *Door) hasOpenEngine(set *Settings) bool {
	dir := d.cfg.Directory()
	return dir != nil && slices.ContainsFunc(dir.Engines, func(c placement.Candidate) bool {
		return isOpen(c) && set.has(c.Engine) && d.cfg.Now().Sub(c.Since) >= session.BrokenAfter
	})
}
