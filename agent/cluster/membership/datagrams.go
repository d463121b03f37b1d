package membership

import (
	"context"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/fsm/peer"
	port "github.com/ushercluster/usher/transport"
)

// DatagramsFrom is the number of nodes from which a cluster gossips by datagram. A smaller one gains nothing.
const DatagramsFrom = 32

const (
	maintainEvery = time.Second
	bindEvery     = time.Minute // between attempts to open the UDP port

	maxPart = port.MaxPayload - 1 // the largest packet in a datagram, after its flags
)

// Datagrams is what gossip needs of transport.Datagrams.
type Datagrams interface {
	Listen(ctx context.Context, receive func(from peer.ID, boot uint64, payload []byte)) (serve func(context.Context), err error)
	Send(to peer.ID, boot uint64, addr string, payload []byte)
}

// Ways says how this node's packets travel to the other live nodes.
type Ways struct {
	Wanted       bool      // the cluster is large enough for datagrams
	Off          bool      // this node's configuration forbids them
	Err          error     // why the UDP port cannot be opened
	ByDatagram   int       // the number of nodes
	ByConnection []peer.ID // the others
}

// Ways returns how this node's packets travel now.
func (m *Membership) Ways() Ways {
	w := Ways{Wanted: m.cfg.WantsDatagrams(), Off: m.cfg.Datagrams == nil}
	if err := m.bindErr.Load(); err != nil {
		w.Err = *err
	}

	for _, p := range m.Peers() {
		switch {
		case p.ID == m.cfg.Self || p.Status != peer.StatusAlive:
		case m.transport.paths.isProven(p.ID):
			w.ByDatagram++
		default:
			w.ByConnection = append(w.ByConnection, p.ID)
		}
	}
	return w
}

// runDatagrams opens the UDP port once the cluster is large enough, and then maintains the paths until ctx ends. If the cluster shrinks,
// the port stays open for the nodes that do not know that yet.
func (m *Membership) runDatagrams(ctx context.Context) {
	serve := m.awaitDatagrams(ctx)
	if serve == nil {
		return
	}

	var serving sync.WaitGroup
	defer serving.Wait()
	serving.Go(func() { serve(ctx) })

	paths := m.transport.paths
	defer paths.activate(false)
	for ctx.Err() == nil {
		paths.activate(m.cfg.WantsDatagrams())
		peers := m.Peers()
		paths.maintain(peers, m.barred(peers))
		await(ctx, time.After(maintainEvery), paths.due)
	}
}

// barred returns the nodes that the leader cannot reach by TCP, except those that are known to be merely slow. What other nodes report
// does not count, because one broken pair would make every node dial the leader.
func (m *Membership) barred(peers []peer.Peer) (ids []peer.ID) {
	for _, p := range peers {
		if len(p.Load.Unreachable) > 0 && m.cfg.Leads(p.ID) {
			ids = slices.Clone(p.Load.Unreachable)
		}
	}
	return slices.DeleteFunc(ids, m.cfg.Delayed)
}

// awaitDatagrams returns the function that serves the UDP port, or nil if datagrams are off or ctx has ended.
func (m *Membership) awaitDatagrams(ctx context.Context) func(context.Context) {
	for m.cfg.Datagrams != nil && ctx.Err() == nil {
		// A node that joins should have its port before it gossips, so it checks again as soon as its state changes.
		joining := m.cfg.Joining()
		if !m.cfg.WantsDatagrams() {
			await(ctx, cadence.Next(maintainEvery), joining)
			continue
		}

		serve, err := m.cfg.Datagrams.Listen(ctx, m.transport.receiveDatagram)
		if err == nil {
			m.bindErr.Store(nil)
			return serve
		}
		if m.bindErr.Swap(&err) == nil {
			m.log.Warn().Err(err).Msg("gossip uses only TCP, because its UDP port cannot be opened; will retry")
		}
		await(ctx, time.After(bindEvery), nil)
	}
	return nil
}

// reportToLeader sends a voter's load report to the leader on a connection. If only datagrams did, a leader that accepts no connections
// would not notice.
func (m *Membership) reportToLeader() {
	if !m.cfg.WantsDatagrams() || !m.cfg.Votes() {
		return
	}

	for _, p := range m.Peers() {
		if p.ID != m.cfg.Self && m.cfg.Leads(p.ID) {
			for _, packet := range compound(m.reports.lastSent()) {
				m.transport.sendOnConnection(p.ID, packet)
			}
		}
	}
}

// LastHeard returns when a voter's gossip last showed that it can connect to this node, which is the leader.
func (m *Membership) LastHeard(id peer.ID) time.Time {
	if m.cfg.WantsDatagrams() {
		return m.transport.in.lastPacket(id)
	}
	p, _ := m.Peer(id)
	return p.Load.Received
}

// newPaths returns the paths of a transport. None is used before runDatagrams activates them.
func newPaths(t *transport) *paths {
	send := func(to peer.ID, boot uint64, payload []byte) {
		// A node may request a receipt before gossip has announced it.
		addr, _ := t.addresses.addr(to, boot)
		if addr == "" {
			addr = t.cfg.StoredAddress(to)
		}
		t.cfg.Datagrams.Send(to, boot, addr, payload)
	}
	return &paths{send: send, resend: t.sendOnConnection, onProof: t.pool.relax, due: make(chan struct{}, 1), byNode: map[peer.ID]*path{}}
}

// sendOnConnection queues a packet for a node's connection, whatever its way would be.
func (t *transport) sendOnConnection(to peer.ID, packet []byte) {
	if addr, _ := t.addresses.addr(to, 0); addr != "" {
		_ = t.pool.send(endpoint{to, addr}, packet) // It fails only after Close.
	}
}

func (t *transport) receiveDatagram(from peer.ID, boot uint64, payload []byte) {
	if packet := t.paths.receive(from, boot, payload); len(packet) > 0 {
		t.in.deliver(packet, byDatagram, memoryAddr{})
	}
}

// split returns packets for datagrams that hold the messages of a packet, in their order. It returns false if one is too large.
func split(packet []byte) (parts [][]byte, fits bool) {
	return pack(messagesIn(packet), maxPart)
}

// isTooLarge reports whether a packet has a message that fits into no datagram.
func isTooLarge(packet []byte) bool {
	if len(packet) <= maxPart {
		return false
	}
	_, fits := split(packet)
	return !fits
}

// notProbe is the kind of a packet that is no part of a probe.
const notProbe = math.MaxUint8

// probeIn returns the type and the sequence number of a packet's first message, if that is a part of a probe.
func probeIn(packet []byte) (kind byte, seq probe) {
	all := messagesIn(packet)
	if len(all) == 0 {
		return notProbe, probe{}
	}

	var s sequence
	kind = all[0][0]
	isProbe := kind == typePing || kind == typeIndirectPing || kind == typeAck || kind == typeNack
	if !isProbe || decodeMessage(all[0], &s) != nil {
		return notProbe, probe{}
	}
	return kind, probe{s.SeqNo, true}
}

// targetOf returns the node for which a packet requests an indirect ping, or "".
func targetOf(packet []byte) peer.ID {
	var request struct{ Node string }
	_ = decodeMessage(messagesIn(packet)[0], &request) // A malformed request names no node.
	id, _, _ := parseName(request.Node)
	return id
}

// messageHandle is shared, because it caches what it has learned about each type.
var messageHandle codec.MsgpackHandle

func decodeMessage(message []byte, into any) error {
	return codec.NewDecoderBytes(message[1:], &messageHandle).Decode(into)
}
