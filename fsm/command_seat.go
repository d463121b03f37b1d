package fsm

import (
	"fmt"
	"strings"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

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
		t.withoutChanges(func() { t.deleteExpired(*old, over) }) // expiry is not attributed to the actor
	}
	return seatAllocatorAt(t.txn, t.now)
}

// deleteExpired deletes expired rows and subtracts them from count, which must still include them.
func (t *tx) deleteExpired(count SeatCount, over []any) {
	ended := false
	for _, row := range over {
		count.evictOccurrence(row)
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
	if len(c.User) > maxUserBytes || len(c.Document) > maxUserBytes || len(c.Machine) > MaxNameBytes || strings.Contains(c.User+c.Document+c.Machine, "\x00") {
		return refuse(CodeInvalid, "a user or document is known by at most %d bytes, none of them zero", maxUserBytes)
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

// LevelRoaming is the feature level from which a named seat can follow its session to another address.
const LevelRoaming = 10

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
		return nil // already renewed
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
		if t.now >= free || unused && !s.Again {
			t.addCount(SeatSession, -1)
			return
		}
		t.put(tableHeldSeats, &HeldSeat{Meta: t.fresh(), Free: free, Since: s.Since, Client: s.client(), Session: s.Session})
	case SeatUsage:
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

// emptySeats removes all sessions from their seats and resets the lease counters. The caller has deleted the leases.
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
