package fsm

import (
	"iter"
	"slices"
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

// key includes the revision, because a session can leave its seat twice at the same timestamp: the state's time stands still after
// the leader's clock is set back.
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
