package trunk

import (
	"errors"
	"fmt"
	"math"
	"net"
	"runtime"
	"sync"
	"time"
)

const (
	ladenFor  = 100 * time.Millisecond  // after a full frame, more of a large body is taken to be on its way
	lostAfter = 10                      // checks; TCP has recovered from a short cut by then
	keptOut   = 64 << 10                // a larger buffer is not used again
	maxOut    = 2 * maxStreams * window // windows do not bound what streams leave behind that are closed
)

// Why a trunk ends, beside its connection's errors.
var (
	errRetired = errors.New("it was retired")
	errLost    = errors.New("it is silent, though the other agent is not")
	errBacklog = errors.New("the other agent takes nothing")
)

// Trunk is one end. It is safe for concurrent use.
type Trunk struct {
	nc     net.Conn
	accept func(*Stream) // nil at the dialling side
	ended  chan struct{}

	mu      sync.Mutex // also of its streams
	streams map[uint32]*Stream
	last    uint32    // the newest stream's ID
	out     []byte    // frames that wait for write
	writing int       // bytes that write has taken of them, and the connection has not
	filled  sync.Cond // out is not empty, or the trunk has ended
	spoke   time.Time // when a stream was last written to; at the accepting side
	laden   time.Time // when a full frame came last
	heard   bool      // a frame has ever come
	checks  int       // since one came last
	alone   int       // of these, at which the other side was heard elsewhere
	retired bool
	err     error // why it has ended
}

// New is the dialling side of a connection, which is the trunk's from now on. Nothing moves before Run.
func New(nc net.Conn) *Trunk {
	t := newTrunk(nc, nil)
	t.out = head{kind: kindPing}.append(nil) // TLS tells only afterwards whether the other side accepts this one
	return t
}

func newTrunk(nc net.Conn, accept func(*Stream)) *Trunk {
	t := &Trunk{nc: nc, accept: accept, ended: make(chan struct{}), streams: map[uint32]*Stream{}}
	t.filled.L = &t.mu
	return t
}

// Run carries frames until the trunk ends, and closes its connection. It returns an error only if the other side has broken
// the protocol: how connections end is for the streams to tell.
func (t *Trunk) Run() error {
	var both sync.WaitGroup
	both.Go(func() { t.end(t.read()) })
	both.Go(t.write)
	<-t.ended
	_ = t.nc.Close() // here, where nobody waits for it: TLS says goodbye first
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
	if t.last == math.MaxUint32 {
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

func (t *Trunk) endIfOver() {
	if t.retired && t.accept == nil && len(t.streams) == 0 {
		t.endLocked(errRetired)
	}
}

// State is whether a trunk is fit for new work.
type State uint8

// The states of a trunk.
const (
	Ready   State = iota
	Busy          // it has yet to be answered, or carries large bodies behind which others would wait
	Retired       // for good; also one that has ended
)

// State is that of this moment.
func (t *Trunk) State() State {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case t.retired:
		return Retired
	case !t.heard, len(t.out)+t.writing > window, !t.laden.IsZero() && time.Since(t.laden) < ladenFor:
		return Busy
	}
	t.laden = time.Time{}
	return Ready
}

// Answered reports whether the other side has ever said anything.
func (t *Trunk) Answered() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.heard
}

// Retire lets the streams go on that there are. The trunk ends with the last of them.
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

// Check is called at intervals while somebody waits for the other side; elsewhere says that this is heard on other connections.
// A trunk that was silent for one interval is asked, retired after two, and ended after lostAfter in which it alone was: a
// connection can be lost by itself, at a firewall, and TCP takes minutes to say so.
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
	if len(t.out) == 0 {
		t.filled.Signal()
	}
	t.out = append(h.append(t.out), data...)
}

// write sends what is queued, until the trunk ends.
func (t *Trunk) write() {
	var batch []byte
	for t.awaitFrames() {
		runtime.Gosched() // whoever is about to write, too, does so first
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
