package seats

import (
	"context"
	"net/netip"
	"slices"

	"github.com/ushercluster/usher/agent/base/clientaddr"
	"github.com/ushercluster/usher/fsm"
)

// A named seat is for one machine at a time, and machines are told apart by their addresses. Addresses change while people
// work, so a browser that shows the cookie of a session on the seat counts as that machine, and the seat follows its sessions.

// machineOf returns the machine address to use in a session's seat request.
func machineOf(v fsm.View, s Session) string {
	a := v.Assignment(fsm.SeatNamed, s.User, "")
	if a == nil || a.Open == 0 {
		return s.Machine
	}
	onTheSeat := func(id fsm.SessionID) bool {
		seat := v.Seat(id)
		return seat != nil && seat.Kind == fsm.SeatNamed && seat.User == s.User
	}
	if sameMachine(a.Machine, s.Machine) || slices.ContainsFunc(s.Siblings, onTheSeat) {
		return a.Machine
	}
	return s.Machine
}

// sameMachine reports whether two addresses count as one machine.
func sameMachine(a, b string) bool {
	x, _ := netip.ParseAddr(a)
	y, _ := netip.ParseAddr(b)
	return a == b || x.IsValid() && clientaddr.Key(x) == clientaddr.Key(y)
}

// followSessions moves named seats to the addresses that their sessions have moved to.
func (a *Allocator) followSessions(ctx context.Context, v fsm.View, open map[fsm.SessionID]Session) {
	if c := v.Cluster(); c == nil || c.FeatureLevel < fsm.LevelRoaming || !fsm.LicenseOneMachine.In(v) {
		return
	}
	for id, s := range open {
		seat := v.Seat(id)
		if seat == nil || seat.Kind != fsm.SeatNamed || seat.Node != a.cfg.Self || s.Machine == "" || sameMachine(seat.Machine, s.Machine) {
			continue
		}
		if err := a.cfg.Apply(ctx, a.takeCommand(s, s.Machine)); err != nil {
			a.cfg.Log.Debug().Err(err).Msg("a seat cannot follow its session yet")
			return
		}
	}
}
