package seats

import (
	"context"
	"slices"
	"time"

	"github.com/ushercluster/usher/fsm"
)

// lease tracks the seats that the node may hand out while it cannot reach a quorum. Their number is in the state. The lease's
// duration is measured locally, from before it was requested, so that clocks do not have to agree.
type lease struct {
	requested time.Time
	until     time.Time
	limit     int                    // the number of seats last requested, which applies even if the view still shows more
	used      map[fsm.SessionID]bool // sessions with leased seats that the state does not know yet
}

// offlineRetry is the retry delay suggested to users while there is no quorum.
const offlineRetry = 10 * time.Second

// admitOffline decides without the cluster: users with a named seat are admitted, others if the
// node has leased seats.
func (a *Allocator) admitOffline(v fsm.View, s Session) error {
	if v.HasSeat(s.User, s.Document, a.now()) {
		if why := a.refusalIn(v, s); why != nil {
			return a.refuse(s, why.Text, why)
		}
		return nil
	}
	if why := v.SeatsClosed(a.now()); why != nil {
		return a.refuse(s, why.Text, why)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	own := v.SeatLease(a.cfg.Self)
	if own != nil && a.cfg.Now().Before(a.lease.until) && len(a.lease.used) < min(own.Session+own.Usage, a.lease.limit) {
		a.lease.used[s.ID] = true
		return nil
	}
	return &Refusal{
		Text: "No license seat can be assigned right now, because this node cannot reach the rest of its cluster.",
		Free: offlineRetry, Unreachable: true, Cause: fsm.SeatsUnknown,
	}
}

// unreachableAfter is how long the cluster must be unreachable before the node admits sessions without asking it. The delay allows for
// the election of a leader.
const unreachableAfter = 3 * time.Second

// checkReachable records whether the node can reach its cluster.
func (a *Allocator) checkReachable() (current bool) {
	current = a.cfg.Current()
	a.mu.Lock()
	defer a.mu.Unlock()
	switch {
	case current:
		a.unreachableSince = time.Time{}
	case a.unreachableSince.IsZero():
		a.unreachableSince = a.cfg.Now()
	}
	return current
}

// cutOff reports whether the cluster has been unreachable for too long to ask it.
func (a *Allocator) cutOff() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return !a.unreachableSince.IsZero() && a.cfg.Now().Sub(a.unreachableSince) > unreachableAfter && !a.cfg.Current()
}

// A lease is renewed every leaseRenew, or more often if license.grace is short.
const (
	leaseRenew   = time.Minute
	leaseRenewal = 3 // minimum number of renewals per license.grace
)

// renewLease leases seats for use without a quorum, if license.grace is set. The node takes 1/(n+1) of the free seats, where n is
// the number of serving nodes, so that about half of them stay unleased. It gives seats back when few are left.
func (a *Allocator) renewLease(ctx context.Context, v fsm.View) error {
	own, grace := fsm.SeatLease{}, fsm.LicenseGrace.In(v)
	if row := v.SeatLease(a.cfg.Self); row != nil {
		own = *row
	}
	if grace == 0 && own.Session+own.Usage == 0 {
		return nil
	}
	want := fsm.LeaseSeats{Node: a.cfg.Self, For: grace}
	session, usage := v.SeatRoom(fsm.SeatSession, a.now()), v.SeatRoom(fsm.SeatUsage, a.now())
	if grace > 0 {
		want.Session, want.Usage = a.leaseShare(v, session, own.Session), a.leaseShare(v, usage, own.Usage)
		a.keepUsedLeases(&want, own)
	}
	now := a.cfg.Now()
	// Give seats back at once if the cluster has run out of them.
	short := session <= 0 && want.Session < own.Session || usage <= 0 && want.Usage < own.Usage
	if due := now.Sub(a.lease.requested) >= min(leaseRenew, grace/leaseRenewal); !due && !short {
		return nil
	}
	until, most := now.Add(grace), want.Session+want.Usage
	if most+own.Session+own.Usage > 0 {
		// If the response is lost, either the old or the new lease may be in effect, so first apply the stricter limits of both.
		a.mu.Lock()
		if until.Before(a.lease.until) {
			a.lease.until = until
		}
		a.lease.limit = min(a.lease.limit, most)
		a.mu.Unlock()
		if err := a.cfg.Apply(ctx, &want); err != nil {
			return err
		}
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.lease.requested, a.lease.until, a.lease.limit = now, until, most
	return nil
}

// keepUsedLeases raises the counts in the lease request want, so that they cover the seats that this node has handed out from its current
// lease own to sessions that have no seat in the state yet.
func (a *Allocator) keepUsedLeases(want *fsm.LeaseSeats, own fsm.SeatLease) {
	a.mu.Lock()
	given := len(a.lease.used)
	a.mu.Unlock()
	session := min(given, own.Session)
	want.Session = max(want.Session, session)
	want.Usage = max(want.Usage, min(given-session, own.Usage))
}

// leaseShare returns how many seats of one kind this node should lease, given the number of free seats and of those it has leased.
func (a *Allocator) leaseShare(v fsm.View, free, own int) int {
	nodes, serves := 0, false
	shared := v.SharedEngines()
	for _, n := range v.Nodes() {
		forwards := slices.ContainsFunc(shared, func(e fsm.SharedEngine) bool { return e.Application.Seats && e.Application.Selects(n) })
		if n.Serves() || forwards {
			nodes++
			serves = serves || n.ID == a.cfg.Self
		}
	}
	if !serves {
		return 0
	}
	return max(free+own, 0) / (nodes + 1)
}
