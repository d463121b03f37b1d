package session

import (
	"net/netip"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/auth/pass"
)

// Limits are the settings of an application that apply to its sessions.
type Limits struct {
	IdleTimeout, MaxLife           time.Duration   // 0 for no limit
	IdleByDocument, LifeByDocument []DocumentLimit // overrides; the first match applies
	SocketLife                     time.Duration   // replaces a shorter lifetime once the session has had a WebSocket
	Affinity                       time.Duration   // how long the trace of an ended session applies, if that exceeds IdleTimeout
	PerDocument                    bool            // a browser has a session for each document
	MaxSessions                    int             // per engine; 0 for no limit
	FailAfter                      time.Duration   // how long the sessions of a dead engine are kept
	SignIn                         bool            // users sign in at the door, so session IDs are bound to them
	SaveEvery                      time.Duration   // how often states are saved; 0 for never
	Application                    string          // its name
}

// DocumentLimit overrides a session timeout for some documents.
type DocumentLimit struct {
	Fits  func(document string) bool // matches a document key; safe for concurrent use
	Limit time.Duration
}

// sessionLimits computes session timeouts by document. It caches its results for one sweep of the table.
type sessionLimits struct {
	set   Limits
	known map[string]sessionLimit
}

func (l Limits) cached() *sessionLimits {
	return &sessionLimits{set: l, known: map[string]sessionLimit{}}
}

// sessionLimit holds the idle timeout and the lifetime of a session. 0 means no limit.
type sessionLimit struct{ idle, life time.Duration }

// of returns the limits for a session with the given documents. It uses the longest of their limits, so that one document's limit
// does not end the work on another.
func (l *sessionLimits) of(documents []string) sessionLimit {
	usual := sessionLimit{l.set.IdleTimeout, l.set.MaxLife}
	if len(documents) == 0 || len(l.set.IdleByDocument)+len(l.set.LifeByDocument) == 0 {
		return usual
	}
	longest := l.forDocument(documents[0])
	for _, d := range documents[1:] {
		other := l.forDocument(d)
		longest = sessionLimit{longer(longest.idle, other.idle), longer(longest.life, other.life)}
	}
	return longest
}

func (l *sessionLimits) forDocument(document string) sessionLimit {
	if k, ok := l.known[document]; ok {
		return k
	}
	k := sessionLimit{
		pickLimit(l.set.IdleByDocument, document, l.set.IdleTimeout), pickLimit(l.set.LifeByDocument, document, l.set.MaxLife),
	}
	l.known[document] = k
	return k
}

// pickLimit returns the first limit that matches the document, or usual.
func pickLimit(all []DocumentLimit, document string, usual time.Duration) time.Duration {
	for _, d := range all {
		if d.Fits(document) {
			return d.Limit
		}
	}
	return usual
}

// longer returns the longer of two limits, where 0 means unlimited.
func longer(a, b time.Duration) time.Duration {
	if a == 0 || b == 0 {
		return 0
	}
	return max(a, b)
}

// Expire ends the sessions that have reached their idle timeout or lifetime, with their WebSockets and event streams.
func (o *Owner) Expire(now time.Time) {
	open, inUse := o.table.sweep(now.UnixNano(), o.cfg.Limits)
	CloseSockets(open, CloseServiceRestart)
	o.endStreams(inUse)
}

// End ends a local session and reports whether it existed. Its WebSockets and event streams are closed, other requests get
// FinishTimeout to finish, and its cookie then opens a new session.
func (o *Owner) End(id ID) bool { return o.end(id, false) }

// SignOut is like End, but the session's user returns to its engine after signing in again.
func (o *Owner) SignOut(id ID) bool { return o.end(id, true) }

func (o *Owner) end(id ID, keepTrace bool) bool {
	r, open, requests := o.table.end(id, keepTrace, o.cfg.Now().UnixNano())
	if r == nil {
		return false
	}
	o.interrupt(r, open, requests)
	return true
}

// interrupt ends the WebSockets and event streams of a removed session, and sets a deadline for its other requests.
func (o *Owner) interrupt(r *Session, open []Socket, requests int) {
	CloseSockets(open, CloseServiceRestart)
	if requests > 0 {
		r.Engine.Pool.End(func(session uint64, stream bool) bool { return stream && session == r.ID.Tag() })
		o.closing.add(r, o.cfg.Now().Add(FinishTimeout))
	}
}

// DropDead drops the sessions of engines that have been dead for engine.fail_after, whose users are
// now sent elsewhere. It ends their WebSockets and event streams.
func (o *Owner) DropDead() {
	for _, e := range o.Engines() {
		if f := o.dead(e); f != nil && f.DeadFor >= o.cfg.Limits(e.Name()).FailAfter {
			o.Evict(e)
		}
	}
}

// Evict drops the sessions of an engine, so that they can continue elsewhere, and ends their WebSockets and event streams.
func (o *Owner) Evict(e *LocalEngine) {
	over := o.table.Drop(e)
	// A stopping engine may keep its streams open, and a sign-out could no longer find them.
	e.Pool.End(func(_ uint64, stream bool) bool { return stream })
	CloseSockets(over, CloseServiceRestart)
}

// EndConnections ends the WebSockets and event streams of the sessions that isOver selects. The sessions stay open.
func (o *Owner) EndConnections(isOver func(engine string, client netip.Addr) bool) {
	var over []ID
	var open []Socket
	o.table.each(func(r *Session) {
		if r.inFlight > 0 && isOver(r.Engine.Name(), r.addr) {
			over, open = append(over, r.ID), append(open, r.sockets...)
		}
	})
	CloseSockets(open, CloseServiceRestart)
	o.endStreams(over)
}

// EndSignIns ends the sessions of users who have signed out. For expired sign-ins, it ends only the WebSockets and event streams.
// It returns the sign-ins that a provider's logout has ended but whose IDs are not revoked yet, with their user names.
func (o *Owner) EndSignIns(outs *pass.SignOuts) map[uint64]string {
	now := o.cfg.Wall().Unix()
	var out, old []ID
	var open []Socket
	browsers := map[uint64]string{} // user names by sign-in ID
	o.table.each(func(r *Session) {
		switch {
		case r.signIn == nil:
		case r.signIn.SignedOut(outs, r.user):
			out = append(out, r.ID)
			// The provider has logged out this particular browser, but the cookie's ID is not revoked yet.
			if m := r.signIn; outs.LoggedOut(pass.Origin{Session: m.Origin.Session}, m.Revision) && !outs.Ended(m.ID, r.user, m.Revision) {
				browsers[m.ID] = r.user
			}
		case now >= r.signIn.Until && r.inFlight > 0:
			old, open = append(old, r.ID), append(open, r.sockets...)
		}
	})
	for _, id := range out {
		o.SignOut(id)
	}
	CloseSockets(open, CloseServiceRestart)
	o.endStreams(old)
	return browsers
}

// endStreams ends the event streams of the given local sessions.
func (o *Owner) endStreams(of []ID) {
	if len(of) == 0 {
		return
	}
	sessions := tags(of)
	for _, e := range o.Engines() {
		e.Pool.End(func(session uint64, stream bool) bool { return stream && sessions[session] })
	}
}

// tags returns the set of tags that the engine connections of the sessions carry.
func tags(of []ID) map[uint64]bool {
	out := make(map[uint64]bool, len(of))
	for _, id := range of {
		out[id.Tag()] = true
	}
	return out
}

// FinishTimeout is how long the requests of an ended session get to finish.
const FinishTimeout = 10 * time.Second

// EndOverdue aborts the requests of sessions that ended at least FinishTimeout ago.
func (o *Owner) EndOverdue(now time.Time) {
	for _, over := range o.closing.due(now) {
		if !o.table.IsOn(over.session, over.engine) { // a session derived from a client key may have reopened with the same ID
			over.engine.Pool.End(func(session uint64, _ bool) bool { return session == over.session.Tag() })
		}
	}
}

// closingSessions holds the sessions that were closed with requests in progress, and the deadlines for those requests. The zero value
// is empty.
type closingSessions struct {
	mu sync.Mutex
	by map[*Session]time.Time
}

func (l *closingSessions) add(of *Session, by time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.by == nil {
		l.by = map[*Session]time.Time{}
	}
	l.by[of] = by
}

// due removes and returns the sessions whose deadline has passed.
func (l *closingSessions) due(now time.Time) []location {
	l.mu.Lock()
	defer l.mu.Unlock()
	var out []location
	for of, by := range l.by {
		if !now.Before(by) {
			delete(l.by, of)
			out = append(out, location{of.ID, of.Engine})
		}
	}
	return out
}

// unfinished counts the closed sessions of an engine that still have requests in progress.
func (l *closingSessions) unfinished(e *LocalEngine, t *table) (n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for r := range l.by {
		s := t.shard(r.ID)
		if s.mu.Lock(); r.Engine == e && r.inFlight > 0 {
			n++
		}
		s.mu.Unlock()
	}
	return n
}

// Socket is an open WebSocket that can be told to close.
type Socket interface {
	Shutdown(code uint16, grace time.Duration)
}

// CloseServiceRestart is the close code that tells a WebSocket's client to reconnect (IANA's registry). A stopping door uses it too,
// because clients such as JupyterLab take 1001, "going away", as final.
const CloseServiceRestart = 1012

// CloseGrace is how long a WebSocket gets to finish its current frame.
const CloseGrace = 5 * time.Second

// CloseSockets starts closing the WebSockets with the given close code.
func CloseSockets(all []Socket, code uint16) {
	for _, w := range all {
		w.Shutdown(code, CloseGrace)
	}
}
