package membership

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"time"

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
	receive func(net.Conn, peer.ID) // reads a dialed connection until it ends
	metrics *metrics
	offers  offers
	large   atomic.Bool // see Config.Large

	usesDatagrams func(peer.ID) bool // reports whether a node needs no connection for most packets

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

func newPool(cfg Config, receive func(net.Conn, peer.ID), m *metrics) *pool {
	ctx, cancel := context.WithCancel(context.Background())
	return &pool{
		cfg: cfg, receive: receive, metrics: m, ctx: ctx, cancel: cancel, senders: make(map[endpoint]*sender),
		usesDatagrams: func(peer.ID) bool { return false },
	}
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

// relax makes the connection to a node close soon, because datagrams have replaced it.
func (p *pool) relax(id peer.ID) { p.forSenders(id, func(s *sender) { signal(s.relax) }) }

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
