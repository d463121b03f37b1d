package upstream

import (
	"bufio"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/wire/http1"
	"github.com/ushercluster/usher/agent/wire/trunk"
)

// slack is how much later than requested a socket's deadline may be. It avoids resetting the deadline for every read or write.
const slack = time.Second

// conn is one connection to the destination. One exchange owns it at a time; the
// exchange's sender may write while its reader reads.
type conn struct {
	nc   net.Conn
	raw  io.ReadWriter // nc, with the cheaper system calls of package rawio
	pool *Pool
	pin  *Pin
	peek Quiet // nil if the connection cannot be polled while idle

	shared *trunk.Stream // the underlying trunk stream, if any
	trunk  *trunk.Trunk  // the trunk of that stream

	br        *bufio.Reader // only during an exchange
	reused    bool          // may have died while idle: it has served an earlier exchange, or is a trunk stream
	wasUnread bool          // see noteUnread
	busy      atomic.Bool   // an exchange is in progress
	response  atomic.Int32  // state of the current response: awaited, awaitedMovable, begun or cut

	// hold is the exchange's Request.Hold: how long it keeps waiting for a silent destination.
	hold atomic.Int64
	// heardBefore is the time of the pool's last sign of life before the exchange, or -1 without Request.Safe. If the pool's value is
	// still the same, Outage.Detour aborts the exchange.
	heardBefore atomic.Int64

	beforeRead func() error // Response.BeforeWait, while the body is read

	// These fields are for Pool.End. All except ended are cleared under Pool.mu before the connection is reused.
	session       atomic.Uint64 // Request.Session
	stream        atomic.Bool   // the response is an event stream
	downloadUntil atomic.Int64  // until when an open-ended response has kept up with downloadRate, in Unix nanoseconds; else 0
	endBy         time.Time     // when Pool.End cuts an open-ended response; under Pool.mu
	ended         atomic.Bool

	exchange atomic.Uint32 // number of exchanges started; only the owner writes it
	waited   uint32        // the exchange that Pool.CheckSilent found waiting; under Pool.mu
	seen     uint32        // the exchange that Pool.Slow last found in progress; under Pool.mu
	seenAt   time.Time     // when it first did; under Pool.mu
	checked  bool          // Pool.CheckSilent has enabled fast keep-alive probes; under Pool.mu

	idleSince time.Time
	keepAlive time.Duration // idle timeout that the engine announced in its first response, or 0
	watch     *watch        // only while idle, and only without peek

	read  readClock
	write time.Time // the socket's write deadline, owned by the writing goroutine

	borrowed BorrowedConn // initialized by the first Pool.Borrow
}

// States of the response on a connection. An awaited response changes its state only once: to begun when its first byte arrives, or to
// cut when Pool.CutSilent aborts it. A response that has begun thus never counts as cut, and no part of a cut response is forwarded.
const (
	awaited        int32 = iota
	awaitedMovable       // awaited by a request with Request.Movable
	begun
	cut
)

// endWait changes the state of an awaited response to begun or cut, and reports whether it did.
func (c *conn) endWait(state int32) bool {
	return c.response.CompareAndSwap(awaited, state) || c.response.CompareAndSwap(awaitedMovable, state)
}

// answered reports whether the current response has begun.
func (c *conn) answered() bool { return c.response.Load() == begun }

// beginResponse records that the response has begun. It returns ErrCut if the exchange has already been cut.
func (c *conn) beginResponse() error {
	if c.answered() || c.endWait(begun) {
		return nil
	}
	return ErrCut
}

// readClock manages the read deadline. For the response headers it is an absolute time, which the sender extends. For the body it
// is an idle timeout per read.
type readClock struct {
	mu   sync.Mutex
	set  time.Time // the deadline currently set on the socket
	by   time.Time // deadline for the headers; zero for none
	body bool
	idle time.Duration // idle timeout for the body; none unless positive
}

// prepare gives c a read buffer and marks it as busy with a new exchange.
func (c *conn) prepare() {
	c.br = c.pool.cfg.Buffers.reader(c)
	c.beginExchange()
}

// beginExchange counts a new exchange on c, and marks c as busy and waiting for a response.
func (c *conn) beginExchange() {
	c.exchange.Store(c.exchange.Load() + 1)
	c.response.Store(awaited)
	c.busy.Store(true)
}

// Read reads from the socket under the deadline of the present phase.
func (c *conn) Read(p []byte) (int, error) {
	if c.beforeRead != nil {
		if err := c.beforeRead(); err != nil {
			return 0, err
		}
	}
	if err := c.armRead(); err != nil {
		return 0, err
	}
	n, err := c.raw.Read(p)
	if n > 0 && !c.answered() {
		if err := c.beginResponse(); err != nil {
			return 0, err
		}
	}
	return n, err
}

// armRead sets the deadline for the next read; see readClock.
func (c *conn) armRead() error {
	c.read.mu.Lock()
	defer c.read.mu.Unlock()
	if !c.read.body {
		return c.setReadLocked(c.read.by)
	}
	if c.read.idle <= 0 {
		return c.setReadLocked(time.Time{})
	}
	return c.setReadLocked(c.pool.cfg.Now().Add(c.read.idle))
}

// setHeadBy sets the deadline for the response headers, or none if by is zero. Once the headers have been read, it restarts the
// body's idle timeout instead, because an engine that is still receiving is not idle.
func (c *conn) setHeadBy(by time.Time) {
	c.read.mu.Lock()
	defer c.read.mu.Unlock()
	if !c.read.body {
		c.read.by = by
	} else {
		by = after(c.read.idle, c.pool)
	}
	_ = c.setReadLocked(by) // The error is ignored, because the next read detects a broken socket.
}

func (c *conn) beginHead() {
	c.read.mu.Lock()
	c.read.body = false
	c.read.mu.Unlock()
}

func (c *conn) setBodyIdle(d time.Duration) {
	c.read.mu.Lock()
	c.read.body, c.read.idle = true, d
	c.read.mu.Unlock()
}

func (c *conn) setReadLocked(want time.Time) error {
	if within(c.read.set, want) {
		return nil
	}
	c.read.set = late(want)
	return c.nc.SetReadDeadline(c.read.set)
}

// armWrite sets the timeout for the next write, or none if idle is not positive. Only the writing goroutine may call it.
func (c *conn) armWrite(idle time.Duration) error {
	var want time.Time
	if idle > 0 {
		want = c.pool.cfg.Now().Add(idle)
	}
	if within(c.write, want) {
		return nil
	}
	c.write = late(want)
	return c.nc.SetWriteDeadline(c.write)
}

// within reports whether set, the socket's current deadline, can be kept because it is at most slack later than want.
func within(set, want time.Time) bool {
	if set.IsZero() || want.IsZero() {
		return set.IsZero() && want.IsZero()
	}
	return !set.Before(want) && set.Sub(want) <= slack
}

// late adds slack to a deadline. The zero time stays zero.
func late(want time.Time) time.Time {
	if want.IsZero() {
		return want
	}
	return want.Add(slack)
}

// close closes the connection and releases its buffer. The caller owns c.
func (c *conn) close() {
	c.nc.Close()
	c.stopWatch()
	c.dropReader()
	c.pool.forget(c)
	if c.pin != nil {
		c.pin.lost(c)
	}
}

func (c *conn) dropReader() {
	if c.br != nil {
		c.pool.cfg.Buffers.putReader(c.br)
		c.br = nil
	}
}

// detach removes the socket from the pool and returns it together with any buffered input.
func (c *conn) detach() (net.Conn, []byte, error) {
	rest, _ := c.br.Peek(c.br.Buffered())
	rest = append([]byte(nil), rest...)
	c.dropReader()
	c.pool.forget(c)
	if c.pin != nil {
		c.pin.lost(c)
	}
	return c.nc, rest, c.nc.SetDeadline(time.Time{})
}

const (
	readerSize = 8 << 10
	headSize   = 4 << 10
	chunkSize  = 32 << 10
)

// Buffers pools the memory for exchanges, so that idle connections hold none. The zero value is ready to use, may be shared, and is
// safe for concurrent use. It must not be copied.
type Buffers struct {
	readers sync.Pool // *bufio.Reader of readerSize
	heads   sync.Pool // *[]byte, grown by use
	chunks  sync.Pool // *[]byte of chunkSize

	once      sync.Once
	responses *http1.Buffers // for responses on BorrowedConns
}

// responseBuffers returns the buffer pool for the Readers of BorrowedConns.
func (b *Buffers) responseBuffers() *http1.Buffers {
	b.once.Do(func() {
		b.responses = http1.NewBuffers(responseLimits)
	})
	return b.responses
}

func (b *Buffers) reader(r io.Reader) *bufio.Reader {
	br, ok := b.readers.Get().(*bufio.Reader)
	if !ok {
		return bufio.NewReaderSize(r, readerSize)
	}
	br.Reset(r)
	return br
}

func (b *Buffers) putReader(br *bufio.Reader) {
	br.Reset(nil)
	b.readers.Put(br)
}

func (b *Buffers) head() *[]byte { return borrow(&b.heads, headSize) }

func (b *Buffers) putHead(p *[]byte) {
	if cap(*p) <= 8*headSize { // Do not keep unusually large buffers.
		b.heads.Put(p)
	}
}

func (b *Buffers) chunk() *[]byte { return borrow(&b.chunks, chunkSize) }

func (b *Buffers) putChunk(p *[]byte) { b.chunks.Put(p) }

func borrow(pool *sync.Pool, size int) *[]byte {
	if p, ok := pool.Get().(*[]byte); ok {
		return p
	}
	p := make([]byte, size)
	return &p
}
