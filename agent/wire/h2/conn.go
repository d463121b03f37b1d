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

// Conn is an in-memory HTTP/1.1 connection that delivers requests from one HTTP/2 client, one at a time. It is safe for concurrent
// use, except that only one goroutine may write at a time.
type Conn struct {
	c  *client
	by Exchange // serves this Conn; set before the next frame is read

	response response // owned by the writing goroutine

	// c.mu guards the fields below.
	readable sync.Cond
	stream   uint32    // current stream; 0 once both sides have ended it
	since    time.Time // when it became idle

	in       []byte // the request, as HTTP/1.1
	at       int    // offset of the first unread byte of the request
	head     int    // unread bytes of the request line and headers
	chunked  bool   // the body is chunked in the buffer
	bodiless bool   // the response has no body, whatever its headers say
	connect  bool   // an extended CONNECT
	tunnel   bool   // the WebSocket was accepted
	isGRPC   bool   // the headers of a gRPC response were sent
	left     int64  // body bytes still expected; negative without Content-Length

	received int // body bytes received, including padding
	freed    int // the part of received that was returned to the connection's window
	opened   int // the part of received that was returned to the stream's window
	window   int // send window
	charged  int // bytes reserved in the send windows but not written yet

	assigned    bool // a request is waiting for NextRequest
	admitted    bool // see Admit
	touched     bool // part of the request was read, so Close must not tell the client that a retry is safe
	clientEnded bool // the client has ended the stream
	sent        bool // the server has ended the stream
	stalled     bool // the client has not opened its window in time
	gone        bool // the client has canceled the request or disconnected
	closed      bool

	readBy, writeBy deadline.Deadline
	readFor         time.Duration     // how far ahead readBy was when it was set
	begins          deadline.Deadline // with Config.Delay, when the request may start
}

func newConn(c *client) *Conn {
	x := &Conn{c: c}
	x.readable.L = &c.mu
	x.readBy.Wake, x.writeBy.Wake, x.begins.Wake = &x.readable, &c.windowOpened, &x.readable
	return x
}

var errGone = errors.New("the client canceled the request")

// Client returns the HTTP/2 connection that was passed to Serve.
func (x *Conn) Client() net.Conn { return x.c.nc }

// Admit declares that the caller has counted the current request against its own limit. From then on, the unread body no longer
// uses up the connection's window, so an upload that waits for its engine cannot block other streams.
//
// idle replaces Config.Idle for the client's connection. stalled is how long the client may stop reading. It applies to all
// streams, so it can only grow, and it is at least writeTimeout.
func (x *Conn) Admit(idle, stalled time.Duration) {
	x.c.idleLimit.Store(int64(idle))
	if extra := int64(stalled - writeTimeout); extra > x.c.extraTime.Load() {
		x.c.extraTime.Store(extra)
	}
	defer x.c.flushPending()
	x.c.mu.Lock()
	defer x.c.mu.Unlock()
	x.admitted = true
	x.freeUpTo(x.received)
}

// LocalAddr implements net.Conn.
func (x *Conn) LocalAddr() net.Addr { return x.c.nc.LocalAddr() }

// RemoteAddr implements net.Conn.
func (x *Conn) RemoteAddr() net.Addr { return x.c.nc.RemoteAddr() }

// NextRequest waits until a request can be read, and returns false if there will be no more. The server must call it before each
// request, after it has read the previous body and written the previous response.
func (x *Conn) NextRequest() bool {
	c := x.c
	defer c.flushPending()
	c.mu.Lock()
	defer c.mu.Unlock()
	if !x.assigned {
		x.finish()
		if x.gone || x.closed || c.over || c.leaving == left {
			return false
		}
		x.since = c.s.cfg.Now()
		c.idleConns = append(c.idleConns, x)
		for !x.assigned && !x.gone && !x.closed && !x.readBy.Passed(c.s.cfg.Now) {
			x.readable.Wait()
		}
		if !x.assigned {
			x.removeIdle()
			return false
		}
	}
	// Wait out the delay that Config.Delay has asked for.
	for x.assigned = false; x.begins.IsSet() && !x.begins.Passed(c.s.cfg.Now); x.readable.Wait() {
		if x.gone || x.closed {
			return false // The request was canceled during the delay, so it is never served.
		}
	}
	x.response.begin(x.stream, x.bodiless, x.connect)
	return true
}

// finish cleans up after a completed request. The stream stays open if the client has sent the whole body but no END_STREAM yet.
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

// closeIdle closes a Conn that has been idle for too long. The caller holds the lock.
func (x *Conn) closeIdle() {
	x.removeIdle()
	x.closed = true
	x.readable.Broadcast()
}

func (x *Conn) removeIdle() {
	for i, other := range x.c.idleConns {
		if other == x {
			x.c.idleConns = append(x.c.idleConns[:i], x.c.idleConns[i+1:]...)
			return
		}
	}
}

// Read implements net.Conn.
func (x *Conn) Read(p []byte) (int, error) {
	defer x.c.flushPending()
	x.c.mu.Lock()
	defer x.c.mu.Unlock()
	for {
		in := x.readableNow()
		switch {
		case x.closed:
			return 0, net.ErrClosed
		case x.readBy.Passed(x.c.s.cfg.Now) && !x.extendRead():
			return 0, os.ErrDeadlineExceeded
		case x.gone && (!x.tunnel || len(in) == 0): // A WebSocket's last messages stay readable, as on a closed socket.
			if x.tunnel && x.c.vanished.Load() {
				return 0, os.ErrDeadlineExceeded
			}
			return 0, io.EOF
		case len(p) == 0:
			return 0, nil
		case len(in) > 0:
			n := copy(p, in)
			x.touched = true
			x.head = max(0, x.head-n)
			if x.at += n; x.at == len(x.in) {
				if x.in, x.at = x.in[:0], 0; cap(x.in) > maxKept {
					x.in = nil // Free the memory of a burst, because the stream may last for hours.
				}
			}
			x.openWindows()
			return n, nil
		case x.connect && x.clientEnded && x.at == len(x.in):
			return 0, io.EOF
		}
		x.readable.Wait()
	}
}

// extendRead moves the read deadline if the client is still sending a body on any stream, and reports whether it did. A client may upload
// its files one after the other. The caller holds the lock.
func (x *Conn) extendRead() bool {
	until := x.c.lastBody.Add(x.readFor)
	if x.connect || x.readFor <= 0 || !x.c.s.cfg.Now().Before(until) {
		return false
	}
	x.readBy.Set(until, x.c.s.cfg.Now)
	return true
}

// readableNow returns the bytes that Read may deliver. Data after a WebSocket handshake is withheld until the handshake is
// accepted, because a server that rejects it would parse that data as the next request. The caller holds the lock.
func (x *Conn) readableNow() []byte {
	if x.connect && !x.tunnel {
		return x.in[x.at:][:x.head]
	}
	return x.in[x.at:]
}

// openWindows returns the bytes that have been read to the client's flow control windows. The caller holds the lock.
func (x *Conn) openWindows() {
	if x.received == 0 {
		return
	}
	// The buffer also holds chunk framing, so this slightly underestimates the bytes that were read.
	free := x.received - (len(x.in) - x.at)
	x.freeUpTo(free)
	// Reopen the stream's window only in large steps, so that fewer WINDOW_UPDATE frames are sent.
	if n := free - x.opened; n >= streamWindow/4 && !x.clientEnded && !x.gone {
		x.opened = free
		x.c.pending = appendWindowUpdate(x.c.pending, x.stream, n)
	}
}

// freeUpTo returns the first n bytes of the body to the connection's window. The caller holds the lock.
func (x *Conn) freeUpTo(n int) {
	if n > x.freed {
		x.c.free(n - x.freed)
		x.freed = n
	}
}

// flushPending writes the control frames that were queued while the lock was held.
func (c *client) flushPending() {
	c.mu.Lock()
	pending := c.pending
	c.pending = nil
	c.mu.Unlock()
	if len(pending) > 0 {
		c.sendControl(pending)
	}
}

// CloseWrite ends the server's side of a WebSocket stream. After a complete response, it resets the stream so that the client stops
// sending.
func (x *Conn) CloseWrite() error {
	c := x.c
	c.mu.Lock()
	stream, open := x.stream, x.stream != 0 && !x.gone
	tunnel := x.tunnel && !x.sent
	switch {
	case !open:
		x.gone = true // No more data can arrive, so readers need not wait.
	case tunnel:
		x.sent = true
		x.settle()
	case x.sent:
		c.forget(stream)
		c.noteReset(stream)
		x.stream, x.gone = 0, true
	}
	c.mu.Unlock()
	switch {
	case !open:
		return nil
	case tunnel:
		return c.write(appendHeader(nil, 0, frameData, flagEndStream, stream))
	}
	c.sendControl(appendReset(nil, stream, noError))
	return nil
}

// Close implements net.Conn. It resets an unfinished request. If none of the request was read, the error code allows the client to
// retry it.
func (x *Conn) Close() error {
	c := x.c
	defer c.flushPending()
	c.mu.Lock()
	if x.tunnel && !x.sent && !x.gone {
		c.mu.Unlock()
		_ = x.CloseWrite() // An orderly close maps to END_STREAM (RFC 8441 5).
		c.mu.Lock()
	}
	if x.closed {
		c.mu.Unlock()
		return nil
	}
	x.closed = true
	x.removeIdle()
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
	case x.isGRPC:
		why = noError
		last = appendUnavailable(nil, stream)
	}
	if stream != 0 {
		c.forget(stream)
		c.noteReset(stream)
	}
	if stream != 0 && !(last != nil && x.clientEnded) { // No reset is needed if both sides have ended the stream.
		last = appendReset(last, stream, why)
	}
	c.free(x.received - x.freed)
	c.window += x.charged
	x.in, x.at, x.head = nil, 0, 0 // Reset the offsets with the buffer, because another goroutine may still call Read.
	x.stream, x.received, x.freed, x.charged = 0, 0, 0, 0
	x.readable.Broadcast()
	c.windowOpened.Broadcast()
	c.mu.Unlock()
	if len(last) > 0 {
		c.sendControl(last)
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

// SetReadDeadline implements net.Conn. Body data on other streams extends the deadline.
func (x *Conn) SetReadDeadline(t time.Time) error { return x.set(&x.readBy, t) }

// SetWriteDeadline implements net.Conn. The deadline limits waits for flow control. A client that stops reading altogether is
// disconnected after writeTimeout.
func (x *Conn) SetWriteDeadline(t time.Time) error { return x.set(&x.writeBy, t) }

func (x *Conn) set(d *deadline.Deadline, t time.Time) error {
	x.c.mu.Lock()
	defer x.c.mu.Unlock()
	if x.closed {
		return net.ErrClosed
	}
	d.Set(t, x.c.s.cfg.Now)
	if d == &x.readBy && d.IsSet() {
		x.readFor = t.Sub(x.c.s.cfg.Now())
	}
	return nil
}
