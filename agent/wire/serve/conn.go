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
	lingerTime = time.Second // for a client to take the last answer (RFC 9112 9.6)

	// Many clients read the response only after they have sent their whole request, so the rest of it is discarded.
	discardTime  = 30 * time.Second // in total
	discardPause = 5 * time.Second  // without a byte
)

// Conn is one connection of a client. Its methods are for the goroutine that serves it,
// which is that of Server.Answer, and a Handler's by way of its ResponseWriter.
type Conn struct {
	s      *Server
	nc     net.Conn // as it was accepted
	direct net.Conn // nc, or what that is a mere wrapper of
	reader *http1.Reader
	writer *rawio.Writer
	turns  turns  // nil: requests come by themselves
	remote string // see remoteAddr

	state atomic.Int64 // what it does now, packed: see state.go
	watch atomic.Pointer[watch]
	at    stage // as this goroutine set it last
	began int64 // tick of the present request's head
	rest  int64 // how long it may be idle, in ticks
	over  bool  // late, cut, or the client has gone

	mu         sync.Mutex // held while somebody else ends what goes on
	late       bool       // because it took too long
	attachment Cutter     // is cut with the request under way, while state says so
	attached   bool       // as state shall say

	keep   bool // another request may follow
	final  bool // the client has said that it sends nothing behind the head of this one
	taken  bool // by Hijack
	linger bool // the client may still be sending
	busy   bool // a request has begun, and has not left the connection ready for another one
	early  []byte
}

// Cutter is what goes on for a request beside its connection, and ends with it. Cut may
// be called by any goroutine, once, and must not block.
type Cutter interface{ Cut() }

// turns is a connection in memory, which gives its requests one by one. NextRequest waits for one, and returns false when none
// will come.
type turns interface{ NextRequest() bool }

func newConn(s *Server, nc net.Conn) *Conn {
	c := &Conn{s: s, nc: nc, direct: nc, rest: s.idle}
	if w, ok := nc.(interface{ Direct() net.Conn }); ok {
		c.direct = w.Direct()
	}
	c.reader, c.writer = http1.NewReader(c.direct, s.cfg.Buffers), rawio.NewWriter(c.direct)
	if c.turns, _ = c.direct.(turns); c.turns != nil {
		c.rest = 0
	}
	return c
}

// Net is the connection as it was accepted.
func (c *Conn) Net() net.Conn { return c.nc }

// Direct is the connection to be written to: Net, or what that says it is a wrapper of,
// by a method Direct() net.Conn.
func (c *Conn) Direct() net.Conn { return c.direct }

// Write writes to the client, as Direct does.
func (c *Conn) Write(p []byte) (int, error) { return c.writer.Write(p) }

// WriteEnd is Write for the last bytes of an answer.
func (c *Conn) WriteEnd(p []byte) (int, error) {
	if c.final {
		return c.writer.WriteLast(p)
	}
	return c.writer.Write(p)
}

// WriteBoth writes a and behind it b, as rawio's Writer does: it may use the room behind a.
func (c *Conn) WriteBoth(a, b []byte) (int, error) { return c.writer.WriteBoth(a, b) }

// Reader reads from the client. After a request was answered its body must have been read
// to the end, or EndAfter called.
func (c *Conn) Reader() *http1.Reader { return c.reader }

// LastAnswer reports whether the answer must say that it is the last one. Once it does,
// it is.
func (c *Conn) LastAnswer() bool {
	c.keep = c.keep && !c.s.lameDuck.Load()
	return !c.keep
}

// EndAfter makes the request the connection's last.
func (c *Conn) EndAfter() { c.keep = false }

// Cut closes the connection at once.
func (c *Conn) Cut() {
	c.keep = false
	c.over = true
}

// Rest sets for how long the connection may be idle from now on, in place of Config.Idle. One in memory costs nothing but that:
// whoever made it ends it.
func (c *Conn) Rest(limit time.Duration) {
	if c.turns == nil {
		c.rest = Ticks(limit)
	}
}

// Gone says that the client has gone. Any goroutine may call it; without it, that shows after a while.
func (c *Conn) Gone() {
	for {
		if w := c.state.Load(); stageOf(w) == ended || c.expire(w, false) {
			return
		}
	}
}

// Over reports whether the connection was ended by others.
func (c *Conn) Over() bool { return c.over }

// Late reports whether it was ended because a limit passed.
func (c *Conn) Late() bool { return c.over && c.late }

// Fail answers a request that cannot be taken, as Config.Page does, and is the connection's
// last.
func (c *Conn) Fail(bad *http1.Error) { c.refuse(bad) }

// GiveBody leaves a body that was read whole to a Handler: Handle has to be called then.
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
	for ok := c.enter(idle, c.rest); ok && !c.s.isClosing(); {
		ok = c.next()
	}
	if c.s.Farewell != "" && !c.busy && c.s.isClosing() {
		_ = c.nc.SetWriteDeadline(c.s.cfg.Now().Add(lingerTime))
		_, err := c.Write([]byte(c.s.Farewell))
		c.linger, c.over = true, err != nil
	}
}

// remoteAddr is made once, for the first Handler: after Begin.
func (c *Conn) remoteAddr() string {
	if c.remote == "" {
		if a := c.nc.RemoteAddr(); a != nil {
			c.remote = a.String()
		}
	}
	return c.remote
}

// leave forgets a connection that was hijacked, or that Config.Begin has kept.
func (c *Conn) leave() {
	c.taken = true
	c.state.Store(packState(ended, 0, 0)) // it is nobody's here
	c.s.ended(c)
}

func (c *Conn) end() {
	if c.taken {
		return
	}
	if (c.linger || len(c.reader.Buffered()) > 0) && !c.over {
		c.drain()
	}
	_ = c.nc.Close() // nobody can be told
	c.reader.Release()
	c.s.ended(c)
}

// next serves one request and reports whether another may come.
func (c *Conn) next() bool {
	if c.turns != nil && !c.turns.NextRequest() {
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
	wished := q.KeepAlive
	c.keep, c.began = wished, c.s.tick.Load()
	begin := awaiting
	if q.Chunked || q.ContentLength > 0 {
		begin = working
	}
	c.final = !wished && begin == awaiting
	if !c.enter(begin, 0) {
		return false
	}
	if c.s.Answer(c, q); c.taken {
		c.reader.Release() // the head was good until here
		return false
	}
	c.endRequest()
	c.linger = c.linger || wished && !c.keep // it may have sent another one
	c.busy = !c.keep || c.over
	return !c.busy
}

// malformed answers what is no request.
func (c *Conn) malformed(err error) {
	var bad *http1.Error
	switch {
	case errors.As(err, &bad):
	case errors.Is(err, os.ErrDeadlineExceeded) && len(c.reader.Buffered()) > 0:
		bad = &http1.Error{Status: 408, Reason: "the head did not come in time"}
	default:
		return
	}
	c.over = false
	_ = c.nc.SetDeadline(c.s.cfg.Now().Add(lingerTime))
	c.refuse(bad)
}

// drain lets the client take the last answer: an end with bytes unread would be a reset,
// which throws the answer away.
func (c *Conn) drain() {
	w, ok := c.nc.(interface{ CloseWrite() error })
	if !ok || w.CloseWrite() != nil {
		return
	}
	b := make([]byte, 8<<10)
	for began, now := c.s.cfg.Now(), c.s.cfg.Now(); ; now = c.s.cfg.Now() {
		total, pause := discardTime, discardPause
		c.mu.Lock() // the sweep can end the connection meanwhile
		late := c.late
		c.mu.Unlock()
		if late || c.s.isClosing() {
			total, pause = lingerTime, lingerTime
		}
		_ = c.nc.SetReadDeadline(now.Add(min(pause, total-now.Sub(began))))
		if _, err := c.nc.Read(b); err != nil {
			return
		}
	}
}
