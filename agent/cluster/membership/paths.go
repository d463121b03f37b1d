package membership

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// A datagram's payload is one byte of these flags, followed by one of memberlist's packets or by nothing.
const (
	flagRequest = 1 << iota // the sender wants a receipt
	flagReceipt             // the sender has received a request, or a probe
)

// sweepEvery limits how often a block on one path makes this node check all others.
const sweepEvery = 10 * time.Second

// paths applies the rules of way.go to the packets and datagrams that pass. It is safe for concurrent use, and never blocks.
type paths struct {
	send    func(to peer.ID, boot uint64, payload []byte) // as a datagram
	resend  func(to peer.ID, ping []byte)                 // on a connection
	onProof func(peer.ID)
	due     chan struct{} // signals that a request may be due; capacity 1

	mu      sync.Mutex
	active  bool // datagrams may be sent
	byNode  map[peer.ID]*path
	lateAt  time.Time // when an ack or a first receipt last arrived after resendAfter
	sweptAt time.Time

	firstAskedAt time.Time // when this node first requested a receipt
}

// pathTo returns the path to a boot of a node, or nil if a later boot is known. The caller holds mu.
func (ps *paths) pathTo(id peer.ID, boot uint64) *path {
	p := ps.byNode[id]
	if p != nil && boot < p.boot {
		return nil
	}

	if p == nil || boot > p.boot {
		p = &path{boot: boot}
		ps.byNode[id] = p
	}
	return p
}

// isOverloaded reports whether acks have recently been late. The caller holds mu.
func (ps *paths) isOverloaded(now time.Time) bool { return now.Sub(ps.lateAt) < overloadLasts }

// activate allows or forbids sending datagrams.
func (ps *paths) activate(on bool) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if on == ps.active {
		return
	}

	ps.active = on
	for _, p := range ps.byNode {
		*p = path{boot: p.boot} // Old proofs say nothing.
	}
}

// meet starts to prove the path to a node that has joined or returned.
func (ps *paths) meet(id peer.ID, boot uint64) {
	ps.mu.Lock()
	defer ps.mu.Unlock()

	if p := ps.pathTo(id, boot); p != nil && !p.proven && ps.active {
		p.retryAt = time.Time{}
		p.retries = 0
		signal(ps.due)
	}
}

// trySend sends a packet as datagrams if that is its way, and reports whether it did.
func (ps *paths) trySend(to peer.ID, boot uint64, packet []byte) bool {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if !ps.active {
		return false
	}
	p := ps.pathTo(to, boot)
	if p == nil {
		return false
	}

	kind, seq := probeIn(packet)
	var responds probe
	if kind == typeAck || kind == typeNack {
		responds = seq
	}
	isOwnProbe := kind == typePing && !p.relays
	p.relays = p.relays && kind != typePing

	// A barred node gets its acks, or it would suspect healthy nodes. With the news in them, it could refute its failure without TCP.
	if p.barred && responds.ok {
		packet = messagesIn(packet)[0]
	}

	parts, fits := split(packet)
	now := time.Now()
	if chooseWay(*p, sending{responds, fits, isOwnProbe, ps.isOverloaded(now), now}) == byConnection {
		// A probe that was repeated on a connection gets one response each way.
		if kind == typeAck && responds == p.owedByConnection {
			p.owedByConnection = probe{}
		}
		return false
	}

	flags := byte(0)
	switch {
	case responds.ok && responds == p.owedByDatagram:
		flags = flagReceipt
	case kind == typePing: // Its ack is the receipt.
		p.noteRequest(now)
	case p.askedAt.IsZero() && now.Sub(p.receiptAt) >= askAfter:
		flags = flagRequest
		p.noteRequest(now)
	}

	for _, part := range parts {
		ps.send(to, boot, append([]byte{flags}, part...))
		flags = 0
	}
	if isOwnProbe {
		ps.awaitAck(to, p, seq, parts[0], now)
	}
	return true
}

// awaitAck repeats a probe on a connection if its ack is late, so that a new block causes no suspicion. While acks are late anyway, that
// is left to probeFailed, because it would dial for most probes. The caller holds mu.
func (ps *paths) awaitAck(to peer.ID, p *path, seq probe, ping []byte, now time.Time) {
	p.own = ownProbe{probe: seq, packet: ping, sentAt: now, wasLate: p.own.wasLate}

	time.AfterFunc(resendAfter, func() {
		ps.mu.Lock()
		defer ps.mu.Unlock()
		if p.own.probe == seq && !p.own.wasLate && !ps.isOverloaded(time.Now()) {
			ps.resendProbe(to, p)
		}
	})
}

// probeFailed repeats a failed probe on a connection, unless that has been done. Its ack cannot undo the suspicion, but shows a block.
func (ps *paths) probeFailed(id peer.ID) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if p := ps.byNode[id]; p != nil {
		ps.resendProbe(id, p)
	}
}

func (ps *paths) resendProbe(to peer.ID, p *path) {
	if p.own.packet != nil {
		ps.resend(to, p.own.packet)
		p.own.packet = nil
		p.own.resentAt = time.Now()
	}
}

// receive handles the payload of an authentic datagram, and returns the packet in it that memberlist is to get, if any.
func (ps *paths) receive(from peer.ID, boot uint64, payload []byte) (packet []byte) {
	ps.mu.Lock()
	defer ps.mu.Unlock()

	p := ps.pathTo(from, boot)
	if len(payload) == 0 || p == nil {
		return nil
	}
	flags, packet := payload[0], payload[1:]
	if !ps.active { // The cluster has shrunk, and the sender will notice.
		return packet
	}

	now := time.Now()
	if flags&flagReceipt != 0 {
		ps.noteReceipt(from, p, now)
	}
	if flags&flagRequest != 0 {
		ps.acknowledge(from, p, now)
	}

	if kind, seq := ps.noteProbe(packet, &p.owedByDatagram); kind == typeAck && seq == p.own.probe {
		p.own = ownProbe{wasLate: now.Sub(p.own.sentAt) >= resendAfter}
		if p.own.wasLate {
			ps.lateAt = now
		}
	}
	return packet
}

// noteReceipt proves a path, or keeps it proven. The caller holds mu.
func (ps *paths) noteReceipt(from peer.ID, p *path, now time.Time) {
	if !p.proven {
		ps.onProof(from)
		if !p.askedAt.IsZero() && now.Sub(p.lastAskedAt) >= resendAfter {
			ps.lateAt = now
		}
	}
	p.noteReceipt(now)
}

// acknowledge sends a receipt. If this node needs one too, it asks in the same datagram. The caller holds mu.
func (ps *paths) acknowledge(to peer.ID, p *path, now time.Time) {
	flags := byte(flagReceipt)
	if !p.proven {
		flags |= flagRequest
		p.noteRequest(now)
	}
	ps.send(to, p.boot, []byte{flags})
}

// noteConnection is called for each packet that arrives on a connection.
func (ps *paths) noteConnection(from peer.ID, packet []byte) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	p := ps.byNode[from]
	if !ps.active || p == nil {
		return
	}

	// Only probes and their responses avoid datagrams because of a block. Reports do so routinely.
	kind, seq := ps.noteProbe(packet, &p.owedByConnection)
	if !seq.ok || !p.proven {
		return
	}

	now := time.Now()
	p.usesConnection = true
	if p.askedAt.IsZero() {
		ps.request(from, p, now)
	}

	// If the same probe gets no ack by datagram and a prompt one on a connection, the cause is no overload.
	if kind == typeAck && seq == p.own.probe && now.Sub(p.own.resentAt) < resendAfter {
		ps.lateAt = time.Time{}
	}
}

// noteProbe is like probeIn for a received packet. It records in owed that a response is due. The caller holds mu.
func (ps *paths) noteProbe(packet []byte, owed *probe) (kind byte, seq probe) {
	kind, seq = probeIn(packet)
	if kind == typePing || kind == typeIndirectPing {
		*owed = seq
	}

	// The node that has asked for an indirect ping repeats its own. If its helpers did too, one probe could cost four dials.
	if kind == typeIndirectPing {
		if target := ps.byNode[targetOf(packet)]; target != nil {
			target.relays = true
		}
	}
	return kind, seq
}

// request asks a node for a receipt. The caller holds mu.
func (ps *paths) request(to peer.ID, p *path, now time.Time) {
	ps.firstAskedAt = cmp.Or(ps.firstAskedAt, now)
	p.noteRequest(now)
	ps.send(to, p.boot, []byte{flagRequest})
}

// maintain gives up the paths whose receipts are overdue, and sends the requests that are due. peers must be sorted.
func (ps *paths) maintain(peers []peer.Peer, barred []peer.ID) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if !ps.active {
		return
	}

	now, foundBlock := time.Now(), false
	for id, p := range ps.byNode {
		listed, isListed := findPeer(peers, id)
		p.isGone = isListed && listed.Boot == p.boot && !isMember(listed)
		p.barred = slices.Contains(barred, id)

		if p.isOverdue(now, ps.isOverloaded(now)) {
			p.proven = false
			foundBlock = foundBlock || p.usesConnection
		}
		if p.needsRequest(now) {
			ps.request(id, p, now)
		}
	}

	if foundBlock && now.Sub(ps.sweptAt) >= sweepEvery {
		ps.sweep(now)
	}
}

// sweep checks all proven paths, because a firewall rarely blocks only one. Otherwise each would lose news until it is probed. The caller
// holds mu.
func (ps *paths) sweep(now time.Time) {
	ps.sweptAt = now
	for id, p := range ps.byNode {
		if p.proven {
			p.mayBeBlocked = true
			ps.request(id, p, now)
		}
	}
}

// forget drops the paths of the nodes that are in last and not in next, both sorted.
func (ps *paths) forget(last, next []peer.Peer) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for _, p := range last {
		if _, ok := findPeer(next, p.ID); !ok {
			delete(ps.byNode, p.ID)
		}
	}
}

// isProven reports whether packets to a node travel as datagrams.
func (ps *paths) isProven(id peer.ID) bool {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	p := ps.byNode[id]
	return p != nil && p.proven && !p.barred
}

// substitute returns the node that gets the news which memberlist has addressed to a random one; see path.isWorthNoDial. It returns
// false if the news is better not sent.
func (ps *paths) substitute(id peer.ID, boot uint64) (peer.ID, uint64, bool) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	now, chosen := time.Now(), ps.byNode[id]
	if !ps.active || chosen == nil || !chosen.isWorthNoDial(now) {
		return id, boot, true
	}

	var proven []peer.ID
	for other, p := range ps.byNode {
		if p.proven && !p.barred && !p.isGone {
			proven = append(proven, other)
		}
	}
	if len(proven) > 0 {
		id = proven[rand.IntN(len(proven))]
		return id, ps.byNode[id].boot, true
	}

	// A node that has just started would dial fifteen nodes a second, to repeat what its first exchange of states has told it or its partner.
	awaitsFirstProof := ps.firstAskedAt.IsZero() || now.Sub(ps.firstAskedAt) < firstProofWithin
	return id, boot, !awaitsFirstProof
}

// doubted returns the nodes that seem to get this node's packets only on a connection, although their paths still count as proven.
func (ps *paths) doubted() (ids []peer.ID) {
	ps.mu.Lock()
	defer ps.mu.Unlock()

	// In a busy cluster, the cause is usually that the node's own proof is late.
	if ps.isOverloaded(time.Now()) {
		return nil
	}
	for id, p := range ps.byNode {
		if p.proven && p.usesConnection {
			ids = append(ids, id)
		}
	}
	return ids
}
