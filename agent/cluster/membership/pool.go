package membership

import (
	"context"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/fsm/peer"
)

// Limits and timing of outgoing packets.
const (
	maxSenders         = 1024             // nodes that may have a queue at the same time
	queueLength        = 64               // packets waiting for one node
	idleTimeout        = 60 * time.Second // until an unused connection is closed
	packetDialTimeout  = 3 * time.Second
	packetWriteTimeout = 2 * time.Second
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
	dial    func(ctx context.Context, to peer.ID, addr string) (net.Conn, error)
	metrics *metrics
	log     zerolog.Logger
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

func newPool(dial func(ctx context.Context, to peer.ID, addr string) (net.Conn, error), m *metrics, log zerolog.Logger) *pool {
	ctx, cancel := context.WithCancel(context.Background())
	return &pool{dial: dial, metrics: m, log: log, ctx: ctx, cancel: cancel, senders: make(map[endpoint]*sender)}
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

// reconnect makes the next packet to a node dial at once: its old connection may still
// hang in retransmissions although the network has recovered.
func (p *pool) reconnect(id peer.ID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for to, t := range p.senders {
		if to.id != id {
			continue
		}
		select {
		case t.reconnect <- struct{}{}:
		default: // a reconnect is already pending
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
	kept      bool // this sender keeps its idle connection for the long timeout; see keptSenders

	// Only the run goroutine uses the fields below.
	conn    net.Conn
	opened  time.Time
	broken  chan struct{} // closed when the other side has ended conn
	backoff time.Duration
	retryAt time.Time
	frames  []byte
}

// item is a packet, or a marker that is closed once all earlier packets are sent or dropped.
type item struct {
	packet  []byte
	flushed chan<- struct{}
}

func newSender(p *pool, to endpoint) *sender {
	return &sender{pool: p, to: to, queue: make(chan item, queueLength), reconnect: make(chan struct{}, 1)}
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
	if lost := s.write(items); lost != "" {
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
	if s.conn == nil {
		if time.Now().Before(s.retryAt) {
			return droppedBackoff
		}
		if err := s.connect(); err != nil {
			s.pool.metrics.dialsFailed.WithLabelValues(dialPackets).Inc()
			s.pool.log.Debug().Err(err).Str(logs.Peer, string(s.to.id)).Str(logs.Addr, s.to.addr).Msg("gossip dial failed")
			s.backOff()
			return droppedDial
		}
	}
	err := s.conn.SetWriteDeadline(time.Now().Add(packetWriteTimeout))
	if err == nil {
		_, err = s.conn.Write(s.frames)
	}
	if err != nil {
		s.pool.log.Debug().Err(err).Str(logs.Peer, string(s.to.id)).Msg("gossip connection broke")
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

// connect dials the node and watches for the end of the connection. The other side never sends on it, so any completed read means
// that the connection is broken.
func (s *sender) connect() error {
	ctx, cancel := context.WithTimeout(s.pool.ctx, packetDialTimeout)
	defer cancel()
	conn, err := s.pool.dial(ctx, s.to.id, s.to.addr)
	if err != nil {
		return err
	}
	broken := make(chan struct{})
	s.conn, s.broken, s.opened = conn, broken, time.Now()
	s.pool.wg.Go(func() {
		defer close(broken)
		_, _ = io.ReadFull(conn, make([]byte, 1))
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
}

// backOff starts a period in which packets are dropped instead of dialing. The period doubles each time, up to maxBackoff.
func (s *sender) backOff() {
	s.backoff = min(max(2*s.backoff, minBackoff), maxBackoff)
	s.retryAt = time.Now().Add(s.backoff)
}
