package fsm

import (
	"fmt"
	"slices"
	"strings"

	"github.com/ushercluster/usher/fsm/peer"
)

// AssignSeat assigns a named seat or a document seat to a user.
type AssignSeat struct {
	Kind     SeatKind
	User     string
	Document string // only for document seats
}

func (*AssignSeat) kind() Kind                       { return KindAssignSeat }
func (c *AssignSeat) auditSummary() (string, string) { return seatTarget(c.Kind, c.User, c.Document) }

func seatTarget(k SeatKind, user, document string) (target, detail string) {
	if document == "" {
		return user, string(k)
	}
	return user, string(k) + " " + clip(document, MaxNameBytes)
}

func (c *AssignSeat) apply(t *tx) *Error {
	if err := checkAssignment(c.Kind, c.User, c.Document); err != nil {
		return err
	}
	s := t.expireSeats()
	old := s.assignment(c.Kind, c.User, c.Document)
	switch {
	case s.license == nil:
		return refuse(CodeState, "no license was applied: there are no seats to give")
	case old != nil && old.Released == 0 && old.Group() == "": // a seat obtained through a group is converted to a direct assignment below
		return refuse(CodeExists, "user %s has the seat already", c.User)
	case old == nil && s.owned.room(c.Kind, &s.count) <= 0:
		return refuse(CodeSeat, "no %s seat is free: the license has %d, and %d are taken", c.Kind, s.owned.Of(c.Kind), s.count.Of(c.Kind))
	}
	a := Assignment{Meta: t.fresh(), Kind: c.Kind, User: c.User, Document: c.Document, Since: t.now}
	if old != nil {
		a = *old
		a.Modified, a.Released, a.Free, a.Gone = t.rev, 0, 0, false
	} else {
		t.addCount(c.Kind, 1)
	}
	a.By = t.actor.String()
	t.put(tableAssignments, &a)
	return nil
}

func checkAssignment(k SeatKind, user, document string) *Error {
	switch {
	case k != SeatNamed && k != SeatDocument:
		return refuse(CodeInvalid, "%q seats cannot be assigned to a user: use %s or %s", clip(string(k), 32), SeatNamed, SeatDocument)
	case user == "" || len(user) > maxUserBytes || strings.ContainsFunc(user, func(r rune) bool { return r < ' ' || r == 0x7f }):
		return refuse(CodeInvalid, "a user name must have 1 to %d printable bytes", maxUserBytes)
	case (k == SeatDocument) != (document != "") || len(document) > maxUserBytes || strings.Contains(document, "\x00"):
		return refuse(CodeInvalid, "a document seat is for one document, named by at most %d bytes; a named seat is for all of them",
			maxUserBytes)
	}
	return nil
}

// ReleaseSeat takes a named or document seat away from its user. Open sessions continue, and the seat's quarantine begins when the
// last one ends.
type ReleaseSeat struct {
	Kind     SeatKind
	User     string
	Document string
	If       Match
}

func (*ReleaseSeat) kind() Kind                       { return KindReleaseSeat }
func (c *ReleaseSeat) auditSummary() (string, string) { return seatTarget(c.Kind, c.User, c.Document) }

func (c *ReleaseSeat) apply(t *tx) *Error {
	if err := checkAssignment(c.Kind, c.User, c.Document); err != nil {
		return err
	}
	a := t.expireSeats().assignment(c.Kind, c.User, c.Document)
	if a == nil {
		return refuse(CodeNotFound, "user %s has no such seat", clip(c.User, 64))
	}
	if err := match(c.If, a.Meta, "the seat of "+clip(c.User, 64)); err != nil {
		return err
	}
	if a.Released != 0 {
		return refuse(CodeState, "the seat of %s was released already", clip(c.User, 64))
	}
	t.release(a)
	return nil
}

func (t *tx) release(old *Assignment) {
	a := *old
	a.Modified, a.Released = t.rev, t.now
	if a.Group() != "" {
		a.By = "" // Forget the group. Otherwise a user who regains the seat in another way could lose it again for not being a member.
	}
	t.put(tableAssignments, &a)
	if a.Open == 0 {
		t.quarantine(&a)
	}
}

// FreeDocument frees all seats for a deleted document, without quarantine. Open sessions keep their seats until they end.
type FreeDocument struct{ Document string }

func (*FreeDocument) kind() Kind                       { return KindFreeDocument }
func (c *FreeDocument) auditSummary() (string, string) { return clip(c.Document, MaxNameBytes), "" }

func (c *FreeDocument) apply(t *tx) *Error {
	if c.Document == "" {
		return refuse(CodeInvalid, "name the document that was deleted")
	}
	t.expireSeats()
	found := false
	for _, a := range collect(scan[*Assignment](t.txn, tableAssignments, indexID+"_prefix", []byte(string(SeatDocument)+"\x00"))) {
		if a.Document != c.Document {
			continue
		}
		found = true
		row := *a
		row.Gone = true
		if row.Released == 0 {
			row.Released = t.now
		}
		row.Modified = t.rev
		t.put(tableAssignments, &row)
		if row.Open == 0 {
			t.quarantine(&row)
		}
	}
	if !found {
		return refuse(CodeNotFound, "nobody has a seat for the document %q", clip(c.Document, 64))
	}
	return nil
}

// Limits on seat groups.
const (
	MaxSeatGroups = 256
	maxGroupBytes = 512 // enough for an LDAP distinguished name
)

// byGroup is the prefix of Assignment.By for a seat assigned through a group. Actor.String never starts with it.
const byGroup = "group:"

// SeatGroup is a group whose members get named seats as they sign in.
type SeatGroup struct {
	Meta
	Group string // in the normalized form in which agents compare group names
	By    string // the actor that wrote the row
	At    Stamp
}

// SeatGroups returns all seat groups, sorted by name.
func (v View) SeatGroups() []*SeatGroup { return all[*SeatGroup](v.txn, tableSeatGroups) }

// Group returns the group through which the seat was assigned, or "".
func (a *Assignment) Group() string {
	group, ok := strings.CutPrefix(a.By, byGroup)
	if !ok {
		return ""
	}
	return group
}

// SeatChange returns the command that brings a user's named seat in line with their groups, or nil if no change is needed. in
// reports whether the user is in a group, given its normalized name.
func (v View) SeatChange(user string, in func(group string) bool) *SeatMember {
	a, now := v.Assignment(SeatNamed, user, ""), ""
	if a != nil && a.Released == 0 {
		if now = a.Group(); now == "" && a.By != "" {
			return nil // An operator has assigned the seat, so groups do not affect it.
		}
	}
	c := &SeatMember{User: user}
	for _, g := range v.SeatGroups() {
		switch {
		case !in(g.Group):
		case g.Group == now:
			return nil
		case c.Group == "":
			c.Group = g.Group
		}
	}
	// There is no seat to release, or no license to assign one from.
	if c.Group == "" && now == "" || c.Group != "" && v.License() == nil {
		return nil
	}
	return c
}

// SeatOnOpening is like SeatChange, for a user who opens a session with the groups from their last sign-in. It never releases a
// seat, and assigns one only if one appears to be free.
func (v View) SeatOnOpening(user string, in func(group string) bool, now Stamp) *SeatMember {
	a := v.Assignment(SeatNamed, user, "")
	if a != nil && a.Released == 0 {
		return nil
	}
	c := v.SeatChange(user, in)
	// A released seat that is still reserved for the user can be assigned again, even if no other is free.
	if c == nil || c.Group == "" || a == nil && v.SeatRoom(SeatNamed, now) <= 0 {
		return nil
	}
	return c
}

// PutSeatGroup sets whether a group's members get named seats when they sign in. Turning this off releases the seats that were
// assigned through the group.
type PutSeatGroup struct {
	Group string // in the normalized form in which agents compare group names
	Seats bool
}

func (*PutSeatGroup) kind() Kind { return KindPutSeatGroup }
func (c *PutSeatGroup) auditSummary() (string, string) {
	if c.Seats {
		return clip(c.Group, 2*MaxNameBytes), "seats"
	}
	return clip(c.Group, 2*MaxNameBytes), "no seats"
}

func (c *PutSeatGroup) apply(t *tx) *Error {
	if c.Group == "" || !isLine(c.Group, maxGroupBytes) {
		return refuse(CodeInvalid, "the name of a group must be one line of 1 to %d bytes", maxGroupBytes)
	}
	old := get[*SeatGroup](t.txn, tableSeatGroups, c.Group)
	switch {
	case c.Seats && old != nil: // The group already gets seats, so nothing changes.
	case c.Seats && count(t.txn, tableSeatGroups) >= MaxSeatGroups:
		return refuse(CodeLimit, "members of %d groups get seats, which is the limit", MaxSeatGroups)
	case c.Seats:
		t.put(tableSeatGroups, &SeatGroup{Meta: t.fresh(), Group: c.Group, By: t.actor.String(), At: t.now})
	case old == nil:
		return refuse(CodeNotFound, "no seats are assigned through the group %q", clip(c.Group, 64))
	default:
		t.del(tableSeatGroups, old)
		t.expireSeats()
		for _, a := range all[*Assignment](t.txn, tableAssignments) {
			if a.Released == 0 && a.Group() == c.Group {
				t.release(a)
			}
		}
	}
	return nil
}

// SeatMember assigns a named seat to a member of a seat group, or releases the seat of a former member.
type SeatMember struct {
	Node  peer.ID
	User  string
	Group string // the user's seat group; empty if the user is in none
}

func (*SeatMember) kind() Kind { return KindSeatMember }
func (c *SeatMember) auditSummary() (string, string) {
	return clip(c.User, 256), clip(c.Group, 2*MaxNameBytes)
}

// Sender implements NodeCommand.
func (c *SeatMember) Sender() string { return string(c.Node) }

func (c *SeatMember) apply(t *tx) *Error {
	if err := checkAssignment(SeatNamed, c.User, ""); err != nil {
		return err
	}
	s := t.expireSeats()
	old := s.assignment(SeatNamed, c.User, "")
	// The user is in no seat group. Only a seat that came through a group is released; other assignments stay.
	if c.Group == "" || get[*SeatGroup](t.txn, tableSeatGroups, c.Group) == nil {
		if old != nil && old.Released == 0 && old.Group() != "" {
			t.release(old)
		}
		return nil
	}
	switch {
	case s.license == nil, old != nil && old.Released == 0 && old.By != "" && old.Group() == "": // leave an operator's assignment unchanged
		return nil
	case old == nil && s.owned.room(SeatNamed, &s.count) <= 0:
		return refuse(CodeSeat, "no %s seat is free: the license has %d, and %d are taken",
			SeatNamed, s.owned.Of(SeatNamed), s.count.Of(SeatNamed))
	}
	a := Assignment{Meta: t.fresh(), Kind: SeatNamed, User: c.User, Since: t.now}
	if old != nil {
		a = *old
		a.Modified, a.Released, a.Free = t.rev, 0, 0
	} else {
		t.addCount(SeatNamed, 1)
	}
	a.By = byGroup + c.Group
	t.put(tableAssignments, &a)
	return nil
}

// MergeSeats renames users and documents in all seats to their current normalized spelling, and merges seats that then have the
// same holder. The command carries both the old and the new names, because normalization depends on Unicode tables that may differ
// between nodes.
type MergeSeats struct {
	Users     []Pair // old name, new name
	Documents []Pair
}

func (*MergeSeats) kind() Kind { return KindMergeSeats }

func (c *MergeSeats) auditSummary() (string, string) {
	return "", fmt.Sprintf("%d users, %d documents", len(c.Users), len(c.Documents))
}

func (c *MergeSeats) apply(t *tx) *Error {
	if n := len(c.Users) + len(c.Documents); n == 0 || n > MaxSeatItems {
		return refuse(CodeInvalid, "%d names at once: use 1 to %d", n, MaxSeatItems)
	}
	for _, p := range slices.Concat(c.Users, c.Documents) {
		if p.Key == "" || p.Value == "" || len(p.Value) > maxUserBytes || strings.Contains(p.Value, "\x00") {
			return refuse(CodeInvalid, "%q cannot become %q: a user or document name must have 1 to %d bytes, none of them zero",
				clip(p.Key, 64), clip(p.Value, 64), maxUserBytes)
		}
	}
	t.expireSeats()
	r := renames{ValuesOf(c.Users), ValuesOf(c.Documents)}
	t.mergeAssignments(r)
	for _, old := range all[*Seat](t.txn, tableSeats) {
		if user, document, changed := r.of(old.User, old.Document); changed {
			row := *old
			row.Modified, row.User, row.Document = t.rev, user, document
			t.put(tableSeats, &row)
		}
	}
	for _, old := range all[*Pass](t.txn, tablePasses) {
		if user, document, changed := r.of(old.User, old.Document); changed {
			row := *old
			row.Modified, row.User, row.Document = t.rev, user, document
			t.put(tablePasses, &row)
		}
	}
	for _, old := range all[*HeldSeat](t.txn, tableHeldSeats) {
		user, known := strings.CutPrefix(old.Client, "u\x00")
		if user, _, changed := r.of(user, ""); known && changed {
			row := *old
			row.Modified, row.Client = t.rev, clientOf(user, "")
			t.put(tableHeldSeats, &row)
		}
	}
	return nil
}

// renames maps old names to new ones.
type renames struct{ users, documents map[string]string }

func (r renames) of(user, document string) (newUser, newDocument string, changed bool) {
	newUser, newDocument = user, document
	if to, ok := r.users[user]; ok {
		newUser = to
	}
	if to, ok := r.documents[document]; ok {
		newDocument = to
	}
	return newUser, newDocument, newUser != user || newDocument != document
}

// mergeAssignments renames and merges assignments. It deletes all affected rows first, because one row's new key may be another's
// old key.
func (t *tx) mergeAssignments(r renames) {
	var moving []Assignment
	for _, old := range all[*Assignment](t.txn, tableAssignments) {
		if user, document, changed := r.of(old.User, old.Document); changed {
			row := *old
			row.Modified, row.User, row.Document = t.rev, user, document
			moving = append(moving, row)
			t.del(tableAssignments, old)
		}
	}
	for _, row := range moving {
		if existing := get[*Assignment](t.txn, tableAssignments, assignmentKey(row.Kind, row.User, row.Document)); existing != nil {
			row = existing.mergedWith(row)
			row.Modified = t.rev
			t.addCount(row.Kind, -1)
		}
		t.put(tableAssignments, &row)
	}
}

// mergedWith merges two seats of the same holder in the user's favor. The result is released only if both seats were, and it becomes free
// at the later of the two times.
func (a *Assignment) mergedWith(b Assignment) Assignment {
	out, other := *a, b
	// Start from the seat that is still assigned, if only one is.
	if out.Released != 0 && other.Released == 0 {
		out, other = other, out
	}
	// The machine is that of the open sessions, or else of the latest use.
	if out.Open == 0 && (other.Open > 0 || other.Used > out.Used) {
		out.Machine = other.Machine
	}
	if out.By == "" && other.Released == 0 {
		out.By = other.By
	}
	out.Created, out.Since = min(a.Created, b.Created), min(a.Since, b.Since)
	out.Open, out.Used = a.Open+b.Open, max(a.Used, b.Used)
	if out.Released != 0 {
		out.Released, out.Gone = max(a.Released, b.Released), a.Gone && b.Gone
		if out.Free = max(a.Free, b.Free); out.Open > 0 {
			out.Free = 0
		}
	}
	return out
}
