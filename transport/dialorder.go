package transport

import (
	"context"
	"slices"
	"sync"
	"time"
)

// A handshake costs both sides about a millisecond of a processor. When a machine dies, or all start
// together, every agent wants dozens at a time. If all began at once, all would be late. So an agent begins a few at
// a time, of those with the same address fewer still, and first those without which the cluster has no leader.
const (
	maxHandshaking  = 12 // at a time
	keptForUrgent   = 4  // of these, so that an election waits for nobody
	maxSameAddress  = 2  // dials at a time, but for urgent ones
	patientFallsOff = 500 * time.Millisecond
)

// urgency says which of the dials that wait comes first.
type urgency uint8

const (
	urgent  urgency = iota // Raft and the pulse between voters
	prompt                 // what somebody waits for
	patient                // gossip, which repeats itself
)

func urgencyOf(proto Proto, voters bool) urgency {
	switch proto {
	case ProtoRaft, ProtoPulse:
		if voters {
			return urgent
		}
	case ProtoGossip, ProtoGossipStream:
		return patient
	}
	return prompt
}

// turn is a step of a dial that waits to be taken: to connect to an address, which costs nothing here and may take
// long, or with no address the handshake.
type turn struct {
	urgency urgency
	since   time.Time
	addr    string
	begin   chan struct{} // closed when it may begin
	extra   bool          // it began although its address had maxSameAddress dials, which only an urgent one does
}

// underWay are the steps that are being taken.
type underWay struct {
	handshakes int
	dials      map[string]int // by address
}

func (w underWay) allows(t *turn) bool {
	switch {
	case t.addr != "":
		return t.urgency == urgent || w.dials[t.addr] < maxSameAddress
	case t.urgency == urgent:
		return w.handshakes < maxHandshaking
	}
	return w.handshakes < maxHandshaking-keptForUrgent
}

// nextTurn decides which of those that wait begins now, -1 for none.
func nextTurn(waiting []*turn, now underWay) int {
	next := -1
	for i, t := range waiting {
		if now.allows(t) && (next < 0 || t.before(waiting[next])) {
			next = i
		}
	}
	return next
}

// before puts urgent ones first. A patient one counts as having come later than it did: it waits longer, but not for ever.
func (t *turn) before(o *turn) bool {
	if (t.urgency == urgent) != (o.urgency == urgent) {
		return t.urgency == urgent
	}
	return t.asIfSince().Before(o.asIfSince())
}

func (t *turn) asIfSince() time.Time {
	if t.urgency == patient {
		return t.since.Add(patientFallsOff)
	}
	return t.since
}

// dialOrder gives dials their turns. Its zero value is ready.
type dialOrder struct {
	mu      sync.Mutex
	waiting []*turn
	now     underWay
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

// end is for a turn that was taken, or is not waited for any more.
func (o *dialOrder) end(t *turn) {
	o.mu.Lock()
	defer o.mu.Unlock()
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

// advance lets those begin whose turn it is. The lock is held.
func (o *dialOrder) advance() {
	for i := nextTurn(o.waiting, o.now); i >= 0; i = nextTurn(o.waiting, o.now) {
		t := o.waiting[i]
		o.waiting = slices.Delete(o.waiting, i, i+1)
		t.extra = o.now.dials[t.addr] >= maxSameAddress
		close(t.begin)
		if t.addr == "" {
			o.now.handshakes++
			continue
		}
		if o.now.dials == nil {
			o.now.dials = map[string]int{}
		}
		o.now.dials[t.addr]++
	}
}
