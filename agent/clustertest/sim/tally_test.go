package sim

import (
	"fmt"
	"time"

	"github.com/ushercluster/usher/fsm"
)

// passLifetime is how long a usage pass stays taken.
const passLifetime = 28 * 24 * time.Hour

// tallyOf counts the taken seats in a state's rows, excluding expired ones.
func tallyOf(v fsm.View) (c fsm.SeatCount) {
	now := fsm.StampOf(v.At())
	for s := range v.Seats() {
		if s.Kind == fsm.SeatSession {
			c.Session++
		}
	}
	for h := range v.HeldSeats() {
		if h.Free > now {
			c.Session++
		}
	}
	for p := range v.Passes() {
		if p.At.Add(passLifetime) > now {
			c.Usage++
		}
	}
	for a := range v.Assignments() {
		switch {
		case a.Free != 0 && a.Free <= now:
		case a.Kind == fsm.SeatNamed:
			c.Named++
		default:
			c.Document++
		}
	}
	for _, n := range v.Nodes() {
		if l := v.SeatLease(n.ID); l != nil && l.Until > now {
			c.LeasedSession += l.Session
			c.LeasedUsage += l.Usage
		}
	}
	return c
}

// miscounted lists where a state's own counts, or the seats' counts of their sessions, differ from the rows.
func miscounted(v fsm.View) (out []string) {
	want, got := tallyOf(v), v.SeatCount(0)
	got.Meta, got.LeaseEnds = want.Meta, want.LeaseEnds
	if got != want {
		out = append(out, fmt.Sprintf("the rows add up to %+v, but the state counts %+v", want, got))
	}
	open, sitting := map[fsm.SeatKind]int{}, map[fsm.SeatKind]int{}
	for a := range v.Assignments() {
		open[a.Kind] += a.Open
	}
	for s := range v.Seats() {
		sitting[s.Kind]++
	}
	for _, k := range []fsm.SeatKind{fsm.SeatNamed, fsm.SeatDocument} {
		if open[k] != sitting[k] {
			out = append(out, fmt.Sprintf("%d sessions are on %s seats, which count %d", sitting[k], k, open[k]))
		}
	}
	return out
}

// leaked lists the leftover rows in a state that should hold only permanently assigned seats.
func leaked(v fsm.View) (out []string) {
	rows := v.Rows()
	for _, table := range []string{"seats", "held_seats", "passes", "seat_leases"} {
		n, ok := rows[table]
		if n != 0 || !ok {
			out = append(out, fmt.Sprintf("%d rows are left in %s", n, table))
		}
	}
	for a := range v.Assignments() {
		if a.Released != 0 || a.Open != 0 {
			out = append(out, fmt.Sprintf("%+v is left", *a))
		}
	}
	return out
}

// limits checks successive states against the license. Usage may grow only up to the license; usage above a reduced license may
// remain, but must not grow.
type limits struct {
	license uint64 // the number of the license in the previous state
	owned   fsm.Owned
	taken   fsm.SeatCount
}

// step describes what was granted beyond the license since the last state, or returns "".
func (l *limits) step(v fsm.View) string {
	now, license := tallyOf(v), v.License()
	if license == nil {
		return "" // no license has been applied yet
	}
	before := *l
	*l = limits{license.Number, license.Owned(fsm.StampOf(v.At())), now}
	switch {
	case before.license == 0:
	case before.license != l.license:
		// The license has changed, so each new seat may have been granted under either the old or the new license.
		for _, k := range fsm.SeatKinds() {
			if n := taken(&now, k); n > max(taken(&before.taken, k), most(before.owned, k), most(l.owned, k)) {
				return fmt.Sprintf("%d %s seats are taken, of %+v or %+v", n, k, before.owned, l.owned)
			}
		}
	default:
		for _, k := range []fsm.SeatKind{fsm.SeatDocument, fsm.SeatSession} {
			if n, had := taken(&now, k), taken(&before.taken, k); n > max(had, l.owned.Of(k)) {
				return fmt.Sprintf("%d %s seats are taken, after %d, of %d", n, k, had, l.owned.Of(k))
			}
		}
		if n, had := tokens(&now, l.owned), tokens(&before.taken, l.owned); n > max(had, l.owned.Tokens) {
			return fmt.Sprintf("%d named seats and %d passes are worth %d tokens, after %d, of %+v", now.Named, taken(&now, fsm.SeatUsage),
				n, had, l.owned)
		}
	}
	return ""
}

// taken returns the number of taken or leased seats of a kind.
func taken(c *fsm.SeatCount, k fsm.SeatKind) int {
	switch k {
	case fsm.SeatSession:
		return c.Session + c.LeasedSession
	case fsm.SeatUsage:
		return c.Usage + c.LeasedUsage
	}
	return c.Of(k)
}

// A token is worth a named seat or this many passes.
const passesPerToken = 10

// tokens returns how many tokens the named seats and passes beyond the license need.
func tokens(c *fsm.SeatCount, o fsm.Owned) int {
	passes := max(taken(c, fsm.SeatUsage)-o.Usage, 0)
	return max(c.Named-o.Named, 0) + (passes+passesPerToken-1)/passesPerToken
}

// most returns how many seats of a kind a license allows if all its tokens are spent on them.
func most(o fsm.Owned, k fsm.SeatKind) int {
	switch k {
	case fsm.SeatNamed:
		return o.Named + o.Tokens
	case fsm.SeatUsage:
		return o.Usage + passesPerToken*o.Tokens
	}
	return o.Of(k)
}
