package fsm

import "strings"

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
			return nil // an operator assigned the seat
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
	if c == nil || c.Group == "" || a == nil && v.SeatRoom(SeatNamed, now) <= 0 {
		return nil
	}
	return c
}
