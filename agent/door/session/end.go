package session

import (
	"net/netip"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/door/ending"
)

// Limits are the settings of an application that apply to its sessions.
type Limits struct {
	IdleTimeout, MaxLife           time.Duration   // 0 for no limit
	IdleByDocument, LifeByDocument []DocumentLimit // overrides; the first match applies
	SocketLife                     time.Duration   // replaces a shorter MaxLife once the session has had a WebSocket
	Affinity                       time.Duration   // how long the trace of an ended session applies, if that exceeds IdleTimeout
	PerDocument                    bool            // a browser has a session for each document
	MaxSessions                    int             // per engine; 0 for no limit
	FailAfter                      time.Duration   // how long the sessions of a dead engine are kept
	HeadTimeout                    time.Duration   // how long an engine may take to respond
	SignIn                         bool            // users sign in at the door, so session IDs are bound to them
	SaveEvery                      time.Duration   // how often states are saved; 0 for never
	Application                    string          // its name
}

// PageLife returns the lifetime of a session that has a WebSocket and the given documents, or 0 for no limit.
func (l Limits) PageLife(documents []string) time.Duration {
	return l.cached().of(documents).socketLife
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
type sessionLimit struct {
	idle, life time.Duration
	socketLife time.Duration // replaces life once the session has had a WebSocket
}

// usual returns the limits of a document that has none of its own.
func (l *Limits) usual() sessionLimit {
	if l.MaxLife == 0 {
		return sessionLimit{idle: l.IdleTimeout}
	}
	return sessionLimit{l.IdleTimeout, l.MaxLife, max(l.MaxLife, l.SocketLife)}
}

// of returns the limits for a session with the given documents. It uses the longest of their limits, so that one document's limit
// does not end the work on another.
func (l *sessionLimits) of(documents []string) sessionLimit {
	if len(documents) == 0 || len(l.set.IdleByDocument)+len(l.set.LifeByDocument) == 0 {
		return l.set.usual()
	}
	longest := l.forDocument(documents[0])
	for _, d := range documents[1:] {
		other := l.forDocument(d)
		longest = sessionLimit{
			longer(longest.idle, other.idle), longer(longest.life, other.life), longer(longest.socketLife, other.socketLife),
		}
	}
	return longest
}

func (l *sessionLimits) forDocument(document string) sessionLimit {
	if k, ok := l.known[document]; ok {
		return k
	}
	usual := l.set.usual()
	k := sessionLimit{
		idle:       pickLimit(l.set.IdleByDocument, document, usual.idle),
		life:       pickLimit(l.set.LifeByDocument, document, usual.life),
		socketLife: pickLimit(l.set.LifeByDocument, document, usual.socketLife),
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
	o.dropRerouted()
	o.disconnect(o.table.sweep(now.UnixNano(), o.cfg.Limits))
	o.countRerouted()
}

// End ends a local session and reports whether it existed. Its WebSockets and event streams are closed, other requests get
// FinishTimeout to finish, and its cookie then opens a new session. A user who was signed out returns to the same engine.
func (o *Owner) End(id ID, why ending.Reason) bool {
	open, existed := o.table.end(id, why, o.cfg.Now().UnixNano())
	o.interrupt(open)
	return existed
}

// interrupt ends the WebSockets and event streams of a removed session, and sets a deadline for its other requests.
func (o *Owner) interrupt(open []cut) {
	o.disconnect(open)
	for _, c := range open {
		if c.requests > 0 {
			o.closing.add(c.row, o.cfg.Now().Add(FinishTimeout))
		}
	}
}

// Evict drops the sessions of a removed engine, so that they can continue elsewhere, and ends their WebSockets and event streams.
func (o *Owner) Evict(e *LocalEngine) { o.disconnect(o.table.drop(e, ending.EngineRemoved, false)) }

// EndConnections ends the WebSockets and event streams of the sessions that isOver selects. The sessions stay open.
func (o *Owner) EndConnections(why ending.Reason, isOver func(engine string, client netip.Addr) bool) {
	var open []cut
	o.table.each(func(r *Session) {
		if r.inUse() && isOver(r.Engine.Name(), r.addr) {
			open = append(open, r.cuts(why)...)
		}
	})
	o.disconnect(open)
}

// EndSignIns ends the sessions of users who have signed out. For expired sign-ins, it ends only the WebSockets and event streams.
// It returns the sign-ins that a provider's logout has ended but whose IDs are not revoked yet, with their user names.
func (o *Owner) EndSignIns(outs *pass.SignOuts) map[uint64]string {
	now := o.cfg.Wall().Unix()
	var open []cut
	out := map[ID]ending.Reason{}
	browsers := map[uint64]string{} // user names by sign-in ID
	o.table.each(func(r *Session) {
		switch m := r.signIn; {
		case m == nil:
		case m.SignedOut(outs, r.user):
			out[r.ID] = m.WhySignedOut(outs)
			// The provider has logged out this particular browser, but the cookie's ID is not revoked yet.
			if outs.LoggedOut(pass.Origin{Session: m.Origin.Session}, m.Revision) && !outs.Ended(m.ID, r.user, m.Revision) {
				browsers[m.ID] = r.user
			}
		case now < m.Until:
		case m.Revision != ProgramRevision:
			open = append(open, r.cuts(ending.SignInExpired)...)
		case now >= r.tokenEnds:
			open = append(open, r.cuts(ending.TokenExpired)...)
		}
	})
	for id, why := range out {
		o.End(id, why)
	}
	o.disconnect(open)
	return browsers
}

// RenewToken records that a request of the session had a token of user that expires at ends, in Unix seconds. It returns the latest
// expiry that the session has seen, or 0 if the user has no such session here.
func (t *table) RenewToken(id ID, user string, ends int64) int64 {
	s := t.shard(id)
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.rows[id]
	if r == nil || r.user != user {
		return 0
	}
	r.tokenEnds = max(r.tokenEnds, ends)
	return r.tokenEnds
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
		s.mu.Lock()
		if r.Engine == e && r.inFlight > 0 {
			n++
		}
		s.mu.Unlock()
	}
	return n
}
