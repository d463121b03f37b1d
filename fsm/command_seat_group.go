package fsm

import (
	"github.com/ushercluster/usher/fsm/peer"
)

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
		return refuse(CodeInvalid, "the name of a group is one line of 1 to %d bytes", maxGroupBytes)
	}
	old := get[*SeatGroup](t.txn, tableSeatGroups, c.Group)
	switch {
	case c.Seats && old != nil: // already enabled
	case c.Seats && count(t.txn, tableSeatGroups) >= MaxSeatGroups:
		return refuse(CodeLimit, "members of %d groups get seats, the limit", MaxSeatGroups)
	case c.Seats:
		t.put(tableSeatGroups, &SeatGroup{Meta: t.fresh(), Group: c.Group, By: t.actor.String(), At: t.now})
	case old == nil:
		return refuse(CodeNotFound, "no seats come by the group %q", clip(c.Group, 64))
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
		return refuse(CodeSeat, "no %s seat is free: the license has %d, and %d are taken", SeatNamed, s.owned.Of(SeatNamed), s.count.Of(SeatNamed))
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
