package fsm

import (
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

const maxExtension = 7 * 24 * time.Hour // the longest timeout of an attempt

// LeaseGrace is the least by which a worker extends a lease, so that its run survives a brief outage of the network. See ADR 0107.
const LeaseGrace = time.Minute

// ExtendLease is like RenewOccurrence, but the lease lasts longer, so that the attempt survives a loss of the quorum. A later
// RenewOccurrence ends the extension. See ADR 0105.
type ExtendLease struct {
	OccurrenceID
	Fence uint64
	Node  peer.ID
	By    time.Duration
}

func (*ExtendLease) kind() Kind { return KindExtendLease }

// Sender implements NodeCommand.
func (c *ExtendLease) Sender() string { return string(c.Node) }

func (c *ExtendLease) apply(t *tx) *Error {
	if c.By < 0 || c.By > maxExtension {
		return refuse(CodeInvalid, "a lease can be extended by 0s to %s", shortDuration(maxExtension))
	}
	row, err := t.checkFence(c.OccurrenceID, c.Fence, c.Node, OccurrenceStarted)
	if err != nil {
		return err
	}
	row.Renewed = t.now
	row.Retry = t.now.Add(c.By)
	t.put(tableOccurrences, row)
	return nil
}

// LostAt returns the time from which a started attempt may be declared lost. member says whether its node is still in the cluster;
// its removal shortens an extension to LeaseGrace.
func (o *Occurrence) LostAt(member bool) Stamp {
	end := max(o.Renewed, o.Retry)
	if !member {
		end = min(end, o.Renewed.Add(LeaseGrace))
	}
	return end.Add(LeaseLost)
}
