package session

import (
	"time"

	"github.com/ushercluster/usher/agent/door/affinity"
	"github.com/ushercluster/usher/agent/door/ending"
	"github.com/ushercluster/usher/fsm/peer"
)

// The owner keeps a trace of each session that may hold a user's work. The trace outlives a session that expires, whose user signs
// out, or whose engine dies, because that may keep the work on its disk. It is deleted if the session is closed or moved.

// TraceState is the state of the trace on which a claim relies. "" means that it relies on none.
type TraceState string

// The states of a trace. The values are part of the protocol between agents.
const (
	// TraceOpen comes with OpenKey. It never opens a session, except to adopt one that was open when the agent stopped.
	TraceOpen TraceState = "open"
	// TraceExpired opens a session on the engine of an earlier one.
	TraceExpired TraceState = "expired"
	// TraceReplaced is like TraceExpired for a browser that has lost the cookie of an open session. Even a draining engine takes it back,
	// because the drain is waiting for that user.
	TraceReplaced TraceState = "replaced"
)

// Returns reports whether the state opens a session on the engine of an earlier one.
func (s TraceState) Returns() bool { return s == TraceExpired || s == TraceReplaced }

// maxKeyed is the number of sessions with client keys beyond which the idle ones expire early. They keep their traces, so their
// clients lose nothing, and clients that invent keys cannot fill the table.
const maxKeyed = 1 << 16

// Found is a trace as its owner reports it to a door. Agents exchange it as JSON.
type Found struct {
	Engine  peer.EngineID `json:"engine"`
	Session string        `json:"session,omitempty"` // the session that the name is a link to
	Opened  int64         `json:"opened"`            // Unix nanoseconds
	Used    int64         `json:"used"`              // Unix nanoseconds
	Open    bool          `json:"open,omitempty"`
	Accepts bool          `json:"accepts,omitempty"` // the engine would open a new session for the user
	// ManyDevices means that the name, if it is a user's, has too many devices on the engine to lead another one there.
	ManyDevices bool `json:"shared,omitempty"`
	// Copy means that the engine is shared, and that the session was last used through another node.
	Copy bool `json:"copy,omitempty"`
	// Starting means that the owner cannot tell yet whether the engine would. The door must ask again.
	Starting bool `json:"starting,omitempty"`
}

// Starter is an Engine that can tell whether its first health probe is still pending.
type Starter interface {
	Starting() bool
}

// Restarter is an Engine that can tell whether it has died so recently that its users wait for it.
type Restarter interface {
	Restarting() bool
}

func (e *LocalEngine) restarting() bool {
	r, canTell := e.Engine.(Restarter)
	return canTell && r.Restarting()
}

// Find returns the trace with the given name, or nil. replace means that the session's browser has lost its cookie. If the session is
// idle, it then expires rather than give its user two places on a full engine.
func (o *Owner) Find(name affinity.Name, replace bool) *Found {
	t, ok := o.traces.Find(name)
	incomplete := o.incomplete.Load() // before the engines, which are completed first
	e := o.Engines()[t.Engine]
	if ok && e == nil && incomplete {
		return &Found{Engine: peer.MakeEngineID(o.cfg.Self, t.Engine), Starting: true}
	}
	if !ok || e == nil {
		return nil
	}
	if replace && t.Open && o.isFull(e) {
		o.table.expireIdle(name, o.cfg.Now().UnixNano())
	}
	state := TraceExpired
	if replace && t.Open {
		state = TraceReplaced
	}
	f := &Found{Engine: e.ID, Opened: t.Opened, Used: o.wallTime(t.Used.UnixNano()).UnixNano(), Open: t.Open, Accepts: o.accepts(e, state)}
	f.Copy = t.Copy
	if t.Session != (ID{}) {
		f.Session = ID(t.Session).String()
		f.ManyDevices = e.hasManyDevices(name, o.cfg.Now())
	}
	s, canTell := e.Engine.(Starter)
	f.Starting = !f.Accepts && (o.cfg.Assigned(e.ID) == "" || canTell && s.Starting())
	return f
}

// accepts reports whether an engine would open a session for a user who returns to it. A busy or full engine does, because waiting
// is better than losing the work. So does one that may be restarting.
func (o *Owner) accepts(e *LocalEngine, trace TraceState) bool {
	switch reason := o.closed(e, trace); {
	case reason == RefusedDead:
		f := o.dead(e)
		return f == nil || f.DeadFor < o.cfg.Limits(e.Name()).FailAfter
	case reason == "" || reason == RefusedUnhealthy && e.Busy():
		return !o.circuitOpen(e)
	}
	return false
}

// isFull reports whether an engine has no room for a new user.
func (o *Owner) isFull(e *LocalEngine) bool {
	limit := o.ownLimit(e)
	return limit != 0 && e.count() >= limit
}

// expireIdle ends the session with the given trace, unless it has a request or a WebSocket.
func (t *table) expireIdle(name affinity.Name, now int64) {
	t.each(func(r *Session) {
		if s := t.shard(r.ID); !r.inUse() && affinity.OfSession(r.ID) == name {
			t.ended(s, r, ending.Idle)
			t.expireTrace(r, now)
		}
	})
}

func (t *table) takeUnlinked() map[string]bool {
	users := map[string]bool{}
	t.unlinked.Range(func(user, _ any) bool {
		users[user.(string)] = true
		t.unlinked.Delete(user)
		return true
	})
	return users
}

// resume checks a claim that relies on an open trace, for a session that is not in the table. It completes the claim, or returns false.
// ended says that this node has seen the session end.
func (o *Owner) resume(c *Claim, ended bool) bool {
	t, ok := o.traces.Find(affinity.OfSession(c.Session))
	if !ok && o.routes().Has(c.Engine) { // The door may have found the trace at another node, whose copy has not arrived yet.
		return !ended
	}
	c.Age = max(o.cfg.Wall().Sub(time.Unix(0, t.Opened)), 0)
	return ok && t.Open && t.Engine == c.Engine
}

// Learn makes key, the session ID that a door derives from a client key, lead to the lease's session.
func (l *Lease) Learn(key ID) {
	if l.Transient || key == l.Session.ID {
		return
	}
	s, r := l.o.table.shard(l.Session.ID), l.Session
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.rows[r.ID] != r {
		return
	}
	if l.fresh { // the request had no cookie, so its client keeps the key instead
		r.flags, r.choice.opening = r.flags&^flagOnTrial, openingOf(OpenKey)
	}
	l.o.traces.Link(affinity.OfSession(key), r.ID, r.Engine.Name(), affinity.Used)
}

// RefreshTraces records the last use of all sessions. Call it before the agent stops.
func (o *Owner) RefreshTraces() {
	now := o.cfg.Now().UnixNano()
	o.table.each(func(r *Session) { o.table.refreshTrace(r, o.cfg.Limits(r.Engine.Name()), now, 0) })
}

// linkUser makes the name of a session's user lead to the session.
func (o *Owner) linkUser(r *Session) {
	set, s := o.cfg.Limits(r.Engine.Name()), o.table.shard(r.ID)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.rows[r.ID] == r {
		o.table.linkUser(r, set)
	}
}

// TraceLives returns for how long the traces of an application apply.
func (l Limits) TraceLives() affinity.Lives {
	idle, life := l.IdleTimeout, l.MaxLife
	for _, d := range l.IdleByDocument {
		idle = max(idle, d.Limit)
	}
	for _, d := range l.LifeByDocument {
		life = max(life, d.Limit)
	}
	expired := max(l.Affinity, l.IdleTimeout)
	// A link is used only when a door looks it up, and a stream may keep its session active for a whole life without that.
	return affinity.Lives{Open: idle + 2*l.refreshEvery(), Expired: expired, Link: expired + life}
}

// refreshEvery returns how far the last use in a trace may lag behind its open session. The fast path does not update traces.
func (l Limits) refreshEvery() time.Duration {
	return min(max(l.IdleTimeout/4, time.Second), time.Minute)
}

// The callers of the functions below hold the lock of the session's shard.

// trace records the first trace of a session.
func (t *table) trace(r *Session, now int64) {
	existed := t.putTrace(r, now, true, !r.adopted)
	if existed && r.flags&flagInherited == 0 {
		r.flags |= flagReturning
	}
}

func (t *table) putTrace(r *Session, now int64, open, reopened bool) (existed bool) {
	used, worth := r.seen, affinity.UsedOnce
	if r.traced = now; r.inFlight > 0 {
		used = now
	}
	if r.user != "" && !r.keyed() {
		worth = affinity.Identified
	} else if r.requests > 1 {
		worth = affinity.Used
	}
	trace := affinity.Trace{Engine: r.Engine.Name(), Used: time.Unix(0, used), Open: open, Worth: worth}
	return t.traces.Put(affinity.OfSession(r.ID), trace, reopened)
}

// refreshTrace records a transient session that has been used again, or the last use of one whose trace is older than every.
func (t *table) refreshTrace(r *Session, set Limits, now int64, every time.Duration) {
	switch {
	case r.flags&flagGuest != 0, r.closing:
		return
	case r.traced == 0 && r.requests+uint64(r.inFlight) > 1: //nolint:gosec // inFlight is not negative
		t.trace(r, now)
	case r.traced != 0 && now-r.traced >= int64(every) && (r.seen > r.traced || r.inFlight > 0):
		t.putTrace(r, now, true, false)
	default:
		return
	}
	t.linkUser(r, set)
}

// linkUser does nothing for a program, whose sessions are independent of its user's browsers.
func (t *table) linkUser(r *Session, set Limits) {
	if set.Affinity == 0 || r.user == "" || r.keyed() || r.traced == 0 {
		return
	}
	document := ""
	if len(r.documents) > 0 {
		document = r.documents[0]
	}
	t.traces.Link(set.userLink(r.user, document), r.ID, r.Engine.Name(), affinity.Identified)
}

// expireTrace records that a session has ended although its engine may still have the work.
func (t *table) expireTrace(r *Session, now int64) {
	if r.flags&flagGuest == 0 {
		t.putTrace(r, now, false, false)
	}
}

// undoTrace handles a session that ends without having been used. It must not cost a returning user the earlier trace.
func (t *table) undoTrace(r *Session) {
	switch {
	case r.adopted: // the session still exists, and its next request adopts it again
	case r.flags&flagReturning != 0:
		t.expireTrace(r, r.seen)
	case r.traced != 0:
		t.deleteTrace(r)
	}
}

// deleteTrace spares a trace that already names the shared engine to which the session has moved.
func (t *table) deleteTrace(r *Session) { t.traces.Delete(affinity.OfSession(r.ID), r.Engine.Name()) }

func (r *Session) keyed() bool { return r.choice.export().Keyed }
