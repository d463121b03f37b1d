package serve

import (
	"errors"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/wire/http1"
	"github.com/ushercluster/usher/transport/rawio"
)

const (
	lingerTime = time.Second // time for a client to receive the last response (RFC 9112 9.6)

	// Many clients read the response only after they have sent their whole request, so the rest of it is discarded.
	discardTime  = 30 * time.Second // total time limit for discarding
	discardPause = 5 * time.Second  // discarding also ends after this long without a byte
)

// Conn is a client connection. Unless stated otherwise, its methods may be called only from the goroutine that runs Server.Answer,
// or through a Handler's ResponseWriter.
type Conn struct {
	s             *Server
	nc            net.Conn // as it was accepted
	direct        net.Conn // nc, or the connection inside it if nc is a transparent wrapper
	reader        *http1.Reader
	writer        *rawio.Writer
	requestSource requestSource // nil for a network connection
	remote        string        // see remoteAddr

	state     atomic.Int64 // the current stage and deadline: see packState
	watch     atomic.Pointer[watch]
	at        stage // the stage that the serving goroutine last set
	began     int64 // tick at which the current request's headers were read
	idleTicks int64 // idle timeout in ticks
	over      bool  // timed out, aborted, or the client has disconnected

	mu         sync.Mutex // held while another goroutine aborts the connection
	late       bool       // the abort was a timeout
	attachment Cutter     // aborted with the current request, if the attached bit is set in state
	attached   bool       // the value that the attached bit gets at the next change of state

	keep   bool // another request may follow
	final  bool // the request has no body and is the client's last, so WriteEnd may send the FIN with the response
	taken  bool // Hijack has taken over the connection
	linger bool // the client may still be sending, so its input must be drained before the close
	busy   bool // a request has begun and has not left the connection ready for another one, so no Farewell may be sent
	early  []byte
}

// Cutter is work that belongs to a request, such as an exchange with an engine, and must be aborted with it. Cut is called at most
// once, from any goroutine, and must not block.
type Cutter interface{ Cut() }

// requestSource is an in-memory connection that delivers requests one at a time. NextRequest waits for the next one, and returns false if
// there will be no more.
type requestSource interface{ NextRequest() bool }

func newConn(s *Server, nc net.Conn) *Conn {
	c := &Conn{s: s, nc: nc, direct: nc, idleTicks: s.idle}
	if w, ok := nc.(interface{ Direct() net.Conn }); ok {
		c.direct = w.Direct()
	}
	c.reader, c.writer = http1.NewReader(c.direct, s.cfg.Buffers), rawio.NewWriter(c.direct)
	if c.requestSource, _ = c.direct.(requestSource); c.requestSource != nil {
		c.idleTicks = 0
	}
	if !c.announcesClose() {
		c.state.Store(packState(unused, 0, 0))
	}
	return c
}

// Net returns the connection as it was accepted.
func (c *Conn) Net() net.Conn { return c.nc }

// Direct returns the connection to write to. If the accepted connection has a method Direct() net.Conn, it returns that method's
// result, and otherwise the accepted connection itself.
func (c *Conn) Direct() net.Conn { return c.direct }

// Write writes to the connection that Direct returns.
func (c *Conn) Write(p []byte) (int, error) { return c.writer.Write(p) }

// WriteEnd is Write for the last bytes of a response.
func (c *Conn) WriteEnd(p []byte) (int, error) {
	if c.final {
		return c.writer.WriteLast(p)
	}
	return c.writer.Write(p)
}

// WriteBoth writes a followed by b. Like rawio.Writer.WriteBoth, it may use the spare capacity of a.
func (c *Conn) WriteBoth(a, b []byte) (int, error) { return c.writer.WriteBoth(a, b) }

// Reader returns the reader for the client's requests. Server.Answer must either read the body to the end or call EndAfter before it
// returns.
func (c *Conn) Reader() *http1.Reader { return c.reader }

// LastAnswer reports whether the response must announce that the connection will close. Once it has returned true, the connection
// does close.
func (c *Conn) LastAnswer() bool {
	c.keep = c.keep && !c.s.lameDuck.Load()
	return !c.keep
}

// EndAfter closes the connection after the current request.
func (c *Conn) EndAfter() { c.keep = false }

// Cut closes the connection at once.
func (c *Conn) Cut() {
	c.keep = false
	c.over = true
}

// Rest sets how long this connection may stay idle between requests, overriding Config.Idle. It has no effect on an in-memory
// connection, which costs only memory and is closed by its creator.
func (c *Conn) Rest(limit time.Duration) {
	if c.requestSource == nil {
		c.idleTicks = Ticks(limit)
	}
}

// Gone aborts the request because the client has disconnected. Any goroutine may call it. Without the call, a disconnect is
// detected after a delay.
func (c *Conn) Gone() {
	for {
		if w := c.state.Load(); stageOf(w) == ended || c.expire(w, false) {
			return
		}
	}
}

// Over reports whether the connection has been aborted.
func (c *Conn) Over() bool { return c.over }

// Late reports whether the connection was aborted by a timeout.
func (c *Conn) Late() bool { return c.over && c.late }

// GiveBody passes a body that has already been read completely to the next call of Handle, which must follow.
func (c *Conn) GiveBody(b []byte) { c.early = b }

func (c *Conn) run() {
	defer c.end()
	if begin := c.s.cfg.Begin; begin != nil {
		if !c.enter(inHead, c.s.head) {
			return
		}
		if !begin(c.nc) {
			c.leave()
			return
		}
	}
	for ok := c.awaitFirstRequest(); ok; {
		ok = c.next() && !c.s.isClosing()
	}
	// Farewell is sent only between requests, because it tells the client that its request was not processed.
	if c.s.Farewell != "" && !c.busy && c.s.isClosing() {
		_ = c.nc.SetWriteDeadline(c.s.cfg.Now().Add(lingerTime))
		_, err := c.Write([]byte(c.s.Farewell))
		c.linger, c.over = true, err != nil
	}
}

// remoteAddr returns the client's address. It is computed on first use, which is after Config.Begin.
func (c *Conn) remoteAddr() string {
	if c.remote == "" {
		if a := c.nc.RemoteAddr(); a != nil {
			c.remote = a.String()
		}
	}
	return c.remote
}

// leave stops tracking a connection that was hijacked, or that Config.Begin has taken over.
func (c *Conn) leave() {
	c.taken = true
	c.state.Store(packState(ended, 0, 0)) // The server's sweep skips ended connections, so no timeout applies any more.
	c.s.ended(c)
}

func (c *Conn) end() {
	if c.taken {
		return
	}
	// Discard unread input first. It would turn the close into a reset, which can destroy the last response.
	if (c.linger || len(c.reader.Buffered()) > 0) && !c.over {
		c.drain()
	}
	_ = c.nc.Close() // There is no one to report an error to.
	c.reader.Release()
	c.s.ended(c)
}

// next serves one request and reports whether another may come.
func (c *Conn) next() bool {
	if c.requestSource != nil && !c.requestSource.NextRequest() {
		return false
	}
	if err := c.reader.Wait(); err != nil || !c.enter(inHead, c.s.head) {
		return false
	}
	c.busy = true
	q, err := c.reader.ReadRequest()
	if err != nil {
		c.malformed(err)
		return false
	}
	wantsKeepAlive := q.KeepAlive
	c.keep, c.began = wantsKeepAlive, c.s.tick.Load()
	begin := awaiting
	if q.Chunked || q.ContentLength > 0 { // the client can be watched for a disconnect only after its body has been read
		begin = working
	}
	c.final = !wantsKeepAlive && begin == awaiting
	if !c.enter(begin, 0) {
		return false
	}
	c.s.Answer(c, q)
	if c.taken {
		c.reader.Release() // The parsed request had to stay valid until now.
		return false
	}
	c.endRequest()
	// A client that expected keep-alive may already have sent another request, which must be drained before the close.
	c.linger = c.linger || wantsKeepAlive && !c.keep
	c.busy = !c.keep || c.over
	return !c.busy
}

// malformed sends the error response for a request that was invalid or timed out while being read.
func (c *Conn) malformed(err error) {
	var bad *http1.Error
	switch {
	case errors.As(err, &bad):
	case errors.Is(err, os.ErrDeadlineExceeded) && len(c.reader.Buffered()) > 0:
		bad = &http1.Error{Status: 408, Reason: "the request headers did not arrive in time"}
	default: // The client has disconnected or was merely idle, so it gets no error response.
		return
	}
	c.over = false // the timeout has aborted the connection, but the error page must still be sent
	_ = c.nc.SetDeadline(c.s.cfg.Now().Add(lingerTime))
	c.refuse(bad)
}

// drain half-closes the connection and discards input, so that the client can read the last response. Closing with unread data
// would send a reset, which can destroy the response.
func (c *Conn) drain() {
	w, ok := c.nc.(interface{ CloseWrite() error })
	if !ok || w.CloseWrite() != nil {
		return
	}
	b := make([]byte, 8<<10)
	for began, now := c.s.cfg.Now(), c.s.cfg.Now(); ; now = c.s.cfg.Now() {
		total, pause := discardTime, discardPause
		c.mu.Lock() // Read c.late in each round, because the sweep may set it while this loop runs.
		late := c.late
		c.mu.Unlock()
		if late || c.s.isClosing() { // a timed-out client or a stopping server does not get the full time
			total, pause = lingerTime, lingerTime
		}
		_ = c.nc.SetReadDeadline(now.Add(min(pause, total-now.Sub(began))))
		if _, err := c.nc.Read(b); err != nil {
			return
		}
	}
}
