package h2

import (
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/base/deadline"
)

// Conn is a connection of HTTP/1.1 in memory, by which the requests of one client come, one after the other. It is safe for
// concurrent use as every net.Conn, but is written to by one goroutine at a time.
type Conn struct {
	c  *client
	by Exchange // who serves it; set before the next frame is read

	answer answer // of the goroutine that writes

	// All below is guarded by c.mu.
	readable sync.Cond
	stream   uint32    // that it serves; 0 once both sides have ended that
	since    time.Time // when it began to rest

	in       []byte // the request, as HTTP/1.1
	at       int    // how much of it was read
	head     int    // how much of its head was not
	chunked  bool   // the body is, in there
	bodiless bool   // the answer is, whatever its fields say
	connect  bool   // an extended CONNECT
	tunnel   bool   // and there is a WebSocket
	call     bool   // the head of an answer of gRPC was written
	left     int64  // of a body with a length; negative without

	received int // bytes of the body, as windows count them
	freed    int // of these, that the connection's window was told of
	opened   int // likewise the stream's
	window   int // for what we send
	charged  int // bytes that took of the windows, and were not written yet

	assigned bool // a request is there, and nobody has asked for it yet
	admitted bool // see Admit
	touched  bool // some of it was read: it may have been acted on
	came     bool // the client has ended the stream
	sent     bool // we have
	stalled  bool // the client has not opened its window in time
	gone     bool // the client has taken the request back, or left
	closed   bool

	readBy, writeBy deadline.Deadline
	begins          deadline.Deadline // until then a request waits
}

func newConn(c *client) *Conn {
	x := &Conn{c: c}
	x.readable.L = &c.mu
	x.readBy.Wake, x.writeBy.Wake, x.begins.Wake = &x.readable, &c.room, &x.readable
	return x
}

var errGone = errors.New("the client has taken its request back")

// Client is the connection of HTTP/2, as Serve got it.
func (x *Conn) Client() net.Conn { return x.c.nc }

// Admit says that the caller has counted the current request against a limit of its own. From now on its unread body takes nothing
// of the connection's window, so that an upload that waits for its engine blocks no other stream.
//
// idle replaces Config.Idle for the client's connection. stalled is how long the client may stop reading; it applies to all
// streams, so it only grows, and it is at least writeTimeout.
func (x *Conn) Admit(idle, stalled time.Duration) {
	x.c.idleLimit.Store(int64(idle))
	if extra := int64(stalled - writeTimeout); extra > x.c.extraTime.Load() {
		x.c.extraTime.Store(extra)
	}
	defer x.c.tell()
	x.c.mu.Lock()
	defer x.c.mu.Unlock()
	x.admitted = true
	x.freeUpTo(x.received)
}

// LocalAddr implements net.Conn.
func (x *Conn) LocalAddr() net.Addr { return x.c.nc.LocalAddr() }

// RemoteAddr implements net.Conn.
func (x *Conn) RemoteAddr() net.Addr { return x.c.nc.RemoteAddr() }

// NextRequest waits until a request can be read, and returns false when there will be none. Whoever serves the Conn calls it before
// each request; of the one before, the answer is written and the body read.
func (x *Conn) NextRequest() bool {
	c := x.c
	defer c.tell()
	c.mu.Lock()
	defer c.mu.Unlock()
	if !x.assigned {
		if x.finish(); x.gone || x.closed || c.over || c.leaving == left {
			return false
		}
		x.since = c.s.cfg.Now()
		c.resting = append(c.resting, x)
		for !x.assigned && !x.gone && !x.closed && !x.readBy.Passed(c.s.cfg.Now) {
			x.readable.Wait()
		}
		if !x.assigned {
			x.stopResting()
			return false
		}
	}
	for x.assigned = false; x.begins.IsSet() && !x.begins.Passed(c.s.cfg.Now); x.readable.Wait() {
		if x.gone || x.closed {
			return false // nothing was done for it
		}
	}
	x.answer.begin(x.stream, x.bodiless, x.connect)
	return true
}

// finish leaves a request that was answered. A client may have sent all of a body and still owe the mark of its end.
func (x *Conn) finish() {
	if x.stream != 0 && !x.gone {
		x.c.streams[x.stream] = nil
		x.c.idle = x.c.s.cfg.Now()
	}
	x.stream = 0
	x.c.free(x.received - x.freed)
	if x.in, x.at, x.received, x.freed = x.in[:0], 0, 0, 0; cap(x.in) > maxFrame {
		x.in = nil
	}
}

// rest ends a Conn that nobody has needed for some time. The caller holds the lock.
func (x *Conn) rest() {
	x.stopResting()
	x.closed = true
	x.readable.Broadcast()
}

func (x *Conn) stopResting() {
	for i, other := range x.c.resting {
		if other == x {
			x.c.resting = append(x.c.resting[:i], x.c.resting[i+1:]...)
			return
		}
	}
}

// Read implements net.Conn.
func (x *Conn) Read(p []byte) (int, error) {
	defer x.c.tell()
	x.c.mu.Lock()
	defer x.c.mu.Unlock()
	for {
		in := x.readableNow()
		switch {
		case x.closed:
			return 0, net.ErrClosed
		case x.readBy.Passed(x.c.s.cfg.Now):
			return 0, os.ErrDeadlineExceeded
		case x.gone:
			return 0, io.EOF
		case len(p) == 0:
			return 0, nil
		case len(in) > 0:
			n := copy(p, in)
			x.touched = true
			x.head = max(0, x.head-n)
			if x.at += n; x.at == len(x.in) {
				if x.in, x.at = x.in[:0], 0; cap(x.in) > maxKept {
					x.in = nil // a burst, and the stream may last for hours
				}
			}
			x.openWindows()
			return n, nil
		case x.connect && x.came && x.at == len(x.in):
			return 0, io.EOF
		}
		x.readable.Wait()
	}
}

// readableNow is what may be read. Behind the head of a WebSocket that is nothing until it was accepted: whoever refuses it would take
// the bytes for the next request. The caller holds the lock.
func (x *Conn) readableNow() []byte {
	if x.connect && !x.tunnel {
		return x.in[x.at:][:x.head]
	}
	return x.in[x.at:]
}

// openWindows lets the client send as much as was read. The caller holds the lock.
func (x *Conn) openWindows() {
	if x.received == 0 {
		return
	}
	free := x.received - (len(x.in) - x.at) // a little less while there are chunks
	x.freeUpTo(free)
	if n := free - x.opened; n >= streamWindow/4 && !x.came {
		x.opened = free
		x.c.news = appendWindowUpdate(x.c.news, x.stream, n)
	}
}

// freeUpTo returns the first n bytes of the body to the connection's window. The caller holds the lock.
func (x *Conn) freeUpTo(n int) {
	if n > x.freed {
		x.c.free(n - x.freed)
		x.freed = n
	}
}

// tell writes what came up under the lock.
func (c *client) tell() {
	c.mu.Lock()
	news := c.news
	c.news = nil
	c.mu.Unlock()
	if len(news) > 0 {
		c.aside(news)
	}
}

// CloseWrite ends what is written: of a WebSocket the stream, of an answer that is complete what the client may still send.
func (x *Conn) CloseWrite() error {
	c := x.c
	c.mu.Lock()
	stream, open := x.stream, x.stream != 0 && !x.gone
	tunnel := x.tunnel && !x.sent
	switch {
	case !open:
		x.gone = true // nothing more can come: who waits for it need not
	case tunnel:
		x.sent = true
		x.settle()
	case x.sent:
		c.forget(stream)
		c.remember(stream)
		x.stream, x.gone = 0, true
	}
	c.mu.Unlock()
	switch {
	case !open:
		return nil
	case tunnel:
		return c.write(appendHeader(nil, 0, frameData, flagEndStream, stream))
	}
	c.aside(appendReset(nil, stream, noError))
	return nil
}

// Close implements net.Conn. A request that was not answered is ended; if nobody has seen it, the client may send it again.
func (x *Conn) Close() error {
	c := x.c
	defer c.tell()
	c.mu.Lock()
	if x.tunnel && !x.sent && !x.gone {
		c.mu.Unlock()
		_ = x.CloseWrite() // a connection that is closed ends in order (RFC 8441 5)
		c.mu.Lock()
	}
	if x.closed {
		c.mu.Unlock()
		return nil
	}
	x.closed = true
	x.stopResting()
	x.readBy.Stop()
	x.writeBy.Stop()
	x.begins.Stop()
	stalled := x.stalled
	stream, why := x.stream, internalError
	var last []byte
	switch {
	case x.gone:
		stream = 0
	case x.sent:
		why = noError
	case !x.touched:
		why = refusedStream
	case x.call:
		why = noError
		last = appendUnavailable(nil, stream)
	}
	if stream != 0 {
		c.forget(stream)
		c.remember(stream)
	}
	if stream != 0 && !(last != nil && x.came) { // else the stream has ended on both sides
		last = appendReset(last, stream, why)
	}
	c.free(x.received - x.freed)
	c.window += x.charged
	x.in, x.stream, x.received, x.freed, x.charged = nil, 0, 0, 0, 0
	x.readable.Broadcast()
	c.room.Broadcast()
	c.mu.Unlock()
	if len(last) > 0 {
		c.aside(last)
	}
	if stalled {
		c.s.cfg.TakenBack(c.nc)
	}
	return nil
}

// SetDeadline implements net.Conn.
func (x *Conn) SetDeadline(t time.Time) error {
	return errors.Join(x.SetReadDeadline(t), x.SetWriteDeadline(t))
}

// SetReadDeadline implements net.Conn.
func (x *Conn) SetReadDeadline(t time.Time) error { return x.set(&x.readBy, t) }

// SetWriteDeadline implements net.Conn. It ends waits for a window; who takes nothing at all is cut off after writeTimeout.
func (x *Conn) SetWriteDeadline(t time.Time) error { return x.set(&x.writeBy, t) }

func (x *Conn) set(d *deadline.Deadline, t time.Time) error {
	x.c.mu.Lock()
	defer x.c.mu.Unlock()
	if x.closed {
		return net.ErrClosed
	}
	d.Set(t, x.c.s.cfg.Now)
	return nil
}
