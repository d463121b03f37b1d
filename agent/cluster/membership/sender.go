package membership

import (
	"context"
	"net"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/base/logs"
)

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
	relax     chan struct{}
	contacted atomic.Bool // see noteContact
	working   atomic.Bool // the last write succeeded, and the connection has not been closed since
	kept      bool        // this sender keeps its idle connection for the long timeout; see keptSenders

	// Only the run goroutine uses the fields below.
	conn    net.Conn
	opened  time.Time
	offered bool          // the other side knows that it may send on conn
	broken  chan struct{} // closed when the other side has ended conn
	backoff time.Duration
	retryAt time.Time
	frames  []byte

	hasLarge bool // a packet has come here that does not fit into datagrams, so others will

	firstDoubt, lastDoubt time.Time // of the current series of repairs
}

// item is a packet, or a marker that is closed once all earlier packets are sent or dropped.
type item struct {
	packet  []byte
	flushed chan<- struct{}
}

func newSender(p *pool, to endpoint) *sender {
	return &sender{
		pool: p, to: to, queue: make(chan item, queueLength),
		reconnect: make(chan struct{}, 1), repair: make(chan struct{}, 1), relax: make(chan struct{}, 1),
	}
}

func (s *sender) idleTimeout() time.Duration {
	switch {
	case !s.pool.large.Load():
		return idleTimeout
	case s.kept && (s.hasLarge || !s.pool.usesDatagrams(s.to.id)):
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
			s.dropIfBroken()
			s.backoff, s.retryAt = 0, time.Time{}
		case <-s.relax:
			idle.Reset(s.idleTimeout())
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
			s.hasLarge = s.hasLarge || isTooLarge(it.packet)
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
			s.pool.metrics.packet(directionOut, byConnection, len(it.packet))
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
		s.pool.receive(conn, s.to.id)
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
