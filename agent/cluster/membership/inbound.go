package membership

import (
	"bufio"
	"errors"
	"io"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/fsm/peer"
)

// Limits on connections from other nodes.
const (
	packetIdleTimeout = keptIdle + 30*time.Second // longer than the dialing side keeps an idle connection
	packetsPerPeer    = 4                         // packet connections per peer; one is normal
	maxStreams        = 64                        // concurrent streams from all peers
	maxStreamBytes    = 16 << 20                  // bytes read from one stream
	acceptRetryDelay  = 100 * time.Millisecond
)

// inbound accepts connections and passes their packets and streams to memberlist.
type inbound struct {
	peerOf  func(net.Conn) (peer.ID, bool)
	packets chan<- *memberlist.Packet
	streams chan<- net.Conn
	offers  *offers
	observe func(from peer.ID, packet []byte) // called for each packet on a connection, before memberlist gets it
	now     func() time.Time
	heard   sync.Map // for each node, when its last packet arrived on a connection that it has dialed
	metrics *metrics
	log     zerolog.Logger
	done    <-chan struct{}
	wg      sync.WaitGroup

	mu          sync.Mutex
	open        map[net.Conn]bool      // accepted and not yet closed
	byPeer      map[peer.ID][]net.Conn // packet connections, oldest first
	streamCount int                    // open streams; at most maxStreams
}

// accept runs handle for each connection of ln, until ln is closed.
func (in *inbound) accept(ln net.Listener, handle func(net.Conn, peer.ID)) {
	for {
		conn, err := ln.Accept()
		if err != nil {
			if errors.Is(err, net.ErrClosed) {
				return
			}
			in.log.Warn().Err(err).Msg("accept failed")
			select {
			case <-time.After(acceptRetryDelay): // for example, out of file descriptors
				continue
			case <-in.done:
				return
			}
		}
		id, ok := in.peerOf(conn)
		if !ok {
			in.log.Warn().Str(logs.Addr, conn.RemoteAddr().String()).Msg("connection without a node identity refused")
			conn.Close()
			continue
		}
		if !in.track(conn) {
			conn.Close()
			return
		}
		handle(conn, id)
	}
}

// track registers a connection so that close will close it. It returns false after shutdown has begun.
func (in *inbound) track(conn net.Conn) bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	select {
	case <-in.done:
		return false
	default:
	}
	in.open[conn] = true
	return true
}

func (in *inbound) closeConn(conn net.Conn) error {
	in.mu.Lock()
	delete(in.open, conn)
	in.mu.Unlock()
	return conn.Close()
}

// close closes every connection and waits for the readers. The listeners and done are
// already closed.
func (in *inbound) close() {
	in.mu.Lock()
	conns := make([]net.Conn, 0, len(in.open))
	for conn := range in.open {
		conns = append(conns, conn)
	}
	in.mu.Unlock()
	for _, conn := range conns {
		conn.Close()
	}
	in.wg.Wait()
}

func (in *inbound) servePackets(conn net.Conn, id peer.ID) {
	in.evictOldest(conn, id)
	in.wg.Go(func() {
		defer func() { _ = in.closeConn(conn) }()
		defer in.forgetPacketConn(conn, id)
		defer in.offers.remove(id, conn)
		err := in.readPackets(conn, id)
		if !errors.Is(err, io.EOF) && !errors.Is(err, net.ErrClosed) {
			in.log.Debug().Err(err).Str(logs.Peer, string(id)).Msg("gossip connection ended")
		}
	})
}

// readPackets passes packets to memberlist until the connection ends or is idle for too long.
func (in *inbound) readPackets(conn net.Conn, from peer.ID) error {
	r := bufio.NewReader(conn)
	for {
		if err := conn.SetReadDeadline(time.Now().Add(packetIdleTimeout)); err != nil {
			return err
		}
		packet, err := readFrame(r)
		if err != nil {
			return err
		}
		if string(packet) == offerPacket {
			in.offers.add(from, conn)
			continue
		}

		in.heard.Store(from, in.now())
		in.observe(from, packet)
		in.deliver(packet, byConnection, conn.RemoteAddr())
	}
}

// lastPacket returns when a node's last packet arrived on a connection that it has dialed, or the zero time.
func (in *inbound) lastPacket(from peer.ID) time.Time {
	v, _ := in.heard.Load(from)
	at, _ := v.(time.Time)
	return at
}

// readDialed is like readPackets for a connection that this node has dialed. It sets no deadline, because the peer need not send
// anything, and the pool closes the connection once it is idle.
func (in *inbound) readDialed(conn net.Conn, from peer.ID) {
	for {
		packet, err := readFrame(conn)
		if err != nil {
			in.log.Debug().Err(err).Stringer(logs.Addr, conn.RemoteAddr()).Msg("dialed gossip connection ended")
			return
		}
		in.observe(from, packet)
		in.deliver(packet, byConnection, conn.RemoteAddr())
	}
}

// deliver passes a packet to memberlist, unless it is of an unexpected kind or the transport has shut down.
func (in *inbound) deliver(packet []byte, by way, source net.Addr) {
	in.metrics.packet(directionIn, by, len(packet))
	if !isPlainPacket(packet) {
		return
	}
	select {
	case in.packets <- &memberlist.Packet{Buf: packet, From: source, Timestamp: time.Now()}:
	case <-in.done:
	}
}

// evictOldest closes a peer's oldest connection when it has too many: connections that
// died unnoticed must not accumulate.
func (in *inbound) evictOldest(conn net.Conn, id peer.ID) {
	in.mu.Lock()
	conns := append(in.byPeer[id], conn)
	var oldest net.Conn
	if len(conns) > packetsPerPeer {
		oldest, conns = conns[0], conns[1:]
	}
	in.byPeer[id] = conns
	in.mu.Unlock()
	if oldest != nil {
		oldest.Close()
	}
}

func (in *inbound) forgetPacketConn(conn net.Conn, id peer.ID) {
	in.mu.Lock()
	defer in.mu.Unlock()
	var rest []net.Conn
	for _, c := range in.byPeer[id] {
		if c != conn {
			rest = append(rest, c)
		}
	}
	if rest == nil {
		delete(in.byPeer, id)
		return
	}
	in.byPeer[id] = rest
}

// serveStream passes a connection to memberlist, which closes it.
func (in *inbound) serveStream(conn net.Conn, id peer.ID) {
	in.mu.Lock()
	full := in.streamCount >= maxStreams
	if !full {
		in.streamCount++
	}
	in.mu.Unlock()
	if full {
		in.log.Warn().Str(logs.Peer, string(id)).Msg("too many gossip streams, one refused")
		_ = in.closeConn(conn)
		return
	}
	s := newStream(conn, func() error {
		in.mu.Lock()
		in.streamCount--
		in.mu.Unlock()
		return in.closeConn(conn)
	})
	select {
	case in.streams <- &checkedStream{Conn: s}:
	case <-in.done:
		s.Close()
	}
}

// stream is a connection that limits how many bytes can be read.
type stream struct {
	net.Conn
	limited io.Reader
	once    sync.Once
	onClose func() error
}

func newStream(conn net.Conn, onClose func() error) *stream {
	return &stream{Conn: conn, limited: io.LimitReader(conn, maxStreamBytes), onClose: onClose}
}

// Read implements net.Conn.
func (s *stream) Read(p []byte) (int, error) { return s.limited.Read(p) }

// Close implements net.Conn.
func (s *stream) Close() (err error) {
	s.once.Do(func() { err = s.onClose() })
	return err
}
