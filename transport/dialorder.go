package transport

import (
	"context"
	"slices"
	"sync"
	"time"
)

// A handshake costs each side about a millisecond of CPU time. When a machine dies or the whole cluster starts, every agent needs
// dozens of connections, and starting them all at once would make all of them slow. An agent therefore limits its concurrent
// handshakes and its dials per address, and prioritizes the dials that leader election needs.
const (
	maxHandshaking = 12  // concurrent handshakes
	keptForUrgent  = 4   // handshake slots reserved so that an election never waits
	maxSameAddress = 2   // concurrent dials per address, except for urgent dials and those that mayBypass allows
	maxDistant     = 128 // session dials to other sites that bypass these limits; see Port.MarkDistant
	// maxNearby is like maxDistant for session dials within a site. It is small, because they compete with an election for CPU time.
	maxNearby   = 6
	gossipDelay = 500 * time.Millisecond
)

// urgency is the priority of a queued dial.
type urgency uint8

const (
	urgent  urgency = iota // Raft and ProtoPulse connections between voters
	distant                // a user is waiting, and the node is far away
	nearby                 // a user is waiting, and the node is in the same site
	prompt                 // a caller is waiting
	patient                // gossip, which is repeated anyway
)

func urgencyOf(proto Proto, voters bool) urgency {
	switch proto {
	case ProtoRaft, ProtoPulse:
		if voters {
			return urgent
		}
	case ProtoSession, ProtoTrunk:
		return nearby
	case ProtoGossip, ProtoGossipStream:
		return patient
	}
	return prompt
}

// turn is a queued step of a dial. With an address it is the TCP connect, which is cheap but may be slow. Without one it is the
// handshake.
type turn struct {
	urgency  urgency
	since    time.Time
	addr     string
	begin    chan struct{} // closed when it may begin
	extra    bool          // the dial began regardless of maxSameAddress, so its handshake is not queued
	bypassed bool          // the dial skipped the usual limits, and counts only toward maxDistant or maxNearby
}

// inProgress counts the steps in progress.
type inProgress struct {
	handshakes int
	dials      map[string]int   // by address
	bypassing  [patient + 1]int // dials that count toward no other limit, by urgency
}

// mayBypass reports whether t may start regardless of the other limits.
//
// After the loss of a node, hundreds of users may need new connections to the same few agents. Those dials mostly wait, for the
// network or for a busy peer to be scheduled, so two at a time would take seconds. The first dials to a nearby node still count
// toward the limits, because a starting cluster makes a few of them to every node.
func (w inProgress) mayBypass(t *turn) bool {
	switch {
	case t.addr == "":
		return false
	case t.urgency == distant:
		return w.bypassing[distant] < maxDistant
	}
	return t.urgency == nearby && w.bypassing[nearby] < maxNearby && w.dials[t.addr] >= maxSameAddress
}

func (w inProgress) allows(t *turn) bool {
	switch {
	case t.addr != "":
		return t.urgency == urgent || w.dials[t.addr] < maxSameAddress || w.mayBypass(t)
	case t.urgency == urgent:
		return w.handshakes < maxHandshaking
	}
	return w.handshakes < maxHandshaking-keptForUrgent
}

// nextTurn returns the index of the waiting step that may start now, or -1.
func nextTurn(waiting []*turn, now inProgress) int {
	next := -1
	for i, t := range waiting {
		if now.allows(t) && (next < 0 || t.before(waiting[next])) {
			next = i
		}
	}
	return next
}

// before reports whether t should start before o. Urgent steps come first. Gossip is treated as if it had arrived later, so it
// waits longer but cannot starve.
func (t *turn) before(o *turn) bool {
	if (t.urgency == urgent) != (o.urgency == urgent) {
		return t.urgency == urgent
	}
	return t.asIfSince().Before(o.asIfSince())
}

func (t *turn) asIfSince() time.Time {
	if t.urgency == patient {
		return t.since.Add(gossipDelay)
	}
	return t.since
}

// dialOrder schedules the steps of dials. The zero value is ready to use.
type dialOrder struct {
	mu      sync.Mutex
	waiting []*turn
	now     inProgress
}

// await waits for a turn. The caller must pass it to end after the step.
func (o *dialOrder) await(ctx context.Context, u urgency, addr string) (*turn, error) {
	t := &turn{urgency: u, since: time.Now(), addr: addr, begin: make(chan struct{})}
	o.mu.Lock()
	o.waiting = append(o.waiting, t)
	o.advance()
	o.mu.Unlock()
	select {
	case <-t.begin:
		return t, nil
	case <-ctx.Done():
	}
	o.end(t)
	return nil, ctx.Err()
}

// end releases a finished turn, or cancels one that is still waiting.
func (o *dialOrder) end(t *turn) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if t.bypassed {
		o.now.bypassing[t.urgency]--
		o.advance()
		return
	}
	if i := slices.Index(o.waiting, t); i >= 0 {
		o.waiting = slices.Delete(o.waiting, i, i+1)
		return
	}
	if t.addr == "" {
		o.now.handshakes--
	} else if o.now.dials[t.addr]--; o.now.dials[t.addr] == 0 {
		delete(o.now.dials, t.addr)
	}
	o.advance()
}

// advance starts all waiting steps that the limits allow. The caller holds the lock.
func (o *dialOrder) advance() {
	for i := nextTurn(o.waiting, o.now); i >= 0; i = nextTurn(o.waiting, o.now) {
		t := o.waiting[i]
		o.waiting = slices.Delete(o.waiting, i, i+1)
		t.bypassed = o.now.mayBypass(t)
		t.extra = t.bypassed || o.now.dials[t.addr] >= maxSameAddress
		close(t.begin)
		switch {
		case t.bypassed:
			o.now.bypassing[t.urgency]++
		case t.addr == "":
			o.now.handshakes++
		default:
			if o.now.dials == nil {
				o.now.dials = map[string]int{}
			}
			o.now.dials[t.addr]++
		}
	}
}
