package fsm

import (
	"fmt"
	"iter"
	"strings"
	"time"

	"github.com/hashicorp/go-memdb"

	"github.com/ushercluster/usher/fsm/peer"
)

// SeatRequest describes a session that needs a seat.
type SeatRequest struct {
	Node     peer.ID // the node of the session's engine
	User     string  // empty if the user is anonymous
	Document string  // "" when the request named none
	Machine  string  // the user's address
}

// SeatRefusal explains to a user why their session gets no seat.
type SeatRefusal struct {
	Text string
	Free Stamp // the next known time at which a seat becomes free; 0 if unknown

	Cause SeatCause // lets doors explain it in the user's language; it is neither stored nor hashed
}

// SeatCause is the kind of a SeatRefusal. Agents exchange its values.
type SeatCause string

// Why a session gets no seat.
const (
	SeatsTaken      SeatCause = "taken"      // all that the user could get are in use
	SeatsForMembers SeatCause = "members"    // the free ones are for groups that the user is not in
	SeatsNeedSignIn SeatCause = "sign-in"    // the license has none for anonymous users
	SeatsUnlicensed SeatCause = "unlicensed" // no license grants any now
	SeatsUnknown    SeatCause = "unknown"    // the node cannot reach the cluster
	SeatFull        SeatCause = "full"       // the user's own seat has all the sessions that it may have
	SeatElsewhere   SeatCause = "elsewhere"  // the user's own seat is in use on another machine
)

// IsOwnSeat reports whether the user has a seat, but cannot use it for another session.
func (c SeatCause) IsOwnSeat() bool { return c == SeatFull || c == SeatElsewhere }

// seatAllocator decides which seat a session gets, without changing the state. Commands store its decisions, and doors query it in
// advance through View.SeatFor.
type seatAllocator struct {
	txn     *memdb.Txn
	now     Stamp
	license *License
	owned   Owned
	count   SeatCount // excluding expired rows
}

func seatAllocatorAt(txn *memdb.Txn, now Stamp) *seatAllocator {
	s := &seatAllocator{txn: txn, now: now, license: licenseOf(txn)}
	if s.license != nil {
		s.owned = s.license.Owned(now)
	}
	if c := get[*SeatCount](txn, tableSeatCount, tableSeatCount); c != nil {
		s.count = *c
	}
	for row := range expiredSeats(txn, now, s.count.LeaseEnds) {
		s.count.forget(row)
	}
	return s
}

// expiredSeats iterates over the expired held seats, passes, assignments and leases.
func expiredSeats(txn *memdb.Txn, now, leases Stamp) iter.Seq[any] {
	return func(yield func(any) bool) {
		for h := range each[*HeldSeat](txn, tableHeldSeats) {
			if h.Free > now || !yield(h) {
				break
			}
		}
		for p := range each[*Pass](txn, tablePasses) {
			if p.At.Add(passWindow) > now || !yield(p) {
				break
			}
		}
		for a := range scan[*Assignment](txn, tableAssignments, indexFree+"_prefix", []byte(nil)) {
			if a.Free > now || !yield(a) {
				break
			}
		}
		// No lease expires before the time in leases, so the table need not be read until then.
		if leases == 0 || leases > now {
			return
		}
		for l := range each[*SeatLease](txn, tableSeatLeases) {
			if l.Until <= now && !yield(l) {
				break
			}
		}
	}
}

// forget takes an expired row out of the count.
func (c *SeatCount) forget(row any) {
	switch r := row.(type) {
	case *HeldSeat:
		c.Session--
	case *Pass:
		c.Usage--
	case *Assignment:
		c.add(r.Kind, -1)
	case *SeatLease:
		c.LeasedSession -= r.Session
		c.LeasedUsage -= r.Usage
	}
}

// choice is the seat that a session gets.
type choice struct {
	kind   SeatKind    // empty if no seat is needed
	holder *Assignment // the existing named or document seat; nil for a new one
	held   *HeldSeat   // the session seat that the client reuses
	leased bool        // the seat comes from the node's lease
	pass   *Pass       // the user's existing usage pass
}

// choose finds a seat, trying the kinds in this order: named, document, session, usage.
func (s *seatAllocator) choose(q SeatRequest) (choice, *SeatRefusal) {
	if why := s.closed(); why != nil {
		return choice{}, why
	}
	if !s.needed() {
		return choice{}, nil
	}
	c, why := s.chooseAssigned(q)
	if c.kind != "" || why != nil {
		return c, why
	}
	if held := s.heldBy(clientOf(q.User, q.Machine)); held != nil {
		return choice{kind: SeatSession, held: held}, nil
	}
	lease := get[*SeatLease](s.txn, tableSeatLeases, string(q.Node))
	if lease == nil || lease.Until <= s.now {
		lease = &SeatLease{}
	}
	switch {
	case s.owned.room(SeatSession, &s.count) > 0:
		return choice{kind: SeatSession}, nil
	case lease.Session > 0:
		return choice{kind: SeatSession, leased: true}, nil
	}
	if p := s.passOf(q.User, 0); p != nil {
		return choice{kind: SeatUsage, pass: p}, nil
	}
	switch {
	case s.owned.room(SeatUsage, &s.count) > 0:
		return choice{kind: SeatUsage}, nil
	case lease.Usage > 0:
		return choice{kind: SeatUsage, leased: true}, nil
	}
	return choice{}, s.allTaken(q)
}

// needed reports whether the license limits seats.
func (s *seatAllocator) needed() bool { return s.license != nil && s.owned.Seats }

// closed returns why no session can open now even if seats are free, or nil.
func (s *seatAllocator) closed() *SeatRefusal {
	if why := s.invalid(); why != nil {
		why.Cause = SeatsUnlicensed
		return why
	}
	if s.yields() != nil {
		return &SeatRefusal{Cause: SeatsUnlicensed, Text: "The license of this cluster is in use by another cluster as well."}
	}
	return nil
}

// invalid returns why the license grants nothing now, not even renewals for open sessions, or nil.
func (s *seatAllocator) invalid() *SeatRefusal {
	if s.license == nil {
		if LicenseRequired.In(viewOf(s.txn)) {
			return &SeatRefusal{Text: "No license has been applied to this cluster."}
		}
		return nil
	}
	switch s.license.Standing(s.now) {
	case LicenseExpired:
		return &SeatRefusal{Text: "The license of this cluster has expired."}
	case LicenseEarly:
		begins := s.license.Begins(s.now)
		return &SeatRefusal{
			Text: "The license of this cluster is not valid yet. It begins " + relativeTime(begins, s.now) + ".", Free: begins,
		}
	}
	return nil
}

// chooseAssigned finds a named or document seat: one that the user has, or a free one that may be
// assigned. The choice is empty when there is none.
func (s *seatAllocator) chooseAssigned(q SeatRequest) (choice, *SeatRefusal) {
	if q.User == "" {
		return choice{}, nil
	}
	named, document := s.assignment(SeatNamed, q.User, ""), (*Assignment)(nil)
	if q.Document != "" {
		document = s.assignment(SeatDocument, q.User, q.Document)
	}
	for _, a := range []*Assignment{named, document} {
		if a != nil && a.Released == 0 {
			return s.useAssignment(a, q)
		}
	}
	for _, may := range []struct {
		kind SeatKind
		old  *Assignment // a released seat that is still reserved for the user
	}{{SeatNamed, named}, {SeatDocument, document}} {
		switch {
		// Skip a kind that is not assigned automatically, or whose seat belongs to a deleted document.
		case !s.assigns(may.kind, q) || may.old != nil && may.old.Gone:
		case may.old != nil:
			return s.useAssignment(may.old, q)
		case s.owned.room(may.kind, &s.count) > 0:
			return choice{kind: may.kind}, nil
		}
	}
	return choice{}, nil
}

// assigns reports whether the setting license.assign gives a new user a seat of this kind.
func (s *seatAllocator) assigns(k SeatKind, q SeatRequest) bool {
	setting := LicenseAssign.In(viewOf(s.txn))
	return q.User != "" && (k == SeatNamed || q.Document != "") && (setting == "both" || setting == string(k))
}

// useAssignment chooses the user's existing seat, unless its rules forbid another session.
func (s *seatAllocator) useAssignment(a *Assignment, q SeatRequest) (choice, *SeatRefusal) {
	switch {
	case a.Open >= MaxAssignmentSessions:
		return choice{}, &SeatRefusal{Cause: SeatFull, Text: fmt.Sprintf("You have %d sessions already. End some of them first.", a.Open)}
	case a.Kind == SeatNamed && a.Open > 0 && a.Machine != q.Machine && LicenseOneMachine.In(viewOf(s.txn)):
		return choice{}, &SeatRefusal{Cause: SeatElsewhere, Text: "Your seat is in use on another machine. End your sessions there first."}
	}
	return choice{kind: a.Kind, holder: a}, nil
}

// assignment returns the user's seat, or nil if there is none or its quarantine has ended.
func (s *seatAllocator) assignment(k SeatKind, user, document string) *Assignment {
	a := get[*Assignment](s.txn, tableAssignments, assignmentKey(k, user, document))
	// Treat an expired row as absent, because it stays in the table until a command deletes it.
	if a == nil || a.Free != 0 && a.Free <= s.now {
		return nil
	}
	return a
}

func (s *seatAllocator) heldBy(client string) *HeldSeat {
	for h := range scan[*HeldSeat](s.txn, tableHeldSeats, indexClient+"_prefix", []byte(client+"\x00")) {
		if h.Free > s.now {
			return h
		}
	}
	return nil
}

// passOf returns one of the user's usage passes that stays valid for longer than the duration left, or nil. It always returns nil if the
// license has no tokens, because only with tokens do a user's sessions share a pass.
func (s *seatAllocator) passOf(user string, left time.Duration) *Pass {
	c := get[*Cluster](s.txn, tableCluster, "cluster")
	if user == "" || s.owned.Tokens == 0 || c == nil || c.FeatureLevel < levelClock {
		return nil
	}
	it, err := s.txn.GetReverse(tablePasses, indexID+"_prefix", []byte(nil))
	if err != nil {
		panic(err) // only a bug in the schema can cause this
	}
	for raw := it.Next(); raw != nil; raw = it.Next() {
		p := raw.(*Pass)
		if p.At.Add(PassLife-left) <= s.now {
			return nil // the remaining passes are even older
		}
		if p.User == user {
			return p
		}
	}
	return nil
}

// allTaken returns the rejection for when no seat is free. It lists only the kinds of seats that the user is eligible for.
func (s *seatAllocator) allTaken(q SeatRequest) *SeatRefusal {
	var taken []string
	// forMembers means that named seats are free, but only members of seat groups get them.
	forMembers := q.User != "" && s.owned.Named > 0 && !s.assigns(SeatNamed, q) &&
		count(s.txn, tableSeatGroups) > 0 && s.owned.room(SeatNamed, &s.count) > 0
	for _, k := range SeatKinds() {
		n, bound := s.owned.Of(k), k == SeatNamed || k == SeatDocument
		// Do not list user-bound seats to an anonymous user, who cannot get them, or named seats that are free but kept for members.
		if n > 0 && (!bound || q.User != "") && (k != SeatNamed || !forMembers) {
			taken = append(taken, k.Counted(n))
		}
	}
	if s.owned.Tokens > 0 {
		taken = append(taken, CountTokens.Counted(s.owned.Tokens))
	}
	switch {
	case len(taken) > 0:
	case forMembers:
		return &SeatRefusal{
			Cause: SeatsForMembers,
			Text:  "The remaining license seats are reserved for members of certain groups. If you have joined one just now, sign out and in again.",
		}
	case s.owned.Named+s.owned.Document > 0:
		return &SeatRefusal{
			Cause: SeatsNeedSignIn, Text: "The license of this cluster has seats only for users who have signed in. Sign in first.",
		}
	default: // none of the currently valid terms grants seats
		return &SeatRefusal{Cause: SeatsUnlicensed, Text: "The license of this cluster has no seats now."}
	}
	r := &SeatRefusal{
		Text: "All license seats available to you are in use: " + strings.Join(taken, ", ") + ".", Free: s.nextFree(q),
		Cause: SeatsTaken,
	}
	switch {
	case r.Free != 0 && s.owned.Session > 0:
		r.Text += " A seat becomes free up to 15 minutes after another user leaves, or " + relativeTime(r.Free, s.now) + "."
	case r.Free != 0:
		r.Text += " One may be free " + relativeTime(r.Free, s.now) + "."
	case s.owned.Session > 0:
		r.Text += " A seat becomes free up to 15 minutes after another user leaves."
	}
	return r
}

// nextFree returns when the next seat that the user is eligible for becomes free automatically, or 0 if unknown.
func (s *seatAllocator) nextFree(q SeatRequest) Stamp {
	var next Stamp
	sooner := func(at Stamp) {
		if at > s.now && (next == 0 || at < next) {
			next = at
		}
	}
	first := func(at Stamp) bool { sooner(at); return at <= s.now }
	for h := range each[*HeldSeat](s.txn, tableHeldSeats) {
		if !first(h.Free) {
			break
		}
	}
	if s.owned.Usage+s.owned.Tokens > 0 {
		for p := range each[*Pass](s.txn, tablePasses) {
			if !first(p.At.Add(passWindow)) {
				break
			}
		}
	}
	for a := range scan[*Assignment](s.txn, tableAssignments, indexFree+"_prefix", []byte(nil)) {
		if a.Free > s.now && s.assigns(a.Kind, q) {
			sooner(a.Free)
			break
		}
	}
	return next
}

// relativeTime formats a future time relative to now, such as "in 3 hours", because the user's time zone is unknown.
func relativeTime(at, now Stamp) string {
	d := time.Duration(at - now)
	for _, unit := range []struct {
		of   time.Duration
		word string
	}{{24 * time.Hour, "day"}, {time.Hour, "hour"}, {time.Minute, "minute"}} {
		if n := (d + unit.of - 1) / unit.of; d > unit.of {
			return fmt.Sprintf("in %d %ss", n, unit.word)
		}
	}
	return "in a minute"
}

// SeatFor predicts from this view which kind of seat a session would get, without taking it. kind is empty if no seat is needed.
// now may be later than the view's time.
func (v View) SeatFor(q SeatRequest, now Stamp) (kind SeatKind, why *SeatRefusal) {
	c, why := seatAllocatorAt(v.txn, max(now, v.now)).choose(q)
	return c.kind, why
}

// SeatsClosed returns why no session can open even if seats are free, or nil.
func (v View) SeatsClosed(now Stamp) *SeatRefusal {
	return seatAllocatorAt(v.txn, max(now, v.now)).closed()
}

// NewcomersRefused returns why every user without a seat would be rejected now. It returns "" if some could get a seat, or if the
// operator has chosen to admit only the holders of seats. No command calls it, so its result may differ between releases.
//
// refused is a request that has recently got no seat, or nil. While it would still get none, free seats that it cannot use are no excuse.
func (v View) NewcomersRefused(now Stamp, refused *SeatRequest) string {
	s := seatAllocatorAt(v.txn, max(now, v.now))
	if why := s.closed(); why != nil {
		return strings.TrimSuffix(why.Text, ".")
	}
	// Anyone can get a session seat or a usage pass, even an anonymous user.
	if !s.needed() || s.owned.room(SeatSession, &s.count) > 0 || s.owned.room(SeatUsage, &s.count) > 0 {
		return ""
	}

	isRefusing := false
	if refused != nil {
		_, why := s.choose(*refused)
		isRefusing = why != nil && !why.Cause.IsOwnSeat()
	}
	for l := range each[*SeatLease](v.txn, tableSeatLeases) {
		if l.Until > s.now && l.Session+l.Usage > 0 && !isRefusing {
			return ""
		}
	}

	hasSeatsForNames := s.owned.room(SeatNamed, &s.count) > 0 || s.owned.room(SeatDocument, &s.count) > 0
	assigns := LicenseAssign.In(v)
	refusesAnonymous := isRefusing && refused.User == "" && assigns != "none" // An application may override user.source.
	if hasSeatsForNames && (UserSource.In(v) == SourceNone || refusesAnonymous) && v.anonymousUsersNeedSeats() {
		return "the remaining license seats require identified users, but user.source is none"
	}
	return s.assignmentsRefused(assigns, isRefusing)
}

// anonymousUsersNeedSeats reports whether an engine takes seats although its application does not identify its users.
func (v View) anonymousUsersNeedSeats() bool {
	owners := v.Owners()
	for _, n := range v.Nodes() {
		for _, engine := range v.EnginesAt(n) {
			a := OwnerOf(owners, engine)
			if (a == nil || a.Seats) && UserSource.In(v.For(a)) == SourceNone {
				return true
			}
		}
	}
	return false
}

// assignmentsRefused is the part of NewcomersRefused that applies if only named and document seats remain. assigns is license.assign.
func (s *seatAllocator) assignmentsRefused(assigns string, isRefusing bool) string {
	hasGroups := count(s.txn, tableSeatGroups) > 0
	hasSeatsForAnyone := s.owned.Session+s.owned.Usage+s.count.Usage > 0
	for _, k := range []SeatKind{SeatNamed, SeatDocument} {
		goesToAnyUser := assigns == "both" || assigns == string(k)
		goesToMembers := k == SeatNamed && hasGroups && !hasSeatsForAnyone // Free seats for members must not hide that the others have run out.
		switch isFree := (goesToAnyUser || goesToMembers) && s.owned.room(k, &s.count) > 0; {
		case isFree && k == SeatDocument && isRefusing:
			return "only document seats are free, and the refused users are anonymous or name no document"
		case isFree:
			return ""
		}
	}

	// Users expect a seat if their group gets seats, or if the license has some for everyone. These have run out.
	hasSeatsForHolders := s.owned.Named+s.owned.Document+s.owned.Tokens > 0
	isByHand := assigns == "none" && hasSeatsForHolders && !hasGroups
	switch {
	case !isByHand || hasSeatsForAnyone:
		return "all license seats are taken"
	case s.count.Named+s.count.Document == 0:
		return "license.assign is none, and no user or group has been assigned a seat"
	}
	return ""
}

// SeatsLimited reports whether sessions need seats.
func (v View) SeatsLimited() bool {
	l := v.License()
	return l == nil && LicenseRequired.In(v) || l != nil && l.Owned(v.now).Seats
}

// maxSeatLease is the maximum duration of a seat lease.
const maxSeatLease = 25 * time.Hour

// LeaseSeats reserves session and usage seats that a node may hand out while it cannot reach a quorum. It replaces the node's
// current lease. If both counts are zero, the lease ends.
type LeaseSeats struct {
	Node    peer.ID
	Session int
	Usage   int
	For     time.Duration
}

func (*LeaseSeats) kind() Kind { return KindLeaseSeats }

func (c *LeaseSeats) auditSummary() (string, string) { return string(c.Node), "" }

// Sender implements NodeCommand.
func (c *LeaseSeats) Sender() string { return string(c.Node) }

func (c *LeaseSeats) apply(t *tx) *Error {
	if c.Session < 0 || c.Usage < 0 || c.For < 0 || c.For > maxSeatLease {
		return refuse(CodeInvalid, "a lease of seats is for up to %s", shortDuration(maxSeatLease))
	}
	if get[*Node](t.txn, tableNodes, string(c.Node)) == nil {
		return t.noNode(string(c.Node))
	}
	s := t.expireSeats()
	var row SeatLease
	if old := get[*SeatLease](t.txn, tableSeatLeases, string(c.Node)); old != nil {
		row = *old
	}
	more, moreUsage := c.Session-row.Session, c.Usage-row.Usage
	if more > 0 && s.owned.room(SeatSession, &s.count) < more || moreUsage > 0 && s.owned.room(SeatUsage, &s.count) < moreUsage {
		return refuse(CodeSeat, "not enough seats are free")
	}
	row.Meta, row.Node, row.Session, row.Usage, row.Until = t.changed(row.Meta), c.Node, c.Session, c.Usage, t.now.Add(c.For)
	t.putLease(row, more, moreUsage)
	return nil
}

// putLease stores a lease, or deletes it if it is empty. session and usage are the changes in its seat counts.
func (t *tx) putLease(row SeatLease, session, usage int) {
	if row.Session+row.Usage > 0 {
		t.put(tableSeatLeases, &row)
	} else if old := get[*SeatLease](t.txn, tableSeatLeases, string(row.Node)); old != nil {
		t.del(tableSeatLeases, old)
	}
	var c SeatCount
	if old := get[*SeatCount](t.txn, tableSeatCount, tableSeatCount); old != nil {
		c = *old
	}
	c.LeasedSession += session
	c.LeasedUsage += usage
	c.LeaseEnds = t.leaseEnds()
	t.putCount(c)
}

// fromLease removes one seat from a node's lease, because the node gives it to a session.
func (t *tx) fromLease(node peer.ID, k SeatKind) {
	row := *get[*SeatLease](t.txn, tableSeatLeases, string(node))
	row.Modified = t.rev
	if k == SeatSession {
		row.Session--
		t.putLease(row, -1, 0)
		return
	}
	row.Usage--
	t.putLease(row, 0, -1)
}

// leaseEnds returns the earliest expiry of any lease, or 0 if there are no leases.
func (t *tx) leaseEnds() Stamp {
	var next Stamp
	for l := range each[*SeatLease](t.txn, tableSeatLeases) {
		if next == 0 || l.Until < next {
			next = l.Until
		}
	}
	return next
}
