package transport

import (
	"bytes"
	"context"
	"crypto/cipher"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ushercluster/usher/fsm/peer"
)

const (
	datagramQueue  = 1024    // datagrams that wait to be written
	datagramBuffer = 1 << 20 // bytes that wait to be read, if the system allows that many
	resolveEvery   = 30 * time.Second
)

// DatagramConfig holds the parameters of Port.Datagrams.
type DatagramConfig struct {
	Self    peer.ID
	Boot    uint64 // the number of this start
	Cluster string // the cluster's UUID

	// KeyOf returns the public seal key of a node, or nil if the cluster has no such node. It is called for every datagram, so that a
	// removal applies at once, and must not block.
	KeyOf func(peer.ID) []byte

	// Agree returns the result of X25519 for this node's seal key and another's public one.
	Agree func(public []byte) ([]byte, error)
}

// Datagrams sends and receives encrypted UDP datagrams on the number of the cluster port. It guarantees only that a payload is from
// the named node, and is received at most once. See docs/dev/datagrams.md. It is safe for concurrent use.
type Datagrams struct {
	cfg   DatagramConfig
	port  *Port
	queue chan outgoing

	mu sync.Mutex
	// An entry is never deleted, because its counter and window must last as long as this boot. Only nodes of the cluster get one.
	partners map[peer.ID]*partner
}

// partner is what this node remembers about another one. Datagrams.mu guards it.
type partner struct {
	public     []byte // the seal key from which the ciphers were derived
	seal, open cipher.AEAD
	sent       uint64
	window     replayWindow

	name       string // the host:port that was looked up last
	resolved   netip.AddrPort
	resolvedAt time.Time // when that lookup began
}

type outgoing struct {
	to      peer.ID
	boot    uint64
	addr    string
	payload []byte
}

// Datagrams returns the port's datagrams. It opens no socket.
func (p *Port) Datagrams(cfg DatagramConfig) *Datagrams {
	return &Datagrams{cfg: cfg, port: p, queue: make(chan outgoing, datagramQueue), partners: map[peer.ID]*partner{}}
}

// Listen binds the UDP port. The returned function serves it until its context ends, and must be called. It passes each authentic
// payload to receive, which may keep it.
func (d *Datagrams) Listen(ctx context.Context, receive func(from peer.ID, boot uint64, payload []byte)) (func(context.Context), error) {
	addr := d.port.Addr().String()
	in, err := d.port.nw.ListenPacket(ctx, addr)
	if err != nil {
		return nil, fmt.Errorf("open UDP port %s: %w", addr, err)
	}
	if socket, ok := in.(*net.UDPConn); ok {
		_ = socket.SetReadBuffer(datagramBuffer) // A smaller buffer only loses more in a burst.
	}

	// Two nodes that sent from their cluster ports would open each other's stateful firewall for a while, so a datagram could arrive
	// although later ones will not. With another source port, every datagram is unsolicited.
	host, _, _ := net.SplitHostPort(addr)
	out, err := d.port.nw.ListenPacket(ctx, net.JoinHostPort(host, "0"))
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open a UDP socket: %w", err), in.Close())
	}

	return func(ctx context.Context) {
		var running sync.WaitGroup
		running.Go(func() { d.read(in, receive) })
		running.Go(func() { d.write(ctx, out, &running) })

		<-ctx.Done()
		in.Close()
		out.Close()
		running.Wait()
	}, nil
}

// Send queues a payload of at most MaxPayload bytes for one boot of a node. The payload must not change afterward. Send never blocks,
// and does not report a loss.
func (d *Datagrams) Send(to peer.ID, boot uint64, addr string, payload []byte) {
	select {
	case d.queue <- outgoing{to, boot, addr, payload}:
	default:
		d.count(datagramUnsent)
	}
}

// write sends the queued payloads. It has its own goroutine, because a socket blocks while many neighbors' addresses are unresolved.
func (d *Datagrams) write(ctx context.Context, socket net.PacketConn, lookups *sync.WaitGroup) {
	for {
		select {
		case <-ctx.Done():
			return
		case o := <-d.queue:
			d.count(d.writeOne(ctx, socket, o, lookups))
		}
	}
}

func (d *Datagrams) writeOne(ctx context.Context, socket net.PacketConn, o outgoing, lookups *sync.WaitGroup) (result string) {
	d.mu.Lock()
	p := d.partner(o.to)
	if p == nil || len(o.payload) > MaxPayload {
		d.mu.Unlock()
		return datagramUnsent
	}
	p.sent++
	datagram := sealDatagram(p.seal, d.cfg.Self, stamp{d.cfg.Boot, p.sent}, o.boot, o.payload)
	to := d.destination(ctx, p, o.addr, lookups)
	d.mu.Unlock()

	if !to.IsValid() {
		return datagramUnsent
	}
	if _, err := socket.WriteTo(datagram, net.UDPAddrFromAddrPort(to)); err != nil {
		return datagramUnsent
	}
	return datagramSent
}

// destination returns the IP address for a partner's host:port, which is invalid while a name has not been resolved. It never waits for
// a name server. The caller holds mu.
func (d *Datagrams) destination(ctx context.Context, p *partner, addr string, lookups *sync.WaitGroup) netip.AddrPort {
	if literal, err := netip.ParseAddrPort(addr); err == nil {
		return literal
	}
	if p.name == addr && time.Since(p.resolvedAt) < resolveEvery {
		return p.resolved
	}

	p.name = addr
	p.resolvedAt = time.Now()
	lookups.Go(func() {
		found, err := resolve(ctx, d.port.nw, addr)
		d.mu.Lock()
		defer d.mu.Unlock()
		if err == nil && p.name == addr { // The last address is still the best guess while the name servers fail.
			p.resolved = found
		}
	})
	return p.resolved
}

// resolve returns the lowest address of a host:port, so that the choice does not change with the order of a name server's response.
func resolve(ctx context.Context, nw Network, addr string) (netip.AddrPort, error) {
	ctx, cancel := context.WithTimeout(ctx, DialTimeout)
	defer cancel()

	host, port, _ := net.SplitHostPort(addr)
	texts, err := nw.LookupHost(ctx, host)
	var found []netip.AddrPort
	for _, text := range texts {
		if at, err := netip.ParseAddrPort(net.JoinHostPort(text, port)); err == nil {
			found = append(found, at)
		}
	}
	if len(found) == 0 {
		return netip.AddrPort{}, errors.Join(errors.New("no address"), err)
	}
	return slices.MinFunc(found, netip.AddrPort.Compare), nil
}

// partner returns what this node knows about another one, or nil if that is no node of the cluster. The caller holds mu.
func (d *Datagrams) partner(id peer.ID) *partner {
	public := d.cfg.KeyOf(id)
	if public == nil || id == d.cfg.Self {
		return nil
	}

	p := d.partners[id]
	if p == nil {
		p = &partner{}
		d.partners[id] = p
	}

	// Even a failure is remembered, so that forged datagrams cannot make this node repeat the key agreement.
	if !bytes.Equal(p.public, public) {
		p.public = public
		p.seal, p.open = d.ciphers(id, public)
	}
	if p.seal == nil {
		return nil
	}
	return p
}

// ciphers returns the ciphers for the datagrams to and from a node, or nil if its key is unusable.
func (d *Datagrams) ciphers(id peer.ID, public []byte) (seal, open cipher.AEAD) {
	shared, err := d.cfg.Agree(public)
	if err != nil {
		return nil, nil
	}

	seal, sealErr := datagramCipher(shared, d.cfg.Cluster, d.cfg.Self, id)
	open, openErr := datagramCipher(shared, d.cfg.Cluster, id, d.cfg.Self)
	if sealErr != nil || openErr != nil {
		return nil, nil
	}
	return seal, open
}

// read receives datagrams until the socket is closed. Anyone can send it garbage, so it counts that and logs nothing.
func (d *Datagrams) read(socket net.PacketConn, receive func(peer.ID, uint64, []byte)) {
	buffer := make([]byte, maxDatagram+1) // The extra byte shows that a datagram was too long.
	for {
		n, source, err := socket.ReadFrom(buffer)
		switch {
		case errors.Is(err, net.ErrClosed):
			return
		case err != nil: // Windows reports a datagram that is too long as an error.
			d.count(datagramMalformed)
		case !d.port.allowed(source):
			d.count(datagramNetwork)
		default:
			d.count(d.accept(buffer[:n], receive))
		}
	}
}

// accept passes a datagram's payload to receive if it is authentic and new. Its source address identifies nobody.
func (d *Datagrams) accept(datagram []byte, receive func(peer.ID, uint64, []byte)) (result string) {
	from, wellFormed := senderOf(datagram)
	if !wellFormed {
		return datagramMalformed
	}

	at, payload, result := d.authenticate(from, datagram)
	if result == datagramReceived {
		receive(from, at.boot, payload)
	}
	return result
}

func (d *Datagrams) authenticate(from peer.ID, datagram []byte) (at stamp, payload []byte, result string) {
	d.mu.Lock()
	defer d.mu.Unlock()

	p := d.partner(from)
	if p == nil {
		return stamp{}, nil, datagramStranger
	}
	at, payload, authentic := openDatagram(p.open, datagram, d.cfg.Boot)
	if !authentic {
		return stamp{}, nil, datagramInvalid
	}
	if !p.window.accept(at) {
		return stamp{}, nil, datagramReplayed
	}
	return at, payload, datagramReceived
}

// The results by which datagrams are counted.
const (
	datagramSent      = "sent"
	datagramUnsent    = "unsent"
	datagramReceived  = "received"
	datagramNetwork   = "network"
	datagramMalformed = "malformed"
	datagramStranger  = "stranger"
	datagramInvalid   = "invalid"
	datagramReplayed  = "replayed"
)

func (d *Datagrams) count(result string) { d.port.metrics.datagrams.WithLabelValues(result).Inc() }

func newDatagramCounter() *prometheus.CounterVec {
	return prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "usher_port_datagrams_total",
		Help: "UDP datagrams of the cluster port: sent, unsent, received, or refused as network, malformed, stranger, invalid or replayed. " +
			"One for an earlier start of this node is invalid too.",
	}, []string{"result"})
}
