package door

import (
	"context"
	"errors"
	"net/netip"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/door/circuit"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

// opening says why a request opens a session. "" means that the session should already be open.
type opening string

const (
	openNew  opening = "new"
	openMove opening = "move" // its engine or owner was lost
	openKey  opening = "key"  // derived from a client key: open it unless it exists
)

// claim is the description of a session that a door sends to the owner with each request.
type claim struct {
	session   SessionID
	engine    string // name of the owner's engine
	open      opening
	age       time.Duration
	document  string
	user      string // "" for an anonymous user
	pass      passMark
	client    netip.Addr
	door      string // node name of the door where the user arrived
	movedFrom string // node name
	left      departure
	moves     uint16      // with openMove: the number of moves, including this one
	attempt   moveAttempt // set if an operator is moving the session here
	decided   stamp       // when the door chose the engine; 0 if it was not chosen for this request
	siblings  string      // IDs of the browser's other sessions, separated by spaces
	from      peer.ID     // the agent that sent the claim; not transmitted
	visit     visit       // derived from the request; not transmitted
	fetches   bool        // the request is a plain GET; not transmitted
}

// owner manages the sessions of the local engines. No other agent counts them.
type owner struct {
	engines  map[string]*ownedEngine
	table    *table
	admit    Admit
	state    func(peer.EngineID) peer.State // of an engine, with its node's
	settings func() *Settings
	now      func() time.Time
	choose   func(e peer.EngineID, how opening, document string) choice
}

// lease represents one request in progress on a local engine. The caller must end or cancel it exactly once.
type lease struct {
	o      *owner
	e      *ownedEngine
	row    *row
	permit circuit.Permit // from the circuit breaker; report the outcome before ending the lease
	// opened means that this request opened the session here, and fresh that the session did not exist anywhere before.
	opened, fresh bool
	// answered means that the engine has responded, even if with an error status.
	answered bool
	// passing means that the session ends with this request, unless other requests have used it.
	passing bool
	// seatDue means that the session still needs a seat, unless the engine responds with 404 or 410.
	seatDue bool
}

func (l *lease) end() {
	now := l.o.now().UnixNano()
	if l.o.table.leave(l.row, now, l.answered); l.passing {
		l.o.table.dismiss(l.row)
	}
}

// cancel ends the lease of a request that no engine has seen.
func (l *lease) cancel() {
	if l.opened {
		l.o.table.cancel(l.row, l.fresh)
		return
	}
	l.end()
}

// beginRequest registers a request with its session, and opens the session if the claim says so. A session that should be open but
// is unknown predates a restart of this agent. It is adopted, because the engine may still have it. If users sign in, only the
// session's own user can cause that.
func (o *owner) beginRequest(ctx context.Context, c claim) (*lease, *failure) {
	e := o.engines[c.engine]
	if e == nil {
		return nil, refused(refusedNotHere)
	}
	if f := o.dead(e); f != nil {
		return nil, f
	}
	if to := o.table.settle(stay{c.session, e}, &c); to != "" {
		return nil, movedOn(to)
	}
	now := o.now().UnixNano()
	r, ended, foreign := o.table.enter(c.session, e, c.user, c.pass, now)
	if foreign {
		return nil, refused(refusedOtherUser)
	}
	opened := r == nil
	if opened {
		if to := o.table.successor(stay{c.session, e}, c.arrival()); to != "" {
			return nil, movedOn(to)
		}
	}
	if opened && ended && c.open == "" {
		return nil, refused(refusedEnded)
	}
	ask := o.enterCircuit
	if opened && c.open != "" {
		ask = o.enterCircuitToOpen
	}
	permit, f := ask(e)
	switch {
	case f != nil && !opened:
		o.table.leave(r, now, false)
	case f == nil && opened:
		if r, f = o.open(ctx, e, c); f != nil { // return the permit, because the engine was not contacted
			e.circuit.Done(permit, circuit.Unclear, circuit.Session(c.session), o.now(), o.settings().Place.Circuit)
		}
	}
	if f != nil {
		return nil, f
	}
	o.table.note(r, c.document, c.client)
	o.table.arrived(r, c, now)
	fresh := opened && (c.open == openNew || c.open == openKey)
	return &lease{o: o, e: e, row: r, permit: permit, opened: opened, fresh: fresh, passing: fresh && c.passes(), seatDue: opened && c.seatedLater()}, nil
}

// noteVisit records in the claim what kind of session the request needs. The entry door and the owner each compute this.
func (c *claim) noteVisit(r *request) {
	if c.open == openNew || c.open == openKey {
		c.visit, c.fetches = r.visit(), r.fetches()
	}
}

// passes reports whether the session ends with the response. A session derived from a client key never does, because other requests
// may share it.
func (c *claim) passes() bool { return c.open == openNew && c.visit != stays }

// seatedLater reports whether the seat is taken only after the engine has responded. The document may not exist, and a user's seat
// for it would be permanent.
func (c *claim) seatedLater() bool {
	return (c.open == openNew || c.open == openKey) && c.fetches && c.document != ""
}

// admitted asks Admit whether the session may open. If only is true, it checks for a seat without taking one.
func (o *owner) admitted(ctx context.Context, e *ownedEngine, c claim, only bool) *failure {
	if o.admit == nil || c.passes() && c.visit == asksOnly {
		return nil
	}
	err := o.admit(ctx, Opening{
		Session: c.session, Engine: e.id, Document: c.document, Client: c.client.String(), User: c.user,
		Known: c.open == "" || c.open == openMove, AskOnly: only, Siblings: c.siblingIDs(),
	})
	if err == nil {
		return nil
	}
	f := &failure{refused: refusedNoSeat, err: err}
	errors.As(err, &f.seat)
	return f
}

// dead returns a failure that says how long the engine has been dead, or nil if it is alive. It also resets a dead engine's circuit
// breaker, because the replacement will be a new process.
func (o *owner) dead(e *ownedEngine) *failure {
	health, since := e.Health()
	if health != peer.Dead {
		return nil
	}
	e.circuit.Reset()
	return &failure{refused: refusedDead, deadFor: o.now().Sub(since)}
}

func (o *owner) open(ctx context.Context, e *ownedEngine, c claim) (*row, *failure) {
	if c.open != openNew && c.open != openKey {
		switch {
		case o.settings().OfEngine(c.engine).SignIn != nil && c.session != c.session.ownedBy(c.user):
			return nil, refused(refusedOtherUser)
		case o.tooOld(c):
			return nil, refused(refusedEnded)
		}
	}
	limit := 0 // an adopted session is already on the engine, so no limit applies
	if c.open != "" {
		// A door sends a session to a busy engine only where there is no other.
		if reason := o.closed(e); reason != "" && (reason != refusedUnhealthy || !e.Busy()) {
			return nil, refused(reason)
		}
		if !c.passes() || c.visit != asksOnly {
			limit = o.limit(e)
		}
	}
	if !e.reserve(c.session, limit, o.now().UnixNano()) {
		return nil, refused(refusedFull)
	}
	defer e.release(c.session)
	if f := o.admitted(ctx, e, c, c.seatedLater()); f != nil {
		return nil, f
	}
	now := o.now().UnixNano()
	fresh := &row{id: c.session, engine: e, door: c.from, decided: c.decided, created: now - int64(c.age), seen: now, addr: c.client, user: strings.Clone(c.user)}
	fresh.choice = o.choose(e.id, c.open, c.document)
	fresh.onTrial = c.open == openNew && c.fetches && c.user == ""
	fresh.notePass(c.pass)
	if fresh.moves = c.moves; c.left.from != "" {
		fresh.origin = &origin{c.left, now, c.taken()}
	}
	r, to := o.table.open(fresh, &c, now)
	switch {
	case to != "":
		return nil, movedOn(to)
	case r == nil:
		return nil, refused(refusedOtherUser)
	}
	return r, nil
}

// tooOld reports whether the claimed age exceeds the session's lifetime. The age depends on the clocks of two doors, either of
// which may be wrong, so it is used only for sessions that this owner does not know.
func (o *owner) tooOld(c claim) bool {
	set := &o.settings().OfEngine(c.engine).Session
	life := set.MaxLife
	if c.document != "" {
		life = pickLimit(set.LifeByDocument, c.document, life)
	}
	return life > 0 && c.age > life
}

// closed returns why an engine refuses new sessions, or "" if it accepts them.
func (o *owner) closed(e *ownedEngine) refusal {
	health, _ := e.Health()
	switch {
	case o.state(e.id) != peer.StateActive:
		return refusedDraining
	case health == peer.Dead:
		return refusedDead
	case health != peer.Healthy:
		return refusedUnhealthy
	}
	return ""
}

// sessions returns the number of sessions on all local engines.
func (o *owner) sessions() int {
	n := 0
	for _, e := range o.engines {
		e.mu.Lock()
		n += e.sessions
		e.mu.Unlock()
	}
	return n
}

// limit returns the maximum number of sessions for an engine, or 0 for no limit.
func (o *owner) limit(e *ownedEngine) int {
	own, all := e.MaxSessions(), o.settings().OfEngine(e.Name()).Place.MaxSessionsPerEngine
	if own > 0 && (all == 0 || own < all) {
		return own
	}
	return all
}

// forget drops the sessions of engines that have been dead for engine.fail_after, whose users are
// now sent elsewhere. It ends their event streams, and returns the WebSockets to close.
func (o *owner) forget() []socket {
	var over []socket
	for _, e := range o.engines {
		if f := o.dead(e); f != nil && f.deadFor >= o.settings().OfEngine(e.Name()).Place.FailAfter {
			over = append(over, o.table.drop(e)...)
			// A stopping engine may keep its streams open, and a sign-out could no longer find them.
			e.pool.End(func(_ uint64, stream bool) bool { return stream })
		}
	}
	return over
}

// asking describes the door that sends a placement query.
type asking struct {
	door  peer.ID
	since stamp // the door itself counts the sessions that it placed after this time
	busy  bool  // a busy engine is acceptable, because no other is left
}

// offer responds to a placement query from any door, including this one. If it accepts the session, it makes a reservation. known
// is the load in the latest report.
func (o *owner) offer(id SessionID, name string, known placement.Load, by asking) placement.Answer {
	e := o.engines[name]
	if e == nil {
		return placement.Answer{Reason: placement.NodeUnknown}
	}
	a := placement.Answer{Engine: e.id, Load: known}
	now := o.now().UnixNano()
	reason := o.closed(e)
	if reason == refusedUnhealthy && by.busy && e.Busy() {
		reason = ""
	}
	switch reason {
	case refusedDraining:
		a.Reason = placement.NodeDraining
	case refusedDead:
		a.Reason = placement.Dead
	case refusedUnhealthy:
		a.Reason = placement.Unhealthy
	case "":
		if o.circuitOpen(e) {
			a.Reason = placement.CircuitOpen
			break
		}
		settled, recent := e.settled(by.door, by.since, now)
		a.Load.Sessions, a.Load.Usage.Work = settled, e.work.Read(now)
		a.Load.Usage.Fresh = max(0, a.Load.Usage.Fresh-1000*recent)
		if a.OK = e.reserve(id, o.limit(e), now); !a.OK {
			a.Reason = placement.Full
		}
	}
	return a
}

// release cancels a session's reservation on the named engine.
func (o *owner) release(id SessionID, name string) {
	if e := o.engines[name]; e != nil {
		e.release(id)
	}
}
