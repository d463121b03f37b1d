package session

import (
	"context"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/door/ending"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/agent/placement/routes"
	"github.com/ushercluster/usher/fsm/peer"
)

// MovedOnRequest is the reason for a move that an operator requested.
const MovedOnRequest placement.Reason = "on-request"

// Move names the engine that a session left and the reason. The zero value means no move. The owner keeps each session's last
// departure so that operators can see why it moved.
type Move struct {
	From peer.EngineID
	Why  placement.Reason
}

// Departure describes a session's last move.
type Departure struct {
	From peer.EngineID
	Why  placement.Reason // why the session left
	At   time.Time
}

// Reasons for a move besides those that make an engine ineligible.
const (
	EngineGone   placement.Reason = "engine-gone"   // the agent no longer has the session's engine
	EngineHung   placement.Reason = "engine-hung"   // the engine has responded to nothing for its limit
	AgentStopped placement.Reason = "agent-stopped" // the engine's agent has announced that it stops
)

// String returns the encoding that agents exchange.
func (l Move) String() string {
	if l.From == "" {
		return ""
	}
	return string(l.From) + " " + string(l.Why)
}

// ParseMove parses the output of String. It returns the zero value for invalid input, because the session works without it.
func ParseMove(s string) Move {
	from, why, _ := strings.Cut(s, " ")
	if l := (Move{peer.EngineID(from), placement.Reason(why)}); l.From.Valid() && peer.ValidName(why) {
		return l
	}
	return Move{}
}

// origin describes how a moved session arrived. It is allocated separately because few sessions move.
type origin struct {
	Move
	at int64 // arrival time

	// unconfirmed means that the previous engine may still have the session. See table.settle.
	unconfirmed bool
}

// left returns the session's last departure, or the zero value if the session began here.
func (r *Session) left() Move {
	if r.origin == nil {
		return Move{}
	}
	return r.origin.Move
}

// arrived records that a session came from another engine. Several requests may report the same move.
func (t *table) arrived(r *Session, c Claim, now int64) {
	if c.Left == (Move{}) {
		return
	}
	s := t.shard(r.ID)
	s.mu.Lock()
	defer s.mu.Unlock()
	// Ignore the claim of an operator's move that was withdrawn or superseded by a later move.
	if c.byOperator() && (!s.attempts.isCurrent(&c) || r.moves >= c.Moves && r.left() != c.Left) {
		return
	}
	// The session may remain here from an earlier stay, with an outdated state, so the newer state must be restored.
	if c.Moves > r.moves || c.byOperator() {
		r.expectState()
	}
	r.moves = max(r.moves, c.Moves)
	if r.left() != c.Left || c.byOperator() {
		r.origin = &origin{c.Left, now, c.byOperator()}
	}
}

// settle handles a request for a session whose move to this engine is unconfirmed. The request confirms the move if the previous
// engine redirected it here or a door has given up on that engine. Otherwise it carries a cookie from an earlier stay here and must
// go to the previous engine, which may never have learned that the move succeeded. settle returns that engine, or "" to serve the
// request here.
func (t *table) settle(at location, c *Claim, shared routes.Table) peer.EngineID {
	s := t.shard(at.session)
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.rows[at.session]
	if r == nil || r.Engine != at.engine || !r.unconfirmed() {
		return ""
	}
	redirected := c.Left.Why == r.left().Why && shared.Same(c.Left.From, r.left().From)
	if c.Open == "" && !redirected {
		return r.left().From
	}
	r.origin.unconfirmed = false
	return ""
}

func (r *Session) unconfirmed() bool { return r.origin != nil && r.origin.unconfirmed }

// PrepareMove returns a session and the claim to send to its next owner, or nil if the session is not open here. keyed means that
// the session is derived from a client key, so it cannot move.
func (o *Owner) PrepareMove(id ID) (r *Session, c Claim, keyed bool) {
	s, now := o.table.shard(id), o.cfg.Now().UnixNano()
	s.mu.Lock()
	defer s.mu.Unlock()
	r = s.rows[id]
	if r == nil || r.closing {
		return nil, Claim{}, false
	}
	c = Claim{
		Session: id, Open: OpenMove, Age: time.Duration(now - r.created), User: r.user, Client: r.addr, Door: string(r.door), From: r.door,
		Left: Move{r.Engine.ID, MovedOnRequest}, Moves: max(r.moves, r.moves+1), // saturates instead of overflowing
	}
	if len(r.documents) > 0 {
		c.Document = r.documents[0]
	}
	if r.signIn != nil {
		c.SignIn = *r.signIn
	}
	return r, c, r.keyed()
}

// Take opens a session that an operator is moving here, before any of its requests arrives.
func (o *Owner) Take(ctx context.Context, c Claim) *Failure {
	e := o.Engines()[c.Engine]
	if e == nil {
		return Refuse(RefusedNotHere)
	}
	if !o.table.beginAttempt(&c) {
		return movedOn(c.Left.From)
	}
	r, f := o.open(ctx, e, c)
	if f != nil {
		o.table.Withdraw(c.Session, c.Left.From.Node(), c.Attempt) // clean up after any earlier attempt
		return f
	}
	now := o.cfg.Now().UnixNano()
	o.table.Note(r, c.Document, c.Client)
	// Record the arrival even if the session was already here, as it is after an attempt whose response was lost.
	o.table.arrived(r, c, now)
	o.linkUser(r)
	o.table.Leave(r, now, false)
	return nil
}

// HandOver removes a session that the engine to has taken, and interrupts its connections as End does. It returns how many
// WebSockets and other requests were open, or false if the session has ended or moved elsewhere meanwhile.
func (o *Owner) HandOver(r *Session, to peer.EngineID, why ending.Reason) (webSockets, requests int, ok bool) {
	open, ok := o.table.handOver(r, to, why)
	o.interrupt(open)
	for _, c := range open {
		webSockets, requests = webSockets+len(c.sockets), requests+c.requests
	}
	return webSockets, requests, ok
}

// location identifies a session on one particular engine.
type location struct {
	session ID
	engine  *LocalEngine
}

// successor is the engine to which an operator moved a session.
type successor struct {
	engine peer.EngineID
	moves  uint16 // the session's move count on the engine that it left
}

// successors remembers where operators have moved sessions, so that the owner can redirect requests with an old cookie from any
// door. The zero value is empty.
type successors struct {
	to    map[location]successor
	order []location // oldest first; at most maxEnded
}

// intended is the result of Claim.arrival for a session that must open on an engine regardless of earlier moves.
const intended = math.MaxInt

// arrival returns the session's move count when it was sent to this engine. It is used to detect outdated requests, even from a
// door that moved the session here itself. A request with only a cookie may be of any age, so its arrival is 0.
func (c *Claim) arrival() int {
	switch {
	case c.byOperator(), c.Open == OpenNew, c.Open == OpenKey:
		return intended
	case c.Open == OpenMove:
		return int(c.Moves)
	case c.History != nil:
		return int(c.History.Moves)
	}
	return 0
}

// of returns the engine to which the session has moved, or "" if it may open on at's engine.
func (s *successors) of(at location, arrival int) peer.EngineID {
	if to, ok := s.to[at]; ok && arrival <= int(to.moves) {
		return to.engine
	}
	return ""
}

func (s *successors) add(at location, to successor) {
	s.forget(at)
	if s.to == nil {
		s.to = map[location]successor{}
	}
	if len(s.order) >= maxEnded {
		s.forget(s.order[0])
	}
	s.to[at] = to
	s.order = append(s.order, at)
}

func (s *successors) forget(at location) {
	if _, ok := s.to[at]; ok {
		delete(s.to, at)
		s.order = slices.DeleteFunc(s.order, func(o location) bool { return o == at })
	}
}

// successor returns the engine to which an operator has moved the session, or "" if the session may open on at's engine. It takes the
// shard's lock.
func (t *table) successor(at location, arrival int) peer.EngineID {
	if arrival == intended {
		return ""
	}
	s := t.shard(at.session)
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.moved.of(at, arrival)
}

// IsOn reports whether a session is on the given engine.
func (t *table) IsOn(id ID, e *LocalEngine) bool {
	s := t.shard(id)
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.rows[id]
	return r != nil && r.Engine == e
}

// handOver removes a session that another engine has taken over. It returns what the session has open, or false if it has ended or
// moved elsewhere meanwhile.
func (t *table) handOver(r *Session, to peer.EngineID, why ending.Reason) (open []cut, ok bool) {
	s, at := t.shard(r.ID), location{r.ID, r.Engine}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.rows[r.ID] == r {
		s.remove(r)
		t.deleteTrace(r)
		s.moved.add(at, successor{to, r.moves})
		// The session is no longer in the table. That is a success only if table.open has moved it to the target, a local engine.
	} else if s.moved.of(at, 0) != to {
		return nil, false
	}
	r.why = why
	return r.cuts(why), true
}

// MoveAttempt numbers an agent's attempts to move a session for an operator. Later attempts have greater numbers. 0 means none.
type MoveAttempt int64

// maxLastAttempts limits how many attempts a shard remembers.
const maxLastAttempts = 64

// lastAttempt is the latest known attempt of one agent to move one session.
type lastAttempt struct {
	session   ID
	by        peer.ID
	attempt   MoveAttempt
	withdrawn bool
}

// lastAttempts holds the newest maxLastAttempts attempts, oldest first.
type lastAttempts []lastAttempt

// note records an attempt or a withdrawal. It returns false if a is outdated or a duplicate attempt.
func (l *lastAttempts) note(a lastAttempt) bool {
	if i := slices.IndexFunc(*l, func(o lastAttempt) bool { return o.session == a.session && o.by == a.by }); i >= 0 {
		if last := (*l)[i]; a.attempt < last.attempt || a.attempt == last.attempt && !a.withdrawn {
			return false
		}
		*l = slices.Delete(*l, i, i+1)
	}
	if *l = append(*l, a); len(*l) > maxLastAttempts {
		*l = slices.Delete(*l, 0, 1)
	}
	return true
}

// isCurrent reports whether the claim's attempt has begun and has been neither withdrawn nor superseded.
func (l *lastAttempts) isCurrent(c *Claim) bool { return slices.Contains(*l, c.lastAttempt()) }

func (c *Claim) lastAttempt() lastAttempt {
	return lastAttempt{session: c.Session, by: c.Left.From.Node(), attempt: c.Attempt}
}

// beginAttempt records the claim's attempt and reports whether it is the latest. Earlier attempts and their withdrawals are then
// ignored.
func (t *table) beginAttempt(c *Claim) bool {
	s := t.shard(c.Session)
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.attempts.note(c.lastAttempt())
}

// Withdraw undoes an agent's attempts up to the given one, even those that have not arrived yet. It also restores the record of
// where the session is, which the attempt erased, so that cookies from an earlier stay here still find it.
func (t *table) Withdraw(id ID, by peer.ID, attempt MoveAttempt) {
	s := t.shard(id)
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.attempts.note(lastAttempt{id, by, attempt, true}) {
		return
	}
	r := s.rows[id]
	// Never remove a session after a move between local engines. Such a move cannot lose its response, so it leaves no stray copy.
	if r == nil || r.Engine.ID.Node() == by {
		return
	}
	// Remove the session only if the withdrawn attempt has opened it and nothing has used it since.
	if r.unconfirmed() && r.left().From.Node() == by && r.requests == 0 {
		s.remove(r)
		t.deleteTrace(r)
		s.moved.add(location{id, r.Engine}, successor{r.left().From, max(r.moves, 1) - 1})
	}
}
