package fsm

import (
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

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
		return refuse(CodeSeat, "so many seats are not free")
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
