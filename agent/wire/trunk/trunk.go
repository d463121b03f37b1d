package trunk

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"runtime"
	"sync"
	"time"

	"github.com/rs/zerolog"
)

const (
	busyAfterFullFrame = 100 * time.Millisecond // how long after a full-size frame more of a large body is expected
	// calls of Check before a silent trunk is ended; enough for TCP to recover from a brief outage
	lostAfter = 10
	keptOut   = 64 << 10 // a write buffer above this size is not reused
	// maxOut limits the queued frames (Trunk.out). The windows do not, because closed streams can leave data queued.
	maxOut = 2 * maxStreams * window
)

// Reasons for a trunk to end, other than connection errors.
var (
	errRetired = errors.New("it was retired")
	errLost    = errors.New("it does not respond, although the other agent is reachable")
	errBacklog = errors.New("the other agent has stopped reading")
)

// Trunk is one end of a multiplexed connection. It is safe for concurrent use.
type Trunk struct {
	nc     net.Conn
	accept func(*Stream) // nil on the dialing side
	ended  chan struct{}

	mu            sync.Mutex // also guards the streams
	streams       map[uint32]*Stream
	last          uint32    // the newest stream's ID
	out           []byte    // frames queued for the write goroutine
	writing       int       // size of the write in progress
	filled        sync.Cond // signaled when out becomes non-empty or the trunk ends
	lastWrite     time.Time // when a stream was last written to; set only on the accepting side
	lastFullFrame time.Time // when the last full-size frame arrived
	peerResponded bool      // at least one frame has arrived
	checks        int       // calls of Check since a frame last arrived; as it grows, Check pings and then retires the trunk
	alone         int       // those calls during which the peer was active on other connections; above lostAfter, the trunk ends
	retired       bool
	err           error // why it has ended
}

// New returns the dialing side of a trunk on nc, which it takes over. No data flows until Run is called.
func New(nc net.Conn) *Trunk {
	t := newTrunk(nc, nil)
	// The reply to this ping shows that the peer has accepted this side's certificate. The TLS handshake ends before that is known.
	t.out = head{kind: kindPing}.append(nil)
	return t
}

func newTrunk(nc net.Conn, accept func(*Stream)) *Trunk {
	t := &Trunk{nc: nc, accept: accept, ended: make(chan struct{}), streams: map[uint32]*Stream{}}
	t.filled.L = &t.mu
	return t
}

// Run transfers frames until the trunk ends, and then closes the connection. It returns an error only if the peer violated the
// protocol. Connection errors are reported through the streams.
func (t *Trunk) Run() error {
	var both sync.WaitGroup
	both.Go(func() { t.end(t.read()) })
	both.Go(t.write)
	<-t.ended
	_ = t.nc.Close() // Close here, outside the lock, because the TLS shutdown can block.
	both.Wait()
	if errors.Is(t.err, errProtocol) {
		return t.err
	}
	return nil
}

// Close ends the trunk and all of its streams.
func (t *Trunk) Close() { t.end(net.ErrClosed) }

func (t *Trunk) end(why error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.endLocked(why)
}

func (t *Trunk) endLocked(why error) {
	if t.err != nil {
		return
	}
	t.err, t.retired, t.out = fmt.Errorf("the trunk has ended: %w", why), true, nil
	for _, s := range t.streams {
		s.changed.Broadcast()
	}
	t.filled.Signal()
	close(t.ended)
}

// Open returns a new stream; nil when the trunk is full or retired.
func (t *Trunk) Open() *Stream {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.last == math.MaxUint32 { // IDs cannot be reused, so a new trunk must take over
		t.retireLocked()
	}
	if t.retired || len(t.streams) >= maxStreams {
		return nil
	}
	s := t.add(t.last + 1)
	t.send(head{kind: kindOpen, stream: s.id}, nil)
	return s
}

func (t *Trunk) add(id uint32) *Stream {
	s := newStream(t, id)
	t.streams[id], t.last = s, id
	return s
}

// remove forgets a stream that either side has closed.
func (t *Trunk) remove(s *Stream) {
	delete(t.streams, s.id)
	t.endIfOver()
}

// endIfOver ends the dialing side of a retired trunk once its last stream is closed. Frames that are still queued belong to
// requests whose responses are no longer wanted.
func (t *Trunk) endIfOver() {
	if t.retired && t.accept == nil && len(t.streams) == 0 {
		t.endLocked(errRetired)
	}
}

// State says whether a trunk can take new requests.
type State uint8

// The states of a trunk.
const (
	Ready   State = iota
	Busy          // the peer has not responded yet, or large bodies would delay new requests
	Retired       // permanently unavailable, or ended
)

// State returns the trunk's current state.
func (t *Trunk) State() State {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case t.retired:
		return Retired
	case !t.peerResponded, len(t.out)+t.writing > window, !t.lastFullFrame.IsZero() && time.Since(t.lastFullFrame) < busyAfterFullFrame:
		return Busy
	}
	t.lastFullFrame = time.Time{} // With a zero time, the next call need not read the clock.
	return Ready
}

// Answered reports whether the peer has ever sent a frame.
func (t *Trunk) Answered() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.peerResponded
}

// Retire prevents new streams. Existing streams continue, and the trunk ends with the last of them.
func (t *Trunk) Retire() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.retireLocked()
}

func (t *Trunk) retireLocked() {
	if !t.retired && t.accept != nil {
		t.send(head{kind: kindRetire}, nil)
	}
	t.retired = true
	t.endIfOver()
}

// Check detects a dead trunk. Call it periodically while requests are waiting for the peer, with elsewhere set if the peer is active on
// other connections. A trunk that stays silent is pinged at the second call and retired at the third. After more than lostAfter such
// calls with elsewhere set, the trunk is closed, because a firewall can drop a single connection and TCP takes minutes to notice.
func (t *Trunk) Check(elsewhere bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch t.checks++; t.checks {
	case 2:
		t.send(head{kind: kindPing}, nil)
	case 3:
		t.retireLocked()
	}
	if !elsewhere {
		return
	}
	if t.alone++; t.alone > lostAfter {
		t.endLocked(errLost)
	}
}

// send queues a frame. The lock is held.
func (t *Trunk) send(h head, data []byte) {
	if len(t.out) > maxOut {
		t.endLocked(errBacklog)
	}
	if t.err != nil {
		return
	}
	if len(t.out) == 0 { // otherwise the writer has been signaled already
		t.filled.Signal()
	}
	t.out = append(h.append(t.out), data...)
}

// write sends what is queued, until the trunk ends.
func (t *Trunk) write() {
	var batch []byte
	for t.awaitFrames() {
		runtime.Gosched() // Let other goroutines add their frames to this batch.
		t.mu.Lock()
		batch, t.out = t.out, batch[:0]
		t.writing = len(batch)
		t.mu.Unlock()
		if _, err := t.nc.Write(batch); err != nil {
			t.end(err)
		}
		if cap(batch) > keptOut {
			batch = nil
		}
	}
}

func (t *Trunk) awaitFrames() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.writing = 0
	for len(t.out) == 0 && t.err == nil {
		t.filled.Wait()
	}
	return t.err == nil
}

// Server manages the accepting side of trunks.
type Server struct {
	log zerolog.Logger

	mu      sync.Mutex
	trunks  map[*Trunk]struct{}
	retired bool
	running sync.WaitGroup
}

// NewServer returns a Server without trunks.
func NewServer(log zerolog.Logger) *Server {
	return &Server{log: log, trunks: map[*Trunk]struct{}{}}
}

// Serve starts running a trunk on nc, which it takes over, and returns at once. accept is called for each new stream and must not
// block.
func (s *Server) Serve(nc net.Conn, accept func(*Stream)) {
	t := newTrunk(nc, accept)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.retired {
		_ = nc.Close() // The trunk has accepted no stream yet, so closing it interrupts no request.
		return
	}
	s.trunks[t] = struct{}{}
	s.running.Go(func() {
		if err := t.Run(); err != nil {
			s.log.Warn().Err(err).Stringer("addr", nc.RemoteAddr()).Msg("closed a trunk from another door after a protocol error")
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.trunks, t)
	})
}

// Retire tells all peers to send no new requests, and rejects new trunks.
func (s *Server) Retire() { s.retire() }

func (s *Server) retire() (all []*Trunk) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.retired = true
	for t := range s.trunks {
		t.Retire()
		all = append(all, t)
	}
	return all
}

// deliveryTimeout is the time allowed for the last data to reach the peer.
const deliveryTimeout = 10 * time.Second

// Shutdown retires all trunks and waits until the peers have closed them, which shows that the last responses have arrived. It
// waits no longer than deliveryTimeout after a trunk's last write, or until ctx is canceled.
func (s *Server) Shutdown(ctx context.Context) {
	for _, t := range s.retire() {
		t.mu.Lock()
		left := time.Until(t.lastWrite.Add(deliveryTimeout))
		t.mu.Unlock()
		select {
		case <-t.ended:
		case <-time.After(left):
		case <-ctx.Done():
		}
	}
}

// Close ends the trunks and waits for their goroutines. It may be called more than once.
func (s *Server) Close() {
	for _, t := range s.retire() {
		t.Close()
	}
	s.running.Wait()
}
