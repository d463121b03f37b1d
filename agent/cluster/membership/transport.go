package membership

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"sync"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/memberlist"

	"github.com/ushercluster/usher/fsm/peer"
)

// streamTimeout bounds each step of a stream: dial, write, read.
const streamTimeout = 5 * time.Second

// errNoAddress means that a node is known by name only.
var errNoAddress = errors.New("no address is known for the node")

// transport is memberlist's transport over connections. It resolves memberlist's
// names to node IDs, so that Dial can verify the other side.
type transport struct {
	cfg        Config
	addresses  *addressBook
	metrics    *metrics
	pool       *pool
	in         *inbound
	pings      pings
	noteGossip func(packet []byte) // called for each outgoing packet with a status change
	packets    chan *memberlist.Packet
	streams    chan net.Conn

	ctx    context.Context // canceled by Shutdown
	cancel context.CancelFunc
	accept sync.WaitGroup

	mu     sync.Mutex
	joins  map[string]net.Conn // streams that the joiner has dialed, by the name that memberlist will dial
	joined int                 // counter for generating those names
}

var _ memberlist.NodeAwareTransport = (*transport)(nil)

// openTransport serves the listeners, which it owns from now on.
func openTransport(cfg Config, b *addressBook, m *metrics, noteGossip func([]byte)) *transport {
	ctx, cancel := context.WithCancel(context.Background())
	f := &transport{
		cfg: cfg, addresses: b, metrics: m, noteGossip: noteGossip,
		packets: make(chan *memberlist.Packet),
		streams: make(chan net.Conn),
		ctx:     ctx, cancel: cancel,
		joins: make(map[string]net.Conn),
	}
	f.pool = newPool(cfg, func(conn net.Conn) { f.in.readDialed(conn) }, m)
	f.in = &inbound{
		peerOf: cfg.PeerOf, packets: f.packets, streams: f.streams, metrics: m, log: cfg.Log, done: ctx.Done(),
		open: make(map[net.Conn]bool), byPeer: make(map[peer.ID][]net.Conn), offers: &f.pool.offers,
	}
	f.accept.Go(func() { f.in.accept(cfg.Packets, f.in.servePackets) })
	f.accept.Go(func() {
		f.in.accept(cfg.Streams, func(conn net.Conn, from peer.ID) {
			f.pool.noteContact(from)
			f.in.serveStream(conn, from)
		})
	})
	return f
}

// Shutdown implements memberlist.Transport: everything is closed and every
// goroutine has ended when it returns.
func (t *transport) Shutdown() error {
	t.in.mu.Lock()
	t.cancel() // holding the lock ensures that inbound.track adds no connection afterwards
	t.in.mu.Unlock()
	err := errors.Join(t.answerPings(), closeAll(t.cfg.Packets, t.cfg.Streams))
	t.accept.Wait()
	t.in.close()
	t.pool.close()
	return err
}

// resolve converts a memberlist address to a node ID and a dialable address. superseded is true if a later boot of the node is
// known.
func (t *transport) resolve(a memberlist.Address) (to endpoint, superseded bool, err error) {
	id, boot, ok := parseName(a.Name)
	if !ok {
		return endpoint{}, false, fmt.Errorf("node name %q is malformed", a.Name)
	}
	addr, current := t.addresses.addr(id, boot)
	if addr == "" {
		host, _, err := net.SplitHostPort(a.Addr)
		if err != nil || net.ParseIP(host).Equal(placeholder()) {
			return endpoint{}, false, fmt.Errorf("%w: %s", errNoAddress, id)
		}
		addr = a.Addr
	}
	return endpoint{id, addr}, !current, nil
}

// WriteToAddress implements memberlist.NodeAwareTransport. It never blocks. Packets that cannot be sent are dropped silently,
// because an error would make memberlist abort its probe without counting it as a failure of the node.
func (t *transport) WriteToAddress(b []byte, a memberlist.Address) (time.Time, error) {
	if !t.pings.note(b) {
		return time.Time{}, net.ErrClosed
	}
	if hasStatusChange(b) {
		t.noteGossip(b)
	}
	to, superseded, err := t.resolve(a)
	switch {
	case err != nil, len(b) == 0, len(b) > maxFrame:
		t.metrics.drop(droppedAddress, 1)
		return time.Now(), nil
		// The packet is for an earlier start of the node. Drop it, because the node's current process does not expect it.
	case superseded:
		return time.Now(), nil
	}
	if isOnlyNews(b) {
		to = t.pool.recipient(to)
	}
	return time.Now(), t.pool.send(to, bytes.Clone(b)) // Send a copy, because memberlist still owns b.
}

// DialAddressTimeout implements memberlist.NodeAwareTransport.
func (t *transport) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	if conn := t.takeJoin(a.Name); conn != nil {
		return conn, nil
	}
	to, _, err := t.resolve(a)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(t.ctx, timeout)
	defer cancel()
	conn, err := t.cfg.Dial(ctx, to.id, to.addr, true)
	if err != nil {
		t.metrics.dialsFailed.WithLabelValues(dialStream).Inc()
		return nil, fmt.Errorf("dial: %w", err)
	}
	return t.boundedStream(conn)
}

// boundedStream wraps an outgoing stream so that its input is limited and checked, and so that Shutdown closes it.
func (t *transport) boundedStream(conn net.Conn) (net.Conn, error) {
	if !t.in.track(conn) {
		conn.Close()
		return nil, net.ErrClosed
	}
	return &checkedStream{Conn: newStream(conn, func() error { return t.in.closeConn(conn) })}, nil
}

// registerJoin stores an open stream and returns a name under which memberlist can "dial" it. If memberlist were given the real
// address, it would resolve DNS names itself and ignore deadlines.
func (t *transport) registerJoin(conn net.Conn) (name string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.joined++
	name = "join " + strconv.Itoa(t.joined)
	t.joins[name] = conn
	return name
}

// takeJoin returns and removes the stream that was registered under a name.
func (t *transport) takeJoin(name string) net.Conn {
	t.mu.Lock()
	defer t.mu.Unlock()
	conn := t.joins[name]
	delete(t.joins, name)
	return conn
}

// FinalAdvertiseAddr implements memberlist.Transport.
func (t *transport) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return advertisedAddr(t.cfg.Advertise)
}

// PacketCh implements memberlist.Transport.
func (t *transport) PacketCh() <-chan *memberlist.Packet { return t.packets }

// StreamCh implements memberlist.Transport.
func (t *transport) StreamCh() <-chan net.Conn { return t.streams }

// WriteTo implements memberlist.Transport. It is not called, because every
// address has a name.
func (t *transport) WriteTo([]byte, string) (time.Time, error) { return time.Time{}, errNoAddress }

// DialTimeout implements memberlist.Transport. Like WriteTo, it is never called.
func (t *transport) DialTimeout(string, time.Duration) (net.Conn, error) { return nil, errNoAddress }

// memberlist's Shutdown does not wait for a probe in progress, whose goroutine keeps running until the ack times out. That takes up
// to eight seconds if the node has been unhealthy. So the transport records the pings that it sends, and acknowledges them itself
// at shutdown.

// longestProbe is when memberlist gives up on a ping: ProbeInterval times
// AwarenessMaxMultiplier.
const longestProbe = 8 * time.Second

// ProbeTimeout is how long a ping waits for its ack. If another node requests an indirect ping just as Close is called, an idle
// memberlist goroutine outlives Close by this long.
const ProbeTimeout = 500 * time.Millisecond

// sequence is the sequence number of a ping or an ack. Their other fields are not needed here.
type sequence struct{ SeqNo uint32 }

// pings tracks the pings that may still await an ack: our own probes, one at a time, and indirect pings that other nodes requested.
type pings struct {
	mu     sync.Mutex
	sent   map[uint32]time.Time
	closed bool
}

// note records an outgoing packet if it is a ping. After close it returns false; the packet must then not be sent, which makes
// memberlist abandon its probe immediately.
func (p *pings) note(packet []byte) bool {
	seq, isPing := pingIn(packet)
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return false
	}
	if !isPing {
		return true
	}
	now := time.Now()
	for old, at := range p.sent {
		if now.Sub(at) > longestProbe {
			delete(p.sent, old)
		}
	}
	if p.sent == nil {
		p.sent = make(map[uint32]time.Time)
	}
	p.sent[seq] = now
	return true
}

// close stops further sends and returns a fabricated ack for each recorded ping.
func (p *pings) close() ([]*memberlist.Packet, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	var acks []*memberlist.Packet
	for seq := range p.sent {
		b := bytes.NewBuffer([]byte{typeAck})
		if err := codec.NewEncoder(b, msgpack).Encode(sequence{seq}); err != nil {
			return acks, fmt.Errorf("encode ack: %w", err)
		}
		acks = append(acks, &memberlist.Packet{Buf: b.Bytes(), From: memoryAddr{}, Timestamp: time.Now()})
	}
	p.sent = nil
	return acks, nil
}

// pingIn returns the sequence number of the ping at the start of a packet, if there is one.
func pingIn(packet []byte) (seq uint32, ok bool) {
	all := messagesIn(packet)
	if len(all) == 0 || all[0][0] != typePing {
		return 0, false
	}
	var s sequence
	if err := codec.NewDecoderBytes(all[0][1:], msgpack).Decode(&s); err != nil {
		return 0, false
	}
	return s.SeqNo, true
}

// answerPings acknowledges the recorded pings while memberlist still accepts packets.
func (t *transport) answerPings() error {
	acks, err := t.pings.close()
	deadline := time.NewTimer(time.Second)
	defer deadline.Stop()
	for _, ack := range acks {
		select {
		case t.packets <- ack:
		case <-deadline.C:
			return fmt.Errorf("answer pings: %w", net.ErrClosed)
		}
	}
	return err
}
