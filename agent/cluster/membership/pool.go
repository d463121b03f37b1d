package membership

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/fsm/peer"
)

// Limits and timing of outgoing packets.
const (
	maxSenders         = 1024             // nodes that may have a queue at the same time
	queueLength        = 64               // packets waiting for one node
	idleTimeout        = 60 * time.Second // until an unused connection is closed
	packetDialTimeout  = 3 * time.Second
	sharedDialTimeout  = 10 * time.Second // see pool.shares; giving up sooner would waste the handshakes of an overloaded cluster
	packetWriteTimeout = 2 * time.Second
	doubtLimit         = 2 * longestProbe // see dropIfBroken
	minBackoff         = 500 * time.Millisecond
	maxBackoff         = 8 * time.Second
	// A connection that ends sooner than this counts as refused: with TLS 1.3 a dial
	// succeeds before the other side has verified our certificate.
	minConnLifetime = time.Second
)

// In a large cluster, probes return to a node only after minutes. The pool keeps some connections for that long to save their
// handshakes, and closes the others soon to bound their number.
const (
	keptSenders = 128
	keptIdle    = 10 * time.Minute
	surplusIdle = 5 * time.Second
)

// pool sends packets. Each node has its own queue and goroutine, so no node delays
// another. Like UDP it guarantees nothing.
type pool struct {
	cfg     Config
	receive func(net.Conn) // reads a dialed connection until it ends
	metrics *metrics
	offers  offers
	large   atomic.Bool // see Config.Large

	ctx    context.Context // canceled by close
	cancel context.CancelFunc
	wg     sync.WaitGroup // the senders' goroutines

	mu      sync.Mutex
	senders map[endpoint]*sender
	kept    int // the number of senders whose kept field is true
}

// endpoint is a node and the address at which it was seen.
type endpoint struct {
	id   peer.ID
	addr string
}

func newPool(cfg Config, receive func(net.Conn), m *metrics) *pool {
	ctx, cancel := context.WithCancel(context.Background())
	return &pool{cfg: cfg, receive: receive, metrics: m, ctx: ctx, cancel: cancel, senders: make(map[endpoint]*sender)}
}

// send queues a packet, which must not change afterwards. It never blocks.
func (p *pool) send(to endpoint, packet []byte) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.ctx.Err() != nil {
		return net.ErrClosed
	}
	t := p.senders[to]
	if t == nil {
		if len(p.senders) >= maxSenders {
			p.metrics.drop(droppedQueue, 1)
			return nil
		}
		t = newSender(p, to)
		if t.kept = p.kept < keptSenders; t.kept {
			p.kept++
		}
		p.senders[to] = t
		p.wg.Go(t.run)
	}
	select {
	case t.queue <- item{packet: packet}:
	default:
		p.metrics.drop(droppedQueue, 1)
	}
	return nil
}

// retire removes an idle sender, unless a packet has arrived meanwhile.
func (p *pool) retire(t *sender) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(t.queue) > 0 {
		return false
	}
	delete(p.senders, t.to)
	if t.kept {
		p.kept--
	}
	return true
}

// repair ends the backoff for a node, and closes the connection to it unless that is known to work. A connection may still hang in
// retransmissions although the network has recovered.
func (p *pool) repair(id peer.ID) { p.forSenders(id, func(s *sender) { signal(s.repair) }) }

// reconnect is like repair, but closes the connection in any case.
func (p *pool) reconnect(id peer.ID) { p.forSenders(id, func(s *sender) { signal(s.reconnect) }) }

// noteContact lets the next dial to a node skip its backoff. When a partition heals, the first exchange of states makes both sides
// refute their failure. If those few packets were dropped, the nodes would stay failed until the next round of joins.
func (p *pool) noteContact(id peer.ID) { p.forSenders(id, func(s *sender) { s.contacted.Store(true) }) }

func (p *pool) forSenders(id peer.ID, do func(*sender)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for to, t := range p.senders {
		if to.id == id {
			do(t)
		}
	}
}

// flush waits until what was queued has been written or dropped, or ctx ends.
func (p *pool) flush(ctx context.Context) {
	p.mu.Lock()
	var pending []<-chan struct{}
	for _, t := range p.senders {
		done := make(chan struct{})
		select {
		case t.queue <- item{flushed: done}:
			pending = append(pending, done)
		default: // a full queue means a hung connection, which is not worth waiting for
		}
	}
	p.mu.Unlock()
	for _, done := range pending {
		select {
		case <-done:
		case <-ctx.Done():
			return
		case <-p.ctx.Done():
			return
		}
	}
}

// close ends every connection and waits for the goroutines.
func (p *pool) close() {
	p.mu.Lock()
	p.cancel() // holding mu ensures that no sender is added afterwards
	p.mu.Unlock()
	p.wg.Wait()
}

// sender sends packets to one node: a queue, and a goroutine that owns the connection.
//
//	        packet                    written
//	(idle) -------> dial ----> open ----------> open
//	  ^              |failed    | broken, reconnect, idleTimeout
//	  |              v          v
//	  +---------- back off    (idle)
type sender struct {
	pool      *pool
	to        endpoint
	queue     chan item
	reconnect chan struct{}
	repair    chan struct{}
	contacted atomic.Bool // see noteContact
	working   atomic.Bool // the last write succeeded, and the peer has not been doubted since
	kept      bool        // this sender keeps its idle connection for the long timeout; see keptSenders

	// Only the run goroutine uses the fields below.
	conn    net.Conn
	opened  time.Time
	offered bool          // the other side knows that it may send on conn
	broken  chan struct{} // closed when the other side has ended conn
	backoff time.Duration
	retryAt time.Time
	frames  []byte

	firstDoubt, lastDoubt time.Time // of the current series of repairs
}

// item is a packet, or a marker that is closed once all earlier packets are sent or dropped.
type item struct {
	packet  []byte
	flushed chan<- struct{}
}

func newSender(p *pool, to endpoint) *sender {
	return &sender{pool: p, to: to, queue: make(chan item, queueLength), reconnect: make(chan struct{}, 1), repair: make(chan struct{}, 1)}
}

func (s *sender) idleTimeout() time.Duration {
	switch {
	case !s.pool.large.Load():
		return idleTimeout
	case s.kept:
		return keptIdle
	}
	return surplusIdle
}

// run sends queued packets until the sender has been idle for idleTimeout or the pool closes.
func (s *sender) run() {
	defer s.disconnect()
	idle := time.NewTimer(s.idleTimeout())
	defer idle.Stop()
	for {
		select {
		case it := <-s.queue:
			s.send(it)
			idle.Reset(s.idleTimeout())
		case <-s.broken:
			short := time.Since(s.opened) < minConnLifetime
			s.disconnect()
			if short {
				s.backOff()
			}
		case <-s.reconnect:
			s.disconnect()
			s.backoff, s.retryAt = 0, time.Time{}
		case <-s.repair:
			s.working.Store(false)
			s.dropIfBroken()
			s.backoff, s.retryAt = 0, time.Time{}
		case <-idle.C:
			if s.pool.retire(s) {
				return
			}
			idle.Reset(s.idleTimeout())
		case <-s.pool.ctx.Done():
			return
		}
	}
}

// send writes first and any other queued items in a single write.
func (s *sender) send(first item) {
	items := []item{first}
	size := len(first.packet)
	for more := true; more && size < maxFrame; {
		select {
		case it := <-s.queue:
			items = append(items, it)
			size += len(it.packet)
		default:
			more = false
		}
	}
	lost := s.write(items)
	s.working.Store(lost == "")
	if lost != "" {
		packets := 0
		for _, it := range items {
			if it.packet != nil {
				packets++
			}
		}
		s.pool.metrics.drop(lost, packets)
	}
	for _, it := range items {
		if it.flushed != nil {
			close(it.flushed)
		}
	}
}

// write sends the items' packets. It returns the reason why they were dropped, or "" on success.
func (s *sender) write(items []item) (lost string) {
	s.frames = s.frames[:0]
	for _, it := range items {
		if it.packet != nil {
			s.frames = appendFrame(s.frames, it.packet)
		}
	}
	if len(s.frames) == 0 {
		return ""
	}
	conn, lost := s.connection()
	if conn == nil {
		return lost
	}
	if conn == s.conn && !s.offered && s.pool.large.Load() {
		// The offer comes first, so that the response to a probe can already use it.
		s.frames, s.offered = append(appendFrame(nil, []byte(offerPacket)), s.frames...), true
	}
	err := conn.SetWriteDeadline(time.Now().Add(packetWriteTimeout))
	if err == nil {
		_, err = conn.Write(s.frames)
	}
	if err != nil {
		s.pool.cfg.Log.Debug().Err(err).Str(logs.Peer, string(s.to.id)).Msg("gossip connection broke")
		conn.Close() // it may be the peer's
		s.disconnect()
		return droppedWrite
	}
	for _, it := range items {
		if it.packet != nil {
			s.pool.metrics.packet(directionOut, len(it.packet))
		}
	}
	return ""
}

// dropIfBroken closes a connection that has been doubted, unless its peer is merely slow.
func (s *sender) dropIfBroken() {
	now := time.Now()
	if s.firstDoubt.Before(s.opened) || now.Sub(s.lastDoubt) > doubtLimit {
		s.firstDoubt = now
	}
	s.lastDoubt = now
	// A TCP proxy can acknowledge what it never delivers. A small cluster may have no other path, and can afford the handshakes.
	keepsFailing := now.Sub(s.firstDoubt) >= doubtLimit && !s.pool.large.Load()
	if s.conn != nil && (keepsFailing || !s.pool.cfg.Delivers(s.conn)) {
		s.disconnect()
	}
}

// connection returns the connection for the next write, or the reason why there is none.
func (s *sender) connection() (conn net.Conn, lost string) {
	if theirs := s.pool.offeredBy(s.to.id); theirs != nil {
		// If both nodes have a working connection, the one with the higher ID gives up its own.
		hasOwn := s.conn != nil && s.pool.cfg.Delivers(s.conn)
		if !hasOwn || s.pool.cfg.Self > s.to.id {
			s.disconnect()
			return theirs, ""
		}
	}
	if s.conn != nil {
		return s.conn, ""
	}
	contacted := s.contacted.Swap(false)
	if !contacted && time.Now().Before(s.retryAt) {
		return nil, droppedBackoff
	}
	if err := s.connect(); err != nil {
		s.pool.metrics.dialsFailed.WithLabelValues(dialPackets).Inc()
		s.pool.cfg.Log.Debug().Err(err).Str(logs.Peer, string(s.to.id)).Str(logs.Addr, s.to.addr).Msg("gossip dial failed")
		s.backOff()
		return nil, droppedDial
	}
	return s.conn, ""
}

// connect dials the node and starts to read the connection.
func (s *sender) connect() error {
	timeout := packetDialTimeout
	if s.pool.shares(s.to.id) {
		timeout = sharedDialTimeout
	}
	ctx, cancel := context.WithTimeout(s.pool.ctx, timeout)
	defer cancel()
	conn, err := s.pool.cfg.Dial(ctx, s.to.id, s.to.addr, false)
	if err != nil {
		return err
	}
	broken := make(chan struct{})
	s.conn, s.broken, s.opened, s.offered = conn, broken, time.Now(), false
	s.pool.wg.Go(func() {
		defer close(broken)
		s.pool.receive(conn)
	})
	return nil
}

// disconnect closes the connection, if there is one, and waits for its reader.
func (s *sender) disconnect() {
	if s.conn == nil {
		return
	}
	s.conn.Close()
	<-s.broken
	s.conn, s.broken = nil, nil
	s.working.Store(false)
}

// backOff starts a period in which packets are dropped instead of dialing. The period doubles each time, up to maxBackoff.
func (s *sender) backOff() {
	s.backoff = min(max(2*s.backoff, minBackoff), maxBackoff)
	s.retryAt = time.Now().Add(s.backoff)
}
