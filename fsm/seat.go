package fsm

import (
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// Seats follow the rules of QlikView's client access licenses and Qlik Sense's access passes:
//
//	named      Assigned to a user, for any number of sessions from one machine at a time. When released, it is
//	           free immediately, or after 24 hours if it was used in the previous 24 hours.
//	document   Assigned to a user for one document. When released, it is free after 7 days.
//	session    Held for the duration of a session, and for at least 15 minutes. A client that returns within
//	           those 15 minutes reuses the seat.
//	usage      A pass that covers one session for an hour. A longer session takes another pass. A pass
//	           becomes available again after 28 days.
//	tokens     Each buys ten passes or one named seat. When released, that seat is free 7 days after its last
//	           use. A pass covers all sessions that its user starts within its hour.
//
// Where those products specify nothing, usher applies these rules:
//
//   - A user's existing seat is used before a new one, if it covers the document. A user whose named seat is in use on
//     another machine is rejected, even if other seats are free.
//   - A seat that was never used is free as soon as it is released. A session that never reached an engine is not a use.
//   - A released seat that is not yet free returns to its user if it is assigned to them again, or if they open a
//     session and license.assign would give them a new seat.
//   - If the license has tokens, the 7 days apply to all named seats, because the state does not record which seats
//     tokens pay for.
//   - The seats of a deleted document accept no new sessions, and are free when their last session ends.
//   - The next pass can be taken one minute before the current one expires. Its hour starts when it is taken.
//   - If sessions no longer need seats, a session on a usage pass continues without another pass.
//   - While no part of the license is valid, all new sessions are rejected, even for users who have a seat. Open
//     sessions continue.
//
// Below feature level 6, a named seat paid for by a token is free 7 days after its release, and each session takes its own pass.
//
// Package seatoracle implements the same rules independently, and a test compares the two.
const (
	namedUsedWithin    = 24 * time.Hour
	namedQuarantine    = 24 * time.Hour
	documentQuarantine = 7 * 24 * time.Hour
	tokenQuarantine    = 7 * 24 * time.Hour
	sessionMinimum     = 15 * time.Minute
	passWindow         = 28 * 24 * time.Hour

	// PassLife is how long a usage pass is valid.
	PassLife = time.Hour
	// passEarly is how long before the end of its pass a session may take the next one.
	passEarly = time.Minute
)

// Limits on seats.
const (
	// MaxAssignmentSessions is the maximum number of sessions on one named or document seat.
	MaxAssignmentSessions = 1_000
	maxUserBytes          = 512
	maxLicenses           = 50 // license rows kept, including past licenses
)

// SessionID is the ID that a door generates for a user's session.
type SessionID [16]byte

// Seat is the seat of an open session.
type Seat struct {
	Meta
	Session  SessionID
	Kind     SeatKind
	Node     peer.ID // owner of the session
	Engine   string
	User     string // empty if the user is anonymous
	Document string
	Machine  string // the user's address
	Since    Stamp  // when the seat was taken; if Again is set, an earlier session took it
	Again    bool
	Pass     uint64 // for a usage seat, the key of its latest pass
}

// client identifies the holder of a session seat: the user, or the machine if the user is anonymous.
func (s *Seat) client() string { return clientOf(s.User, s.Machine) }

func clientOf(user, machine string) string {
	if user != "" {
		return "u\x00" + user
	}
	return "m\x00" + machine
}

// Assignment is a named or document seat that is assigned to a user.
type Assignment struct {
	Meta
	Kind     SeatKind
	User     string
	Document string // empty for a named seat
	By       string // the actor that assigned it; empty if assigned automatically
	Since    Stamp
	Machine  string // the address from which it was last used
	Open     int    // number of open sessions
	Used     Stamp  // when a session last ended; 0 if none has
	Released Stamp  // when it was taken away from the user; 0 if it was not
	Free     Stamp  // when other users can have it; 0 until it is released and has no sessions
	Gone     bool   // the document was deleted, so the seat is free when its last session ends
}

// HeldSeat is a session seat whose session ended before its 15 minutes were over.
type HeldSeat struct {
	Meta
	Free    Stamp
	Since   Stamp
	Client  string
	Session SessionID
}

// Pass is a consumed usage pass. The row exists for as long as the pass counts against the license.
type Pass struct {
	Meta     // Created is its key
	At       Stamp
	Session  SessionID
	User     string
	Document string
}

// Free returns when the pass becomes available again.
func (p *Pass) Free() Stamp { return p.At.Add(passWindow) }

// SeatLease reserves seats that a node may hand out while it cannot reach a quorum.
type SeatLease struct {
	Meta
	Node    peer.ID
	Session int
	Usage   int
	Until   Stamp
}

// SeatCount is the singleton row that counts the seats that are taken.
type SeatCount struct {
	Meta
	Named, Document, Session, Usage int // including held, released and quarantined seats
	LeasedSession, LeasedUsage      int
	LeaseEnds                       Stamp // no lease expires before this time
}

// Of returns the number of taken seats of a kind, excluding leased ones.
func (c *SeatCount) Of(k SeatKind) int {
	switch k {
	case SeatNamed:
		return c.Named
	case SeatDocument:
		return c.Document
	case SeatSession:
		return c.Session
	case SeatUsage:
		return c.Usage
	}
	return 0
}

func (c *SeatCount) add(k SeatKind, n int) {
	switch k {
	case SeatNamed:
		c.Named += n
	case SeatDocument:
		c.Document += n
	case SeatSession:
		c.Session += n
	case SeatUsage:
		c.Usage += n
	}
}

// quarantine returns how long a released seat without sessions stays reserved for its user.
func (a *Assignment) quarantine(tokens, fromUse bool, now Stamp) time.Duration {
	switch {
	case a.Used == 0 || a.Gone:
		return 0
	case a.Kind == SeatDocument:
		return documentQuarantine
	case tokens && fromUse:
		return max(0, tokenQuarantine-time.Duration(now-a.Used))
	case tokens:
		return tokenQuarantine
	case now-a.Used < Stamp(namedUsedWithin):
		return namedQuarantine
	}
	return 0
}

// key returns the row's key, which sorts held seats by the time when they become free. It includes the revision, because a session can
// leave its seat twice at the same timestamp: the state's time stands still after the leader's clock is set back.
func (h *HeldSeat) key() []byte {
	return slices.Concat(bigEndian(uint64(h.Free)), bigEndian(h.Created), h.Session[:])
}

func assignmentKey(k SeatKind, user, document string) []byte {
	return []byte(string(k) + "\x00" + user + "\x00" + document)
}

// Seat returns a session's seat, or nil.
func (v View) Seat(id SessionID) *Seat { return get[*Seat](v.txn, tableSeats, id[:]) }

// Seats iterates over the seats of all sessions, sorted by session ID.
func (v View) Seats() iter.Seq[*Seat] { return each[*Seat](v.txn, tableSeats) }

// Assignments iterates over the assigned named and document seats, sorted by kind and user. Some may already be free; see
// Assignment.Free.
func (v View) Assignments() iter.Seq[*Assignment] { return each[*Assignment](v.txn, tableAssignments) }

// AssignmentsFrom is like Assignments, but skips the seats that sort before a kind and a user's name.
func (v View) AssignmentsFrom(k SeatKind, user string) iter.Seq[*Assignment] {
	return rowsFrom[*Assignment](v.txn, tableAssignments, indexID, assignmentKey(k, user, ""))
}

// Assignment returns a user's named seat or document seat, or nil.
func (v View) Assignment(k SeatKind, user, document string) *Assignment {
	return get[*Assignment](v.txn, tableAssignments, assignmentKey(k, user, document))
}

// Passes iterates over the consumed usage passes, oldest first.
func (v View) Passes() iter.Seq[*Pass] { return each[*Pass](v.txn, tablePasses) }

// HeldSeats iterates over the session seats whose sessions ended early, in the order in which they become free.
func (v View) HeldSeats() iter.Seq[*HeldSeat] { return each[*HeldSeat](v.txn, tableHeldSeats) }

// SeatLease returns a node's lease, or nil.
func (v View) SeatLease(id peer.ID) *SeatLease {
	return get[*SeatLease](v.txn, tableSeatLeases, string(id))
}

// SeatCount counts the seats that are taken at now, or at the view's time if that is later.
func (v View) SeatCount(now Stamp) SeatCount { return seatAllocatorAt(v.txn, max(now, v.now)).count }

// SeatRoom returns how many more seats of a kind can be taken at now. It can be negative after the license was reduced.
func (v View) SeatRoom(k SeatKind, now Stamp) int {
	s := seatAllocatorAt(v.txn, max(now, v.now))
	return s.owned.room(k, &s.count)
}

// HasSeat reports whether a named seat, or one for the document, belongs to the user.
func (v View) HasSeat(user, document string, now Stamp) bool {
	s := seatAllocatorAt(v.txn, max(now, v.now))
	for _, a := range []*Assignment{s.assignment(SeatNamed, user, ""), s.assignment(SeatDocument, user, document)} {
		if a != nil && a.Released == 0 {
			return true
		}
	}
	return false
}

// PassEnds reports whether s is a usage seat whose pass has expired or expires within six seconds.
func (v View) PassEnds(s *Seat, now Stamp) bool {
	if s.Kind != SeatUsage {
		return false
	}
	p := get[*Pass](v.txn, tablePasses, s.Pass)
	return p == nil || max(now, v.now) >= p.At.Add(PassLife-passEarly/10)
}

// expireSeats deletes expired seats and returns an allocator for the resulting state. The deletions are correct even if the command
// is then rejected. They are the only writes that a rejected command may make.
func (t *tx) expireSeats() *seatAllocator {
	old := get[*SeatCount](t.txn, tableSeatCount, tableSeatCount)
	var leases Stamp
	if old != nil {
		leases = old.LeaseEnds
	}
	var over []any
	for row := range expiredSeats(t.txn, t.now, leases) {
		over = append(over, row)
	}
	if len(over) > 0 { // old is not nil, because these rows were counted
		// The expiry is kept out of the audit log, because the command's actor has not caused it.
		t.withoutChanges(func() { t.deleteExpired(*old, over) })
	}
	return seatAllocatorAt(t.txn, t.now)
}

// deleteExpired deletes expired rows and subtracts them from count, which must still include them.
func (t *tx) deleteExpired(count SeatCount, over []any) {
	ended := false
	for _, row := range over {
		count.forget(row)
		switch r := row.(type) {
		case *HeldSeat:
			t.del(tableHeldSeats, r)
		case *Pass:
			t.del(tablePasses, r)
		case *Assignment:
			t.del(tableAssignments, r)
		case *SeatLease:
			t.del(tableSeatLeases, r)
			ended = true
		}
	}
	if ended {
		count.LeaseEnds = t.leaseEnds()
	}
	t.putCount(count)
}

func (t *tx) putCount(c SeatCount) {
	c.Meta = t.changed(c.Meta)
	t.put(tableSeatCount, &c)
}

// addCount changes how many seats of a kind are taken.
func (t *tx) addCount(k SeatKind, n int) {
	var c SeatCount
	if old := get[*SeatCount](t.txn, tableSeatCount, tableSeatCount); old != nil {
		c = *old
	}
	c.add(k, n)
	t.putCount(c)
}

// TakeSeat requests a seat for a new session. If the session already has a seat, it keeps it. From LevelRoaming on, such a repeated
// request also moves a named seat to Machine.
type TakeSeat struct {
	Session  SessionID
	Node     peer.ID
	Engine   string
	User     string
	Document string
	Machine  string
}

func (*TakeSeat) kind() Kind                       { return KindTakeSeat }
func (c *TakeSeat) auditSummary() (string, string) { return string(c.Node), "" }

// Sender implements NodeCommand.
func (c *TakeSeat) Sender() string { return string(c.Node) }

func (c *TakeSeat) apply(t *tx) *Error {
	if len(c.User) > maxUserBytes || len(c.Document) > maxUserBytes ||
		len(c.Machine) > MaxNameBytes || strings.Contains(c.User+c.Document+c.Machine, "\x00") {
		return refuse(CodeInvalid, "a user or document name must have at most %d bytes, none of them zero", maxUserBytes)
	}
	if get[*Node](t.txn, tableNodes, string(c.Node)) == nil {
		return t.noNode(string(c.Node))
	}
	if old := get[*Seat](t.txn, tableSeats, c.Session[:]); old != nil {
		t.rebind(t.roam(old, c.Machine), c.Node, c.Engine)
		return nil
	}
	s := t.expireSeats()
	to, why := s.choose(SeatRequest{Node: c.Node, User: c.User, Document: c.Document, Machine: c.Machine})
	if why != nil {
		return refuse(CodeSeat, "%s", why.Text)
	}
	if to.kind == "" {
		return nil
	}
	row := &Seat{
		Meta: t.fresh(), Session: c.Session, Kind: to.kind, Node: c.Node, Engine: c.Engine, User: c.User, Document: c.Document,
		Machine: c.Machine, Since: t.now,
	}
	if to.leased {
		t.fromLease(c.Node, to.kind)
	}
	switch {
	case to.kind == SeatNamed || to.kind == SeatDocument:
		t.occupy(to, c)
	case to.held != nil:
		row.Since, row.Again = to.held.Since, true
		t.del(tableHeldSeats, to.held)
	case to.pass != nil:
		row.Pass = to.pass.Created
	default:
		t.addCount(to.kind, 1)
	}
	if to.kind == SeatUsage && to.pass == nil {
		row.Pass = t.pass(row)
	}
	t.put(tableSeats, row)
	return nil
}

// roam records the new address of a session on a named seat, and returns the session's current row.
func (t *tx) roam(old *Seat, machine string) *Seat {
	if old.Kind != SeatNamed || levelIn(t.txn) < LevelRoaming {
		return old
	}
	if a := get[*Assignment](t.txn, tableAssignments, assignmentKey(SeatNamed, old.User, "")); a != nil && a.Machine != machine {
		moved := *a
		moved.Modified, moved.Machine = t.rev, machine
		t.put(tableAssignments, &moved)
	}
	if old.Machine == machine {
		return old
	}
	row := *old
	row.Modified, row.Machine = t.rev, machine
	t.put(tableSeats, &row)
	return &row
}

// occupy adds a session to a named or document seat, creating the assignment if necessary.
func (t *tx) occupy(to choice, c *TakeSeat) {
	a := Assignment{Meta: t.fresh(), Kind: to.kind, User: c.User, Since: t.now}
	if to.kind == SeatDocument {
		a.Document = c.Document
	}
	if to.holder != nil {
		a = *to.holder
		a.Modified = t.rev
		a.Released, a.Free = 0, 0
	} else {
		t.addCount(to.kind, 1)
	}
	a.Machine, a.Open = c.Machine, a.Open+1
	t.put(tableAssignments, &a)
}

// pass consumes a usage pass for a session and returns the pass's key.
func (t *tx) pass(s *Seat) uint64 {
	t.put(tablePasses, &Pass{Meta: t.fresh(), At: t.now, Session: s.Session, User: s.User, Document: s.Document})
	return t.rev
}

// RenewPass takes another usage pass for a session that outlasts its current one.
type RenewPass struct {
	Session SessionID
	Node    peer.ID
}

func (*RenewPass) kind() Kind                       { return KindRenewPass }
func (c *RenewPass) auditSummary() (string, string) { return string(c.Node), "" }

// Sender implements NodeCommand.
func (c *RenewPass) Sender() string { return string(c.Node) }

func (c *RenewPass) apply(t *tx) *Error {
	old := get[*Seat](t.txn, tableSeats, c.Session[:])
	switch {
	case old == nil || old.Node != c.Node:
		return refuse(CodeNotFound, "the session has no seat here")
	case old.Kind != SeatUsage:
		return nil
	}
	if p := get[*Pass](t.txn, tablePasses, old.Pass); p != nil && t.now < p.At.Add(PassLife-passEarly) {
		return nil // The current pass is not about to end, so no new one is taken.
	}
	s := t.expireSeats()
	if why := s.invalid(); why != nil {
		return refuse(CodeSeat, "%s", why.Text)
	}
	if !s.needed() {
		return nil
	}
	if p := s.passOf(old.User, passEarly); p != nil {
		row := *old
		row.Modified, row.Pass = t.rev, p.Created
		t.put(tableSeats, &row)
		return nil
	}
	lease := get[*SeatLease](t.txn, tableSeatLeases, string(c.Node))
	switch {
	case s.owned.room(SeatUsage, &s.count) > 0:
	case lease != nil && lease.Usage > 0:
		t.fromLease(c.Node, SeatUsage)
	default:
		return refuse(CodeSeat, "%s", s.allTaken(SeatRequest{User: old.User}).Text)
	}
	row := *old
	row.Modified = t.rev
	row.Pass = t.pass(&row)
	t.addCount(SeatUsage, 1)
	t.put(tableSeats, &row)
	return nil
}

// MoveSeats records that sessions have moved to engines on Node. Sessions without a seat are ignored.
type MoveSeats struct {
	Node  peer.ID
	Seats []SeatAt
}

// SeatAt is a session and the engine that it is on.
type SeatAt struct {
	Session SessionID
	Engine  string
}

func (*MoveSeats) kind() Kind                       { return KindMoveSeats }
func (c *MoveSeats) auditSummary() (string, string) { return string(c.Node), fmt.Sprint(len(c.Seats)) }

// Sender implements NodeCommand.
func (c *MoveSeats) Sender() string { return string(c.Node) }

func (c *MoveSeats) apply(t *tx) *Error {
	if len(c.Seats) > MaxSeatItems {
		return tooManySeats(len(c.Seats))
	}
	for _, s := range c.Seats {
		if old := get[*Seat](t.txn, tableSeats, s.Session[:]); old != nil {
			t.rebind(old, c.Node, s.Engine)
		}
	}
	return nil
}

func (t *tx) rebind(old *Seat, node peer.ID, engine string) {
	if old.Node == node && old.Engine == engine {
		return
	}
	row := *old
	row.Modified, row.Node, row.Engine = t.rev, node, engine
	t.put(tableSeats, &row)
}

// MaxSeatItems is the maximum number of sessions in one command.
const MaxSeatItems = 256

func tooManySeats(n int) *Error {
	return refuse(CodeInvalid, "%d sessions at once: at most %d", n, MaxSeatItems)
}

// LeaveSeats releases the seats of sessions that ended on Node. It ignores sessions that have since moved to another node.
type LeaveSeats struct {
	Node     peer.ID
	Sessions []SessionID
	Unused   bool // the sessions never reached an engine
}

func (*LeaveSeats) kind() Kind { return KindLeaveSeats }
func (c *LeaveSeats) auditSummary() (string, string) {
	return string(c.Node), fmt.Sprint(len(c.Sessions))
}

// Sender implements NodeCommand.
func (c *LeaveSeats) Sender() string { return string(c.Node) }

func (c *LeaveSeats) apply(t *tx) *Error {
	if len(c.Sessions) > MaxSeatItems {
		return tooManySeats(len(c.Sessions))
	}
	for _, id := range c.Sessions {
		if s := get[*Seat](t.txn, tableSeats, id[:]); s != nil && s.Node == c.Node {
			t.leave(s, c.Unused)
		}
	}
	return nil
}

// leave removes a session from its seat.
func (t *tx) leave(s *Seat, unused bool) {
	t.del(tableSeats, s)
	switch s.Kind {
	case SeatNamed, SeatDocument:
		document := ""
		if s.Kind == SeatDocument {
			document = s.Document
		}
		if a := get[*Assignment](t.txn, tableAssignments, assignmentKey(s.Kind, s.User, document)); a != nil {
			t.vacate(a, unused)
		}
	case SeatSession:
		free := s.Since.Add(sessionMinimum)
		// The seat is free at once if its minimum time is over, or if no session on it ever reached an engine.
		if t.now >= free || unused && !s.Again {
			t.addCount(SeatSession, -1)
			return
		}
		t.put(tableHeldSeats, &HeldSeat{Meta: t.fresh(), Free: free, Since: s.Since, Client: s.client(), Session: s.Session})
	case SeatUsage:
		// An unused pass is refunded, unless another session relies on it.
		if p := get[*Pass](t.txn, tablePasses, s.Pass); unused && p != nil && !t.passIsShared(p, s) {
			t.del(tablePasses, p)
			t.addCount(SeatUsage, -1)
		}
	}
}

// passIsShared reports whether the usage pass was taken by, or is in use by, a session other than s. Below feature level 6,
// sessions never share a pass.
func (t *tx) passIsShared(p *Pass, s *Seat) bool {
	switch {
	case t.cluster().FeatureLevel < levelClock:
		return false
	case p.Session != s.Session:
		return true
	case p.User == "":
		return false
	}
	for other := range each[*Seat](t.txn, tableSeats) {
		if other.Pass == p.Created && other.Session != s.Session {
			return true
		}
	}
	return false
}

// vacate removes a session from a named or document seat. If unused is set, the session does not count as a use of the seat.
func (t *tx) vacate(old *Assignment, unused bool) {
	a := *old
	a.Modified, a.Open = t.rev, a.Open-1
	if !unused {
		a.Used = t.now
	}
	t.put(tableAssignments, &a)
	if a.Open == 0 && a.Released != 0 {
		t.quarantine(&a)
	}
}

// quarantine starts the waiting period before a released seat is available to other users. If no wait is required, it frees the
// seat immediately.
func (t *tx) quarantine(old *Assignment) {
	wait := t.quarantineOf(old, t.now)
	if wait == 0 {
		t.del(tableAssignments, old)
		t.addCount(old.Kind, -1)
		return
	}
	a := *old
	a.Modified, a.Free = t.rev, t.now.Add(wait)
	t.put(tableAssignments, &a)
}

func (t *tx) quarantineOf(a *Assignment, now Stamp) time.Duration {
	l := licenseOf(t.txn)
	return a.quarantine(l != nil && l.Owned(now).Tokens > 0, t.cluster().FeatureLevel >= levelClock, now)
}

// emptySeats removes all sessions from their seats and resets the lease counters. The caller must delete the leases.
func (t *tx) emptySeats() {
	old := get[*SeatCount](t.txn, tableSeatCount, tableSeatCount)
	if old == nil {
		return
	}
	c := *old
	c.LeasedSession, c.LeasedUsage, c.LeaseEnds = 0, 0, 0
	t.putCount(c)
	for _, s := range all[*Seat](t.txn, tableSeats) {
		t.leave(s, false)
	}
}
