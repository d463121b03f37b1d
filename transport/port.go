package transport

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport/rawio"
)

// Log keys, which must match those in agent/base/logs.
const (
	logAddr  = "addr"
	logProto = "proto"
)

// DefaultPort is the default cluster port.
const DefaultPort = "14747"

// WithPort adds DefaultPort to an address that has no port.
func WithPort(hostport string) string {
	if _, _, err := net.SplitHostPort(hostport); err == nil {
		return hostport
	}
	return net.JoinHostPort(strings.Trim(hostport, "[]"), DefaultPort) // an IPv6 address may have brackets already
}

// Limits of a port.
const (
	HandshakeTimeout = 10 * time.Second // long, because a handshake can take seconds on an overloaded machine
	DialTimeout      = 5 * time.Second  // applies if the caller's context has no deadline
	maxHandshakes    = 1024             // concurrent handshakes; further connections are closed at once
	maxConns         = 65536
	backlog          = 1024 // connections waiting for Accept, per protocol
)

// Target is a node to dial. Its certificate must have the given ID. An empty ID accepts any node of the cluster, for gossip that
// knows only an address.
type Target struct {
	ID   peer.ID
	Addr string // host:port
}

// Port is the cluster port. Open binds it, Run serves it, Close ends it and every
// connection, accepted or dialed. A client names its protocol with ALPN (see Proto), and serve passes the connection to that protocol's
// listener.
type Port struct {
	nw       Network
	ln       net.Listener
	creds    *Credentials
	log      zerolog.Logger
	metrics  *metrics
	allow    atomic.Pointer[[]netip.Prefix] // nil allows all networks
	extra    []netip.Prefix
	refusals zerolog.Logger // logs once a minute at most
	votes    atomic.Pointer[func(peer.ID) bool]
	far      atomic.Pointer[func(peer.ID) bool]

	order     dialOrder
	addresses addresses
	abandoned abandoned
	life      context.Context // parent context of dials, canceled by Close
	end       context.CancelFunc

	mu         sync.Mutex
	listeners  map[Proto]*protoListener
	conns      map[*Conn]struct{}
	handshakes map[net.Conn]struct{} // connections whose handshake is in progress
	closed     bool
	wg         sync.WaitGroup
}

// Config is what Open needs.
type Config struct {
	Network     Network
	Addr        string // host:port to bind
	Credentials *Credentials
	Extra       []netip.Prefix // networks that are allowed in addition to those given to Allow
	Log         zerolog.Logger
	Registerer  prometheus.Registerer // nil: metrics are kept but not registered
}

// Open binds the port; nothing is served before Run.
func Open(ctx context.Context, cfg Config) (*Port, error) {
	ln, err := cfg.Network.Listen(ctx, "tcp", cfg.Addr)
	if err != nil {
		return nil, fmt.Errorf("open cluster port %s: %w", cfg.Addr, err)
	}
	life, end := context.WithCancel(context.WithoutCancel(ctx))
	return &Port{
		life: life, end: end, nw: cfg.Network, ln: ln, creds: cfg.Credentials, log: cfg.Log, metrics: newMetrics(cfg.Registerer),
		extra: cfg.Extra, refusals: cfg.Log.Sample(&zerolog.BurstSampler{Burst: 1, Period: time.Minute}),
		listeners: map[Proto]*protoListener{}, conns: map[*Conn]struct{}{}, handshakes: map[net.Conn]struct{}{},
	}, nil
}

// Addr is the bound address.
func (p *Port) Addr() net.Addr { return p.ln.Addr() }

// Listen returns the listener for a protocol. Handshakes for a protocol without a listener fail. Listen panics if the protocol
// already has one.
func (p *Port) Listen(proto Proto) net.Listener {
	l := &protoListener{port: p, proto: proto, conns: make(chan net.Conn, backlog), done: make(chan struct{}), last: make(chan struct{})}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.listeners[proto] != nil {
		panic("transport: second listener for " + string(proto))
	}
	if p.closed {
		close(l.done)
		l.once.Do(func() {})
		return l
	}
	p.listeners[proto] = l
	return l
}

func (p *Port) forget(l *protoListener) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.listeners[l.proto] == l {
		delete(p.listeners, l.proto)
	}
}

// Run accepts connections until ctx ends or the port is closed.
func (p *Port) Run(ctx context.Context) error {
	stop := context.AfterFunc(ctx, func() { p.ln.Close() })
	defer stop()
	pause := time.Duration(0)
	for {
		c, err := p.ln.Accept()
		if err != nil {
			if ctx.Err() != nil || errors.Is(err, net.ErrClosed) {
				return nil
			}
			// The most likely cause is a lack of descriptors, so wait for some to be closed.
			pause = min(max(2*pause, 5*time.Millisecond), time.Second)
			p.log.Warn().Err(err).Msg("cannot accept on the cluster port")
			select {
			case <-time.After(pause):
			case <-ctx.Done():
			}
			continue
		}
		pause = 0
		if !p.allowed(c.RemoteAddr()) {
			p.metrics.handshakes.WithLabelValues("network").Inc()
			p.refusals.Warn().Stringer(logAddr, c.RemoteAddr()).Msg("refused a connection from a network that is not in cluster.allow_networks")
			c.Close()
			continue
		}
		if !p.admit(c) {
			p.metrics.handshakes.WithLabelValues("overload").Inc()
			c.Close()
			continue
		}
		go p.serve(c)
	}
}

// Allow makes the port accept connections from these networks only, or from everywhere when there are
// none. It closes open connections that came from other networks.
func (p *Port) Allow(networks []netip.Prefix) {
	if len(networks) == 0 {
		p.allow.Store(nil)
		return
	}
	networks = slices.Concat(networks, p.extra)
	p.allow.Store(&networks)
	for _, c := range p.snapshot() {
		if c.accepted && !p.allowed(c.RemoteAddr()) {
			c.Close()
		}
	}
}

// allowed reports whether connections from an address are accepted. An address that is not IP:port, as
// in a network in memory, is in none of the networks.
func (p *Port) allowed(addr net.Addr) bool {
	networks := p.allow.Load()
	if networks == nil {
		return true
	}
	from, err := netip.ParseAddrPort(addr.String())
	return err == nil && slices.ContainsFunc(*networks, func(n netip.Prefix) bool { return n.Contains(from.Addr().Unmap().WithZone("")) })
}

// admit registers a new connection unless a limit is reached. If it returns true, the caller must call serve.
func (p *Port) admit(c net.Conn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed || len(p.handshakes) >= maxHandshakes || len(p.conns) >= maxConns {
		return false
	}
	p.handshakes[c] = struct{}{}
	p.wg.Add(1)
	return true
}

func (p *Port) serve(raw net.Conn) {
	defer p.wg.Done()
	var l *protoListener
	c, err := p.handshake(raw, func(proto Proto) bool {
		l = p.expect(proto)
		return l != nil
	})
	if l != nil {
		defer l.settle()
	}
	p.mu.Lock()
	delete(p.handshakes, raw)
	p.mu.Unlock()
	if err != nil {
		p.metrics.handshakes.WithLabelValues("refused").Inc()
		p.log.Debug().Err(err).Stringer(logAddr, raw.RemoteAddr()).Msg("connection refused on the cluster port")
		raw.Close()
		return
	}
	p.metrics.handshakes.WithLabelValues("ok").Inc()
	p.addresses.resetBackoff(c.peer.ID)
	select {
	case l.conns <- c:
	default:
		p.log.Warn().Str(logProto, string(c.proto)).Msg("closed a connection because the accept queue for its protocol is full")
		c.Close()
	}
	select {
	case <-l.done: // The listener was closed meanwhile, so nothing will accept the queued connection.
		c.Close()
	default:
	}
}

// errClientClosed means that a client disconnected before its handshake was processed.
var errClientClosed = errors.New("the client has disconnected")

// handshake calls accepts at most once, and succeeds only if that has returned true.
func (p *Port) handshake(raw net.Conn, accepts func(Proto) bool) (*Conn, error) {
	cfg := &tls.Config{
		MinVersion: tls.VersionTLS13,
		GetConfigForClient: func(h *tls.ClientHelloInfo) (*tls.Config, error) {
			// Check before the expensive part of the handshake. On an overloaded machine many clients will have given up, and
			// serving them would add to the load.
			if peerClosed(raw) {
				return nil, errClientClosed
			}
			return p.creds.server(h, accepts)
		},
	}
	ctx, cancel := context.WithTimeout(context.Background(), HandshakeTimeout)
	defer cancel()
	tc := tls.Server(rawio.NewConn(raw), cfg)
	if err := tc.HandshakeContext(ctx); err != nil {
		return nil, err
	}
	return p.track(tc, true)
}

// track wraps a completed TLS connection in a Conn, and registers it so that Port.Close closes it. Except for the join protocol, it
// fails unless the peer has a verified node certificate. That repeats the handshake's check, in case the TLS configuration has a
// mistake.
func (p *Port) track(tc *tls.Conn, accepted bool) (*Conn, error) {
	cs := tc.ConnectionState()
	c := &Conn{Conn: tc, tls: tc, proto: Proto(cs.NegotiatedProtocol), accepted: accepted, onClose: p.untrack}
	if c.proto != ProtoJoin {
		if len(cs.VerifiedChains) == 0 {
			return nil, errors.New("no verified certificate")
		}
		id, err := IdentityOf(cs.PeerCertificates[0])
		if err != nil {
			return nil, err
		}
		c.peer = id
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return nil, net.ErrClosed
	}
	p.conns[c] = struct{}{}
	p.metrics.conns.WithLabelValues(string(c.proto)).Inc()
	return c, nil
}

func (p *Port) untrack(c *Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if _, ok := p.conns[c]; ok {
		delete(p.conns, c)
		p.metrics.conns.WithLabelValues(string(c.proto)).Dec()
	}
}

// CloseConns ends every connection with the node, because it was removed.
func (p *Port) CloseConns(id peer.ID) {
	for _, c := range p.snapshot() {
		if c.peer.ID == id {
			c.Close()
		}
	}
}

// Conns counts the live connections.
func (p *Port) Conns() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.conns)
}

func (p *Port) snapshot() []*Conn {
	p.mu.Lock()
	defer p.mu.Unlock()
	out := make([]*Conn, 0, len(p.conns))
	for c := range p.conns {
		out = append(out, c)
	}
	return out
}

// Close stops listening, ends every connection, and waits for the handshakes.
func (p *Port) Close() error {
	p.end()
	p.mu.Lock()
	p.closed = true
	raws := make([]net.Conn, 0, len(p.handshakes))
	for c := range p.handshakes {
		raws = append(raws, c)
	}
	subs := make([]*protoListener, 0, len(p.listeners))
	for _, l := range p.listeners {
		subs = append(subs, l)
	}
	p.mu.Unlock()
	err := p.ln.Close()
	if errors.Is(err, net.ErrClosed) {
		err = nil
	}
	for _, c := range raws {
		c.Close()
	}
	for _, l := range subs {
		l.Close()
	}
	var closing sync.WaitGroup
	for _, c := range p.snapshot() { // Close concurrently, because each Close can block on an unresponsive peer.
		closing.Go(func() { c.Close() })
	}
	closing.Wait()
	p.wg.Wait()
	return err
}

// Proto is an ALPN protocol name (RFC 7301) of the cluster port. A client offers exactly one, and the port passes the connection to
// that protocol's listener.
type Proto string

// The protocols of the cluster port.
const (
	ProtoGossip       Proto = "usher/gossip/1"        // memberlist packets as length-prefixed frames
	ProtoGossipStream Proto = "usher/gossip-stream/1" // memberlist push/pull streams
	ProtoRaft         Proto = "usher/raft/1"
	ProtoPulse        Proto = "usher/pulse/1"   // progress of each node's Raft log and state
	ProtoAPI          Proto = "usher/api/1"     // HTTP/1.1: forwarded calls
	ProtoSession      Proto = "usher/session/1" // HTTP/1.1: users' requests between doors
	ProtoTrunk        Proto = "usher/trunk/1"   // many connections of usher/session/1 in one
	ProtoContent      Proto = "usher/content/1" // HTTP/1.1: files of libraries
	ProtoJoin         Proto = "usher/join/1"    // the only one without a client certificate
)

// Protos lists every protocol that a port may carry.
func Protos() []Proto {
	return []Proto{ProtoGossip, ProtoGossipStream, ProtoRaft, ProtoPulse, ProtoAPI, ProtoSession, ProtoTrunk, ProtoContent, ProtoJoin}
}

type metrics struct {
	handshakes *prometheus.CounterVec
	dials      *prometheus.CounterVec
	conns      *prometheus.GaugeVec
}

func newMetrics(reg prometheus.Registerer) *metrics {
	s := &metrics{
		handshakes: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "usher_port_handshakes_total", Help: "Handshakes on the cluster port, by result.",
		}, []string{"result"}),
		dials: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "usher_port_dials_total", Help: "Connections dialed to other nodes, by protocol and result.",
		}, []string{"proto", "result"}),
		conns: prometheus.NewGaugeVec(prometheus.GaugeOpts{
			Name: "usher_port_connections", Help: "Live connections of the cluster port, by protocol.",
		}, []string{"proto"}),
	}
	if reg != nil {
		reg.MustRegister(s.handshakes, s.dials, s.conns)
	}
	return s
}
