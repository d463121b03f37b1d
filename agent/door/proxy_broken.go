package door

import (
	"slices"

	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/agent/wire/upstream"
)

// An application that has died behind its own web server or a container's port never refuses a connection. Failed probes alone do not
// prove that, because a server may fail them to keep new users away. So a session leaves only when its own request fails too.

// leaveIfBroken is called when an engine has failed a request. If the session should move, it drops it and returns the refusal that makes
// the user's door move it. Otherwise it returns nil.
func (d *Door) leaveIfBroken(c session.Claim, q *upstream.Request, set *Settings) *session.Failure {
	e := d.owner.Engines()[c.Engine]
	if e == nil || !e.IsBroken() {
		return nil
	}
	mayRepeat := isSafe([]byte(q.Method)) && q.ContentLength == 0
	mayLeave := d.homeOf(c.Document) == nil && d.hasOpenEngine(set)
	if !mayRepeat || !mayLeave {
		return nil
	}
	dropped := d.owner.DropBroken(c.Session, e)
	if !dropped {
		return nil
	}
	return session.Refuse(session.RefusedUnhealthy)
}

// hasOpenEngine reports whether one of an application's engines accepts new sessions. If all fail, as when their database is down, users
// keep their work and see the application's own error.
func (d *Door) hasOpenEngine(set *Settings) bool {
	dir := d.cfg.Directory()
	return dir != nil && slices.ContainsFunc(dir.Engines, func(c placement.Candidate) bool {
		isOpen, _ := placement.Eligible(c, placement.Request{})
		return isOpen && set.has(c.Engine)
	})
}
