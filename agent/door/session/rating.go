package session

import (
	"fmt"
	"net/http"

	"github.com/ushercluster/usher/agent/base/clientaddr"
)

// maxUnrated is how many redirects of a new session are followed to rate the engine. The session takes the slow path meanwhile.
const maxUnrated = 4

// RateEngine reports to placement whether the engine has served a new session or failed it. The session's first response decides,
// unless that only sends the user on, as a redirect or a request for credentials does.
func (l *Lease) RateEngine(c Claim, status int) {
	// Sessions with a client key do not rate the engine, because a client could choose a key that makes a particular engine look
	// faulty.
	first := l.fresh && c.Open == OpenNew && !c.Transient()
	sendsOn := status/100 == 3 && status != http.StatusNotModified || status == http.StatusUnauthorized
	if !l.o.table.rates(l.Session, first, sendsOn) {
		return
	}

	// A scanner keeps no cookies, so each of its requests would look like a new user. Its address identifies it instead.
	refused, cause := IsRefusal(status), clientaddr.Key(c.Client).String()
	switch {
	case !refused && c.Document != "" && l.Engine.IsIsolating():
		cause = "document " + c.Document
	case c.User != "":
		cause = "user " + c.User
	}
	l.Engine.Work.Served(l.o.cfg.Now().UnixNano(), l.Session.ID.Tag(), refused || status >= http.StatusInternalServerError, cause)
}

// RateDeadPage reports to placement that the engine has closed the WebSocket of a page that was starting. client is a hash.
func (l *Lease) RateDeadPage(client uint16) {
	l.Engine.Work.Served(l.o.cfg.Now().UnixNano(), l.Session.ID.Tag(), true, fmt.Sprint("client ", client))
}

// IsRefusal reports whether a status may be the fault of either the request or the engine.
func IsRefusal(status int) bool {
	return status == http.StatusNotFound || status == http.StatusGone || status == http.StatusTooManyRequests
}

// rates reports whether a response decides if the engine has served or failed a new session. first marks the session's first response. If
// postpone is true, rates returns false and leaves the decision to the next response, for up to maxUnrated requests.
func (t *table) rates(r *Session, first, postpone bool) bool {
	s := t.shard(r.ID)
	s.mu.Lock()
	defer s.mu.Unlock()
	due := first || r.flags&flagUnrated != 0
	if r.flags &^= flagUnrated; due && postpone && r.requests < maxUnrated {
		r.flags |= flagUnrated
	}
	return due && !postpone
}
