package membership

import (
	"context"
	"encoding/binary"
	"math"
	"slices"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/fsm/peer"
)

// While memberlist has something to gossip, it sends to 15 random nodes per second. Load reports never end, so every node would keep a
// connection to every other. A large cluster therefore passes them along a ring of the live nodes, ordered by ID: each node forwards
// new reports to the nodes 1, 4, 16, 64 and 256 positions after it. Push/pull repairs any losses.
const (
	ringStride     = 4
	forwardEvery   = time.Second
	urgentPause    = 100 * time.Millisecond // shortest interval between two rounds of forwarding
	suspectSyncers = 3                      // nodes that exchange their state with a suspect node

	// RingDelay is the longest time that a report needs to reach all of 1,000 nodes, if none is lost.
	RingDelay = 15 * forwardEvery
)

// successors returns the alive nodes in the order in which they follow id on the ring. peers must be sorted.
func successors(peers []peer.Peer, id peer.ID) []*peer.Peer {
	first := max(0, slices.IndexFunc(peers, func(p peer.Peer) bool { return p.ID > id }))
	out := make([]*peer.Peer, 0, len(peers))
	for i := range peers {
		if p := &peers[(first+i)%len(peers)]; p.ID != id && p.Status == peer.StatusAlive {
			out = append(out, p)
		}
	}
	return out
}

// neighbors returns the nodes to which self forwards reports.
func neighbors(peers []peer.Peer, self peer.ID) (out []*peer.Peer) {
	ring := successors(peers, self)
	for step := 1; step <= len(ring); step *= ringStride {
		out = append(out, ring[step-1])
	}
	return out
}

// precedes reports whether self is one of the last suspectSyncers alive nodes before id.
func precedes(peers []peer.Peer, self, id peer.ID) bool {
	ring := successors(peers, id)
	return slices.ContainsFunc(ring[max(0, len(ring)-suspectSyncers):], func(p *peer.Peer) bool { return p.ID == self })
}

// runRing forwards load reports along the ring while the cluster is large, or this node is joining. It returns when ctx ends.
func (m *Membership) runRing(ctx context.Context) {
	for ctx.Err() == nil {
		joining := m.cfg.Joining()
		large := joining != nil || m.cfg.Large()
		m.reports.useRing(large)
		m.transport.pool.large.Store(large)
		if !large {
			await(ctx, cadence.Next(forwardEvery), nil)
			continue
		}

		m.forward()
		m.reportToLeader()
		if joining != nil { // The cluster may turn out to be small at any moment.
			await(ctx, time.After(forwardEvery), joining)
			continue
		}
		await(ctx, time.After(urgentPause), nil)
		await(ctx, time.After(forwardEvery-urgentPause), m.reports.forwardNow)
	}
}

// useRing selects how reports travel. A node that leaves the ring gossips its own report again, because nodes that are not on the ring
// may not have passed it on.
func (r *reports) useRing(on bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	// nextSend stays, or every later report would wait for the shifted schedule.
	wasOn := r.onRing.Swap(on)
	if own, hasOwn := r.byNode[r.self]; wasOn && !on && hasOwn {
		r.queue.QueueBroadcast(broadcast{r.self, own.raw})
	}
}

func await(ctx context.Context, due <-chan time.Time, sooner <-chan struct{}) {
	select {
	case <-due:
	case <-sooner:
	case <-ctx.Done():
	}
}

// forward sends the reports that are new since the last call to this node's neighbors on the ring.
func (m *Membership) forward() {
	m.reports.queueOwn()
	packets := compound(m.reports.takeFresh())
	for _, p := range neighbors(m.Peers(), m.cfg.Self) {
		for _, b := range packets {
			_, _ = m.transport.WriteToAddress(b, memberlist.Address{Addr: p.Addr, Name: nodeName(p.ID, p.Boot)}) // fails only after Close
		}
	}
}

// takeFresh returns the reports that have not been forwarded yet.
func (r *reports) takeFresh() (out [][]byte) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, raw := range r.fresh {
		out = append(out, raw)
	}
	clear(r.fresh)
	return out
}

// lastSent returns this node's latest report that has gone out, if there is one.
func (r *reports) lastSent() [][]byte {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.sent.ID == "" {
		return nil
	}
	return [][]byte{encodeReport(r.sent)}
}

// compound packs reports into packets.
func compound(reports [][]byte) [][]byte {
	messages := make([][]byte, len(reports))
	for i, report := range reports {
		messages[i] = append([]byte{typeUser}, report...)
	}

	packets, _ := pack(messages, packetSize) // maxReport is smaller
	return packets
}

// pack puts messages into packets of at most limit bytes, as memberlist does, which does not export its own code for that. It returns
// false if a message is too large.
func pack(messages [][]byte, limit int) (packets [][]byte, fits bool) {
	const lengthSize = 2
	for len(messages) > 0 {
		head, body := []byte{typeCompound, 0}, []byte(nil)
		for len(messages) > 0 && head[1] < math.MaxUint8 && len(head)+lengthSize+len(body)+len(messages[0]) <= limit {
			head[1]++
			head = binary.BigEndian.AppendUint16(head, uint16(len(messages[0])))
			body = append(body, messages[0]...)
			messages = messages[1:]
		}
		if head[1] == 0 {
			return nil, false
		}
		packets = append(packets, append(head, body...))
	}
	return packets, len(packets) > 0
}
