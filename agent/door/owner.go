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

// opening says how a session comes to be open; "" means that it should be already.
type opening string

const (
	openNew  opening = "new"
	openMove opening = "move" // its engine or owner was lost
	openKey  opening = "key"  // named by a client's key: open if it is not
)

// claim is what a request tells the owner of its session.
type claim struct {
	session   SessionID
	engine    string // name, of the owner's
	open      opening
	age       time.Duration // of the session
	document  string
	user      string // "" for nobody that is known
	pass      passMark
	client    netip.Addr
	door      string // node name of the door where the user arrived
	movedFrom string // node name
	left      departure
	moves     uint16      // of the session, this one included; with openMove
	attempt   moveAttempt // by which an operator moves it here
	decided   stamp       // by that door; 0 when the engine was not chosen just now
	siblings  string      // see noteSiblings
	from      peer.ID     // the agent that sent the claim; it does not travel
	visit     visit       // see look; it does not travel
	fetches   bool        // likewise
}

// owner keeps the sessions of the engines beside this agent. It alone counts them.
type owner struct {
	engines  map[string]*ownedEngine
	table    *table
	admit    Admit
	state    func(peer.EngineID) peer.State // of an engine, with its node's
	settings func() *Settings
	now      func() time.Time
	choose   func(e peer.EngineID, how opening, document string) choice
}

// lease is one request under way at an engine beside this agent. end or cancel must be called once.
type lease struct {
	o      *owner
	e      *ownedEngine
	row    *row
	permit circuit.Permit // at the engine; whoever ends the lease has judged it
	// opened says that this request opened the session, fresh that nobody had it before.
	opened, fresh bool
	// answered says that the engine has, be it with a fault.
	answered bool
	// passing says that the session is not to stay, unless others use it by now.
	passing bool
	// seatDue says that the session has no seat yet, and needs one unless the engine has nothing for it.
	seatDue bool
}

func (l *lease) end() {
	now := l.o.now().UnixNano()
	if l.o.table.leave(l.row, now, l.answered); l.passing {
		l.o.table.dismiss(l.row)
	}
}

// cancel is end for a request that no engine has seen.
func (l *lease) cancel() {
	if l.opened {
		l.o.table.cancel(l.row, l.fresh)
		return
	}
	l.end()
}

// beginRequest counts a request in and opens its session where the claim says so. A
// session that should be open and is unknown was opened before this agent was
// restarted: it is adopted, for its engine may still have it. Where users sign in, only by the user whose it is.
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
		if r, f = o.open(ctx, e, c); f != nil { // it was not asked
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

// noteVisit notes what the request that opens a session says of it: the door and the owner each do so.
func (c *claim) noteVisit(r *request) {
	if c.open == openNew || c.open == openKey {
		c.visit, c.fetches = r.visit(), r.fetches()
	}
}

// passes reports whether the session ends with the answer. One that a client's key names may be anybody's.
func (c *claim) passes() bool { return c.open == openNew && c.visit != stays }

// seatedLater reports whether the engine is asked before a seat is taken: a document may not exist, and a user's seat for
// it would be one for good.
func (c *claim) seatedLater() bool {
	return (c.open == openNew || c.open == openKey) && c.fetches && c.document != ""
}

// admitted asks whether the session may open. With only it takes no seat, and says what is known.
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

// dead returns a failure that says since when an engine has been dead, or nil when it is not. It
// also resets the circuit: what starts in place of a dead engine is another process.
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
	limit := 0 // what is adopted is there already, full or not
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

// tooOld reports whether a session of that age is over. The age is what a door makes of its
// own clock and of that of whichever door opened the session, either of which may be wrong: so
// it is asked only for sessions that are not known here.
func (o *owner) tooOld(c claim) bool {
	set := &o.settings().OfEngine(c.engine).Session
	life := set.MaxLife
	if c.document != "" {
		life = pickLimit(set.LifeByDocument, c.document, life)
	}
	return life > 0 && c.age > life
}

// closed says why an engine opens no sessions, or "".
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

// sessions counts those of all engines.
func (o *owner) sessions() int {
	n := 0
	for _, e := range o.engines {
		e.mu.Lock()
		n += e.sessions
		e.mu.Unlock()
	}
	return n
}

// limit is the most sessions that an engine may hold, 0 for any number.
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
			e.pool.End(func(_ uint64, stream bool) bool { return stream }) // one that stops may go on with them, and no sign-out would find them
		}
	}
	return over
}

// asking is a door with what it has decided itself.
type asking struct {
	door  peer.ID
	since stamp // later decisions it counts itself
	busy  bool  // it takes a busy engine: no other is left
}

// offer answers another door, or this one, that asks for a place: it keeps one
// where it says yes. known is what the newest report says of the machine.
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

// release gives back a place that was kept for a session at an engine.
func (o *owner) release(id SessionID, name string) {
	if e := o.engines[name]; e != nil {
		e.release(id)
	}
}
