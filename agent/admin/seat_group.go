package admin

import (
	"fmt"
	"slices"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/fsm"
)

func listSeatGroups(c *call) (api.List[api.SeatGroup], error) {
	w, err := c.parsePage()
	if err != nil {
		return api.List[api.SeatGroup]{}, err
	}
	v, err := c.read()
	if err != nil {
		return api.List[api.SeatGroup]{}, err
	}
	seats := seatsByGroup(v)
	return listOf(w, v.SeatGroups(), func(g *fsm.SeatGroup) string { return g.Group }, func(g *fsm.SeatGroup) api.SeatGroup { return seatGroupOf(g, seats[g.Group]) }), nil
}

// groupSeats counts the seats that were assigned through a group.
type groupSeats struct{ users, inUse int }

func seatsByGroup(v fsm.View) map[string]groupSeats {
	out := map[string]groupSeats{}
	for a := range v.Assignments() {
		group := a.Group()
		if group == "" || a.Released != 0 {
			continue
		}
		n := out[group]
		if n.users++; a.Open > 0 {
			n.inUse++
		}
		out[group] = n
	}
	return out
}

func seatGroupOf(g *fsm.SeatGroup, n groupSeats) api.SeatGroup {
	return api.SeatGroup{Row: rowOf(g.Meta), Group: g.Group, Users: n.users, InUse: n.inUse, By: g.By, At: g.At.Time()}
}

func putSeatGroup(c *call, _ api.Nothing) (api.SeatGroup, error) {
	name := grant.Group(c.r.PathValue("group"))
	if _, err := c.propose(&fsm.PutSeatGroup{Group: name, Seats: true}); err != nil {
		return api.SeatGroup{}, err
	}
	out := api.SeatGroup{Group: name}
	for _, g := range c.view.SeatGroups() {
		if g.Group == name {
			out = seatGroupOf(g, seatsByGroup(c.view)[name])
		}
	}
	out.Warnings = seatGroupWarnings(c.view)
	return out, nil
}

// seatGroupWarnings explains why members of a group may get no seats, or why users outside it get seats too.
func seatGroupWarnings(v fsm.View) []string {
	var out []string
	signIn := func(v fsm.View) bool {
		return slices.Contains([]string{"sign-in", "forward-auth"}, v.Text("user.source"))
	}
	if !signIn(v) && !slices.ContainsFunc(v.Applications(), func(a *fsm.Application) bool { return signIn(v.For(a)) }) {
		out = append(out, "the groups of users are unknown, because user.source is not sign-in or forward-auth")
	}
	if l := v.License(); l == nil || l.Owned(fsm.StampOf(v.At())).Named+l.Owned(fsm.StampOf(v.At())).Tokens == 0 {
		out = append(out, "the license has no named seats")
	}
	if assign := v.Text("license.assign"); assign == "both" || assign == string(fsm.SeatNamed) {
		out = append(out, fmt.Sprintf("users outside the group also get named seats while some are free, because license.assign is %s", assign))
	}
	return out
}

// removeSeatGroup responds with the number of seats that were released.
func removeSeatGroup(c *call, _ api.Nothing) (api.SeatGroup, error) {
	v, err := c.read()
	if err != nil {
		return api.SeatGroup{}, err
	}
	name := grant.Group(c.r.PathValue("group"))
	before := seatsByGroup(v)[name]
	if _, err := c.propose(&fsm.PutSeatGroup{Group: name}); err != nil {
		return api.SeatGroup{}, err
	}
	return api.SeatGroup{Group: name, Users: before.users, InUse: before.inUse}, nil
}
