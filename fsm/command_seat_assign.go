package fsm

import (
	"strings"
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
		return refuse(CodeExists, "%s has the seat already", c.User)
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
		return refuse(CodeInvalid, "%q seats belong to nobody: use %s or %s", clip(string(k), 32), SeatNamed, SeatDocument)
	case user == "" || len(user) > maxUserBytes || strings.ContainsFunc(user, func(r rune) bool { return r < ' ' || r == 0x7f }):
		return refuse(CodeInvalid, "a user has 1 to %d printable bytes", maxUserBytes)
	case (k == SeatDocument) != (document != "") || len(document) > maxUserBytes || strings.Contains(document, "\x00"):
		return refuse(CodeInvalid, "a document seat is for one document, named by at most %d bytes; a named seat is for all of them", maxUserBytes)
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
		return refuse(CodeNotFound, "%s has no such seat", clip(c.User, 64))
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
		a.By = "" // otherwise a user who regains the seat in another way could lose it again because of the group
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
