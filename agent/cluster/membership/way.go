package membership

import "time"

// This file decides whether a packet travels as a datagram or on a connection. It does no I/O. docs/dev/datagrams.md has the reasons.
//
//	            a receipt arrives
//	unproven  ---------------------->  proven
//	    ^                                 |
//	    +---------------------------------+
//	      a request for a receipt is overdue

// way is how a packet travels.
type way string

const (
	byConnection way = "connection"
	byDatagram   way = "datagram"
)

const (
	// askAfter is the age of the last receipt from which the next datagram requests another one.
	askAfter = 2 * time.Second

	// silenceLimit is how long a proven path may owe a receipt. It is long, because an overloaded node is late on both ways, and the
	// handshakes would add to its load. blockedLimit applies instead if there is evidence of a block, and none of overload.
	silenceLimit = 8 * time.Second
	blockedLimit = 2 * time.Second

	// resendAfter is how long a probe waits for its ack before it is repeated on a connection, which leaves time for the handshake. A
	// later ack or first receipt is evidence of overload, which counts for overloadLasts.
	resendAfter   = 250 * time.Millisecond
	overloadLasts = 5 * time.Second

	// firstProofWithin is how long a node that has no proof at all sends no news, in the hope of one.
	firstProofWithin = time.Second

	// A request for a receipt is repeated after firstRetry. On an unproven path, that doubles up to lastRetry.
	firstRetry = time.Second
	lastRetry  = 2 * time.Minute
)

// path is what this node knows about its datagrams to one boot of another node.
type path struct {
	boot   uint64
	proven bool // a datagram has gone there and one has come back, and no receipt has been overdue since
	barred bool // the leader cannot reach the node by TCP, and datagrams must not hide that
	isGone bool // gossip lists the node as failed or left

	receiptAt   time.Time // when the last receipt arrived
	askedAt     time.Time // when the oldest unanswered request for a receipt was sent; zero if there is none
	lastAskedAt time.Time
	retryAt     time.Time // when to send the next request
	retries     int       // since askedAt

	// Since askedAt, the node has probed or responded on a connection, or a block has been found on another path.
	usesConnection, mayBeBlocked bool

	// The latest probe that the node has sent each way, while this node owes it a response.
	owedByDatagram, owedByConnection probe

	own    ownProbe
	relays bool // the next ping is on behalf of another node
}

// ownProbe is this node's latest probe of another one that went as a datagram.
type ownProbe struct {
	probe                   // zero once its ack has arrived by datagram
	packet           []byte // nil once it has been acknowledged or repeated
	sentAt, resentAt time.Time
	wasLate          bool // the ack of the one before came after resendAfter
}

// probe identifies a ping, or a request for an indirect one. The zero value is none.
type probe struct {
	seq uint32
	ok  bool
}

// sending describes a packet that is to be sent.
type sending struct {
	responds   probe // the probe to which it responds, if any
	fits       bool  // its messages fit into datagrams
	isOwnProbe bool  // its loss would cause a suspicion
	isBusy     bool  // the cluster is overloaded, which a receipt or an ack by datagram has shown
	now        time.Time
}

// chooseWay returns the way of a packet.
func chooseWay(p path, s sending) way {
	switch {
	case !s.fits:
		return byConnection

	// A response takes the way of its probe, because the prober knows best which one works.
	case s.responds.ok && s.responds == p.owedByConnection:
		return byConnection
	case s.responds.ok && s.responds == p.owedByDatagram:
		return byDatagram

	case p.barred:
		return byConnection
	case p.proven:
		return byDatagram

	// When all nodes start, the first receipts take seconds, and handshakes would delay them further. Other nodes repeat what is lost.
	case s.isBusy && !s.isOwnProbe && p.isUntried(s.now):
		return byDatagram
	}
	return byConnection
}

// isUntried reports whether the first receipt may simply not have arrived yet.
func (p *path) isUntried(now time.Time) bool {
	return p.receiptAt.IsZero() && (p.askedAt.IsZero() || now.Sub(p.askedAt) < silenceLimit)
}

// isOverdue reports whether a proven path has owed a receipt for too long.
func (p *path) isOverdue(now time.Time, overloaded bool) bool {
	limit := silenceLimit
	if (p.usesConnection || p.mayBeBlocked) && !overloaded {
		limit = blockedLimit
	}
	return p.proven && !p.askedAt.IsZero() && now.Sub(p.askedAt) >= limit
}

// isWorthNoDial reports whether news is better sent to another node than on a new connection to this one. Its first receipt may be on
// its way, or it may be too slow for the leader.
func (p *path) isWorthNoDial(now time.Time) bool {
	return p.isUntried(now) || p.proven && p.barred
}

// needsRequest reports whether a request for a receipt is to be sent by itself.
func (p *path) needsRequest(now time.Time) bool {
	awaitsReceipt := !p.proven || !p.askedAt.IsZero()
	return awaitsReceipt && !p.isGone && !now.Before(p.retryAt)
}

// noteRequest records that a receipt is being requested.
func (p *path) noteRequest(now time.Time) {
	if p.askedAt.IsZero() {
		p.askedAt = now
	}
	p.lastAskedAt = now

	wait := firstRetry
	if !p.proven {
		wait = min(firstRetry<<min(p.retries, 10), lastRetry)
		p.retries++
	}
	p.retryAt = now.Add(wait)
}

// noteReceipt records that the node has received a datagram. However late the receipt is, it shows that the path works.
func (p *path) noteReceipt(now time.Time) {
	p.proven = true
	p.receiptAt = now
	p.askedAt = time.Time{}
	p.retryAt = time.Time{}
	p.retries = 0
	p.usesConnection = false
	p.mayBeBlocked = false
}
