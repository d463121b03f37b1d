// Package session tracks the sessions on an agent's own engines.
//
// The Owner decides whether a session may open, counts its requests, and ends it. A door describes the session of each request
// in a Claim, whether that door is local or remote. The owner returns a Lease for the request, or a Failure:
//
//	Offer ─► reservation ─► BeginRequest ─► open session ─► End, Expire, EndSignIns or HandOver
//
// An ended session leaves a trace, by which its user returns to the same engine; see Owner.Find.
//
// The door's fast path skips claims and leases for sessions that are already open. It calls EnterKnown and Leave, which
// do not allocate.
package session

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/door/affinity"
	"github.com/ushercluster/usher/agent/door/circuit"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/agent/placement/routes"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm/peer"
)

// Opening describes a session that is about to open on a local engine.
type Opening struct {
	Session  ID
	Engine   peer.EngineID
	Document string // "" when the request names none
	Client   string // the user's address
	User     string // "" for an anonymous user
	// Known says that the session existed before: it moved here from a lost engine,
	// or this agent was restarted. It must not cost a second seat.
	Known bool
	// AskOnly checks whether a seat appears to be available, without taking it. The call is repeated without AskOnly after the
	// engine has responded.
	AskOnly bool
	// Siblings are the other sessions whose cookies the browser sent. They are set only for identified users and their guests.
	Siblings []ID
}

// Admit decides whether a session may open. An error refuses the session with status 402. Admit may block until ctx is done. It can
// be called more than once for a session and must then return the same result.
type Admit func(context.Context, Opening) error

// Over is called when a local session ends permanently, but not when it moves or loses its engine. unused means that the session
// never really began: no engine saw it, or the engine had no content for it. Over is called under a lock, so it must not block or
// call the door.
type Over func(id ID, engine peer.EngineID, unused bool)

// Config configures an Owner. Admit, Over, Ended and Doubt may be nil. All functions must be safe for concurrent use.
type Config struct {
	Self    peer.ID
	Engines []Engine
	NewPool func(Engine) *upstream.Pool

	Limits  func(engine string) Limits // the current limits of the engine's application
	Circuit func() circuit.Settings
	State   func(peer.EngineID) peer.State // combines the states of the engine and its node
	// Assigned is like State for a returning user: it ignores a stop of the agent and a drain that still waits, and returns ""
	// until the cluster is known.
	Assigned func(peer.EngineID) peer.State
	Traces   *affinity.Store
	Routes   func() routes.Table // may be nil
	// Alternatives describes the engines that are available when a session opens on e. It leaves Adopted, Moved and Keyed unset.
	Alternatives func(e peer.EngineID, document string) Choice
	SignOuts     func() *pass.SignOuts

	Admit Admit
	Over  Over
	// Ended is called when the owner ends a session or an event stream. Like Over, it may be called under a lock.
	Ended func(Ending)
	// Doubt is called if an engine's failures may be the fault of their requests; see circuit.Doubted. It must not block.
	Doubt func(*LocalEngine)

	Now  func() time.Time // a monotonic clock
	Wall func() time.Time // the wall clock, for the times in Info
	Log  zerolog.Logger
}

// Owner manages the sessions of the local engines. No other agent counts them. It is safe for concurrent use.
type Owner struct {
	*table
	engines atomic.Pointer[map[string]*LocalEngine]

	incomplete atomic.Bool // see SetIncomplete

	cfg     Config
	closing closingSessions
	holds   sync.Map // maps each held *Session to a channel that is closed when the hold ends
}

// NewOwner returns an owner without sessions. The caller must close the engines' pools when it is done.
func NewOwner(cfg Config) *Owner {
	o := &Owner{table: newTable(cfg.Over, cfg.Traces), cfg: cfg}
	o.table.signOuts = cfg.SignOuts
	if cfg.Ended != nil {
		o.table.report = cfg.Ended
	}
	o.engines.Store(&map[string]*LocalEngine{})
	o.SetEngines(cfg.Engines)
	return o
}

// Engines returns the local engines by name. The caller must not modify the map.
func (o *Owner) Engines() map[string]*LocalEngine { return *o.engines.Load() }

// SetEngines replaces the local engines. An engine that is equal (==) to a current one keeps its sessions. The caller must evict the
// removed engines and close their pools. Calls must not overlap.
func (o *Owner) SetEngines(all []Engine) (removed []*LocalEngine) {
	before, after := o.Engines(), map[string]*LocalEngine{}
	for _, e := range all {
		local := before[e.Name()]
		if local == nil || local.Engine != e {
			local = &LocalEngine{
				Engine: e, ID: peer.MakeEngineID(o.cfg.Self, e.Name()), Pool: o.cfg.NewPool(e), limits: o.cfg.Limits,
				reserved: map[ID]int64{}, documents: map[string]*openDocument{},
			}
		}
		after[e.Name()] = local
	}
	o.engines.Store(&after)
	for name, e := range before {
		if after[name] != e {
			removed = append(removed, e)
		}
	}
	return removed
}

// SetIncomplete says whether engines may be missing because the agent has not yet learned of them since its start.
func (o *Owner) SetIncomplete(on bool) { o.incomplete.Store(on) }

// Lease represents one request in progress on a local engine. The caller must end it exactly once.
type Lease struct {
	o       *Owner
	Engine  *LocalEngine
	Session *Session
	permit  circuit.Permit // from the circuit breaker
	// opened means that this request opened the session here, and fresh that the session did not exist anywhere before.
	opened, fresh bool
	// answered means that the engine has responded, even if with an error status.
	answered bool
	// Transient means that the session ends with this request, unless other requests have used it.
	Transient bool
	// seatDue means that the session still needs a seat, unless the engine responds with 404 or 410.
	seatDue bool
}

// Responded records that the engine has responded. If notFound is true, a session that this request created ends with it.
func (l *Lease) Responded(notFound bool) {
	l.answered = true
	l.Transient = l.Transient || l.fresh && notFound
	l.seatDue = l.seatDue && !notFound
	if l.opened && !l.Transient { // only now, so that a request for a missing page does not replace the user's link
		l.o.linkUser(l.Session)
	}
	l.o.RecordOutcome(l.Engine, l.permit, circuit.Source{}, circuit.Answered)
}

// TakeSeat takes the session's seat if that was deferred until the engine's response. On failure it ends the lease.
func (l *Lease) TakeSeat(ctx context.Context, c Claim) *Failure {
	if !l.seatDue {
		return nil
	}
	f := l.o.Admit(ctx, l.Engine, c, false)
	if f != nil {
		l.cancel()
	}
	return f
}

// Fail ends the lease of a request that got no response. sent means that the engine may have seen the request.
func (l *Lease) Fail(out circuit.Outcome, who circuit.Source, sent bool) {
	l.o.RecordOutcome(l.Engine, l.permit, who, out)
	if sent {
		l.End()
	} else {
		l.cancel()
	}
}

// End ends the lease of a finished request.
func (l *Lease) End() {
	now := l.o.cfg.Now().UnixNano()
	l.o.table.Leave(l.Session, now, l.answered)
	if l.Transient {
		l.o.table.dismiss(l.Session)
	}
}

// cancel ends the lease of a request that no engine has seen.
func (l *Lease) cancel() {
	if l.opened {
		l.o.table.cancel(l.Session, l.fresh)
		return
	}
	l.End()
}

// BeginRequest registers a request with its session, and opens the session if the claim says so. A session that should be open but
// is unknown predates a restart of this agent. It is adopted, because the engine may still have it. The entry door has checked
// the user that the cookie names.
func (o *Owner) BeginRequest(ctx context.Context, c Claim) (*Lease, *Failure) {
	incomplete := o.incomplete.Load() // before the engines, which are completed first
	e := o.Engines()[c.Engine]
	if e == nil && incomplete {
		return nil, Refuse(RefusedGone)
	} else if e == nil {
		return nil, Refuse(RefusedNotHere)
	}
	if f := o.dead(e); f != nil {
		return nil, f
	}
	if to := o.table.settle(location{c.Session, e}, &c, o.routes()); to != "" {
		return nil, movedOn(to)
	}
	now := o.cfg.Now().UnixNano()
	r, ended, foreign := o.table.enter(c.Session, e, c.User, c.SignIn, now)
	if foreign {
		return nil, Refuse(RefusedOtherUser)
	}
	if released, held := o.holds.Load(r); held { // the session is about to move; see Hold
		o.table.Leave(r, now, false)
		return o.beginAfter(ctx, released.(chan struct{}), c)
	}
	opened := r == nil
	if opened {
		if to := o.table.successor(location{c.Session, e}, c.arrival()); to != "" {
			return nil, movedOn(to)
		}
		if to := o.movedElsewhere(&c); to != "" {
			return nil, movedOn(to)
		}
	}
	// Neither a cookie nor a door's memory of a key reopens an ended session. Only a door that explicitly opens the session does.
	if opened && ended && c.Open == "" {
		return nil, Refuse(RefusedEnded)
	}
	if opened && c.Trace == TraceOpen {
		resumed := o.resume(&c, ended)
		if !resumed {
			return nil, Refuse(RefusedEnded)
		}
	}
	ask := o.enterCircuit
	if opened && !c.adopts() {
		ask = o.enterCircuitToOpen
	}
	permit, f := ask(e)
	switch {
	case f != nil && !opened: // the circuit breaker refused the request, so undo table.enter
		o.table.Leave(r, now, false)
	case f == nil && opened:
		if r, f = o.open(ctx, e, c); f != nil { // return the permit, because the engine was not contacted
			e.Circuit.Done(permit, circuit.Unclear, circuit.Source{}, o.cfg.Now(), o.cfg.Circuit())
		}
	}
	if f != nil {
		return nil, f
	}
	o.table.Note(r, c.Document, c.Client)
	o.table.arrived(r, c, now)
	fresh := opened && c.begins()
	return &Lease{o: o, Engine: e, Session: r, permit: permit, opened: opened, fresh: fresh, Transient: fresh && c.Transient(),
		seatDue: opened && c.defersSeat()}, nil
}

// Admit asks Config.Admit whether the session may open. If checkOnly is true, it checks for a seat without taking one.
func (o *Owner) Admit(ctx context.Context, e *LocalEngine, c Claim, checkOnly bool) *Failure {
	// A request whose response has no content needs no seat. A guest session (see ID.Guest) shares the seat of the user's session.
	if o.cfg.Admit == nil || c.Transient() && c.Need == TransientNoSeat || o.hosted(e, c) {
		return nil
	}
	err := o.cfg.Admit(ctx, Opening{
		Session: c.Session, Engine: e.ID, Document: c.Document, Client: c.Client.String(), User: c.User,
		Known: !c.begins(), AskOnly: checkOnly, Siblings: c.siblingIDs(),
	})
	if err == nil {
		return nil
	}
	f := &Failure{Refusal: RefusedNoSeat, Err: err}
	errors.As(err, &f.Seat)
	return f
}

// hosted reports whether the request is an anonymous one that carries the cookie of a user's session that is open on e (see ID.Guest).
// The user's session has already been admitted, and the user's pages would break if such requests were refused or sent to another engine.
func (o *Owner) hosted(e *LocalEngine, c Claim) bool {
	return c.Open == OpenKey && slices.ContainsFunc(c.siblingIDs(), func(id ID) bool {
		// The host of a shared engine's guest may have changed its route since its cookie was set.
		isOpen := o.table.IsOn(id, e) || o.routes().Has(e.Name()) && o.HasOpenTrace(id, e.ID)
		return isOpen && id.Guest() == c.Session
	})
}

// dead returns a failure that says how long the engine has been dead, or nil if it is alive. It also resets a dead engine's circuit
// breaker, because the replacement will be a new process.
func (o *Owner) dead(e *LocalEngine) *Failure {
	health, since := e.Health()
	if health != peer.Dead {
		return nil
	}
	e.Circuit.Reset()
	return &Failure{Refusal: RefusedDead, DeadFor: o.cfg.Now().Sub(since)}
}

// open checks a session that is not in the table against the engine's state, its limit and the license. It then adds the session
// and registers the request with it.
func (o *Owner) open(ctx context.Context, e *LocalEngine, c Claim) (*Session, *Failure) {
	// The session began on another engine or before this agent started, so check its user and its age, which only the claim states.
	var tooOld, hadSocket bool
	if c.Open != OpenNew && c.Open != OpenKey {
		tooOld, hadSocket = o.judgeAge(c)
		switch {
		case o.cfg.Limits(c.Engine).SignIn && c.Session != c.Session.OwnedBy(c.User):
			return nil, Refuse(RefusedOtherUser)
		case tooOld:
			return nil, Refuse(RefusedEnded)
		}
	}
	limit, hosted := 0, o.hosted(e, c)
	// Check the engine's state and limit, except for an adopted session, which the engine already has, and a hosted guest.
	if !c.adopts() && !hosted {
		// Three refusals are waived. A busy engine accepts the session, because a door chooses it only as a last resort. So does a draining
		// node that is the document's home, because no other node may serve the document. A request that was queued before a restart
		// cannot move either, so it does not wait for the probes to pass.
		reason := o.closed(e, c.Trace)
		onlyBusy := reason == RefusedUnhealthy && e.Busy()
		drainingHome := reason == RefusedDraining && c.AtHome
		wasQueued := reason == RefusedUnhealthy && c.WasClosed
		isWaived := onlyBusy || drainingHome || wasQueued
		if reason != "" && !isWaived {
			return nil, Refuse(reason)
		}
		// A full engine still takes a monitor that needs no seat, and a returning user, whose work it holds anyway.
		if isMonitor := c.Transient() && c.Need == TransientNoSeat; !isMonitor && !c.Trace.Returns() {
			limit = o.ownLimit(e)
		}
	}
	if !e.reserve(c.Session, limit, o.cfg.Now().UnixNano()) { // holds the session's place while Admit blocks
		return nil, Refuse(RefusedFull)
	}
	defer e.release(c.Session)
	if f := o.Admit(ctx, e, c, c.defersSeat()); f != nil {
		return nil, f
	}
	now := o.cfg.Now().UnixNano()
	fresh := &Session{
		ID: c.Session, Engine: e, door: c.From, decided: c.Decided, created: now - int64(c.Age), seen: now, addr: c.Client,
		user: strings.Clone(c.User), adopted: c.adopts(), hadSocket: hadSocket,
	}
	fresh.choice = o.choose(e.ID, c.Open, c.Document)
	switch {
	case c.onTrial():
		fresh.flags = flagOnTrial
	case hosted:
		fresh.flags = flagGuest | flagHosted
	case c.isGuest():
		fresh.flags = flagGuest
	case c.Open == OpenMove, c.Open == "": // the session has moved or was adopted, so the engine may lack its latest state
		fresh.expectState()
	}
	if c.User != "" && !fresh.keyed() && c.Trace != TraceReplaced { // The session that it replaces already counts.
		fresh.deviceOf = keyOf(o.cfg.Limits(c.Engine).userLink(c.User, c.Document))
	}
	if c.Trace.Returns() {
		fresh.flags |= flagReturning
	}
	fresh.noteSignIn(c.SignIn)
	if fresh.moves = c.Moves; c.Left.From != "" {
		fresh.origin = &origin{c.Left, now, c.byOperator()}
	}
	if c.History != nil {
		fresh.inherit(c.History, now)
	}
	r, to := o.table.open(fresh, &c, now)
	switch {
	case to != "":
		return nil, movedOn(to)
	case r == nil:
		return nil, Refuse(RefusedOtherUser)
	case c.History != nil:
		o.table.noteHistory(r, &c)
	}
	return r, nil
}

// judgeAge reports whether the claimed age exceeds the session's lifetime, or is possible only for a session that has had a WebSocket.
// The age depends on the clocks of two doors, either of which may be wrong, so it is used only for sessions that this owner does not know.
func (o *Owner) judgeAge(c Claim) (tooOld, hadSocket bool) {
	var documents []string
	if c.Document != "" {
		documents = []string{c.Document}
	}
	limit := o.cfg.Limits(c.Engine).cached().of(documents)
	if limit.life == 0 || c.Age <= limit.life {
		return false, false
	}
	// Without a move or an open trace, the cookie may also be that of a session that ended long ago.
	trace, found := o.traces.Find(affinity.OfSession(c.Session))
	wasOpen := c.Open == OpenMove || found && trace.Open
	hadSocket = wasOpen && c.Age <= limit.socketLife
	return !hadSocket, hadSocket
}

// closed returns why an engine refuses new sessions, or "" if it accepts them.
func (o *Owner) closed(e *LocalEngine, trace TraceState) Refusal {
	state := o.cfg.State
	if trace != "" { // a stopping agent still takes back a user, whose session then waits for its restart like the others
		state = o.cfg.Assigned
	}
	health, _ := e.Health()
	switch is := state(e.ID); {
	case is != peer.StateActive && (is != peer.StateDraining || trace != TraceReplaced):
		return RefusedDraining
	case health == peer.Dead:
		return RefusedDead
	// A restarted engine needs several probes to become healthy. It serves its open sessions meanwhile, and so its returning users too.
	case health != peer.Healthy && trace.Returns() && e.restarting():
		return ""
	case health != peer.Healthy:
		return RefusedUnhealthy
	}
	return ""
}

// limit returns the maximum number of sessions for an engine, or 0 for no limit.
func (o *Owner) limit(e *LocalEngine) int {
	own, all := e.MaxSessions(), o.cfg.Limits(e.Name()).MaxSessions
	if own > 0 && (all == 0 || own < all) {
		return own
	}
	return all
}

// Describe fills in the live health, state and limit of a local engine. An unknown engine is marked as dead.
func (o *Owner) Describe(c *placement.Candidate) {
	e := o.Engines()[c.Engine.Name()]
	if e == nil {
		c.Health = peer.Dead
		return
	}
	c.Health, _ = e.Health()
	c.Busy = e.Busy()
	c.CircuitOpen, c.State = o.circuitOpen(e), o.cfg.State(c.Engine)
	c.MaxSessions, c.Status, c.Local = o.limit(e), peer.StatusAlive, true
}

// Querier describes the door that sends a placement query.
type Querier struct {
	Door  peer.ID
	Since Stamp // the door itself counts the sessions that it placed after this time
	Busy  bool  // a busy engine is acceptable, because no other is left
}

// Offer responds to a placement query from any door, including this one. If it accepts the session, it makes a reservation. known
// is the load in the latest report.
func (o *Owner) Offer(id ID, name string, known placement.Load, by Querier) placement.Answer {
	e := o.Engines()[name]
	if e == nil {
		return placement.Answer{Reason: placement.NodeUnknown}
	}
	a := placement.Answer{Engine: e.ID, Load: known}
	now := o.cfg.Now().UnixNano()
	reason := o.closed(e, "")
	if reason == RefusedUnhealthy && by.Busy && e.Busy() {
		reason = ""
	}
	switch reason {
	case RefusedDraining:
		a.Reason = placement.NodeDraining
	case RefusedDead:
		a.Reason = placement.Dead
	case RefusedUnhealthy:
		a.Reason = placement.Unhealthy
	case "":
		if o.circuitOpen(e) {
			a.Reason = placement.CircuitOpen
			break
		}
		settled, recent := e.settled(by.Door, by.Since, now)
		a.Load.Sessions, a.Load.Usage.Work = settled, e.Work.Read(now)
		// Leave out the recent sessions, because the querying door adds its own. Fresh is in thousandths of a session.
		a.Load.Usage.Fresh = max(0, a.Load.Usage.Fresh-1000*recent)
		a.Load.Usage = o.routes().AddOthers(o.cfg.Self, peer.EngineLoad{Name: name, Sessions: settled, Usage: a.Load.Usage}).Usage
		a.Load.Sessions += e.countElsewhere()
		a.OK = e.reserve(id, o.ownLimit(e), now)
		if !a.OK {
			a.Reason = placement.Full
		}
	}
	return a
}

// Release cancels a session's reservation on the named engine.
func (o *Owner) Release(id ID, name string) {
	if e := o.Engines()[name]; e != nil {
		e.release(id)
	}
}

// enterCircuit asks the engine's circuit breaker for a permit for a request of an open session.
func (o *Owner) enterCircuit(e *LocalEngine) (circuit.Permit, *Failure) {
	t, wait := e.Circuit.Enter(true, o.cfg.Now(), o.cfg.Circuit())
	if wait > 0 {
		return t, &Failure{Refusal: RefusedBusy, CircuitOpenFor: wait}
	}
	return t, nil
}

// enterCircuitToOpen is enterCircuit for a request that opens a session. That request may become the breaker's probe.
func (o *Owner) enterCircuitToOpen(e *LocalEngine) (circuit.Permit, *Failure) {
	t, wait := e.Circuit.Enter(false, o.cfg.Now(), o.cfg.Circuit())
	if wait > 0 {
		return t, Refuse(RefusedUnhealthy) // makes the door try another engine immediately
	}
	return t, nil
}

// circuitOpen reports whether the engine's circuit breaker refuses new sessions.
func (o *Owner) circuitOpen(e *LocalEngine) bool {
	return !e.Circuit.Opens(o.cfg.Now(), o.cfg.Circuit())
}

// RecordOutcome reports the outcome of a permitted request to the engine's circuit breaker.
func (o *Owner) RecordOutcome(e *LocalEngine, t circuit.Permit, who circuit.Source, out circuit.Outcome) {
	if out == circuit.Answered && e.Circuit.UnchangedByAnswer(t) { // the usual case takes no lock
		return
	}
	if out != circuit.Answered && e.IsIsolating() {
		out = circuit.Unclear
	}
	now, set := o.cfg.Now(), o.cfg.Circuit()
	change := e.Circuit.Done(t, out, who, now, set)
	// A single request for a path that crashes must not keep an engine out of service either.
	if doubtful := change == circuit.Doubted || change == circuit.Reopened && out == circuit.Lost; doubtful && o.cfg.Doubt != nil {
		o.cfg.Doubt(e)
	}
	if change == circuit.None || change == circuit.Doubted {
		return
	}
	st := e.Circuit.Status(now, set)
	ev := o.cfg.Log.Warn()
	if change == circuit.Recovered {
		ev = o.cfg.Log.Info()
	}
	ev.Str(logs.Engine, string(e.ID)).Str("circuit", string(st.State)).Bool("holds_sessions", st.Holds).
		Dur("pause", st.Wait).Msg("engine circuit changed")
}

// reportedHealth returns the engine's health for load reports. An engine whose circuit breaker refuses new sessions is reported as
// unhealthy, which every version understands.
func (o *Owner) reportedHealth(e *LocalEngine) peer.Health {
	health, _ := e.Health()
	if health == peer.Healthy && o.circuitOpen(e) {
		return peer.Unhealthy
	}
	return health
}
