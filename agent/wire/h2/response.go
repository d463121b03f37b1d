package h2

import (
	"bytes"
	"fmt"
	"os"

	"github.com/ushercluster/usher/agent/wire/http1"
)

// response parses the HTTP/1.1 response that is written to a Conn and converts it to frames.
type response struct {
	stage    responseStage
	stream   uint32
	bodiless bool // the request was a HEAD
	connect  bool
	head     http1.Response
	body     http1.Body
	chunked  bool   // the end of the body is known only after its last data
	isGRPC   bool   // it is a gRPC response
	rest     []byte // input that cannot be parsed until more arrives
	out      []byte // frames that were not written yet
	data     int    // body bytes in out
}

type responseStage uint8

const (
	inHead responseStage = iota
	inBody
	inTunnel // after a WebSocket handshake, bytes pass unchanged
	complete
)

// Sizes of the buffer for frames.
const (
	flushSize = 32 << 10 // the buffer is flushed at this size
	maxKept   = 64 << 10 // a larger buffer is not reused
)

var limits = http1.Limits{Head: 1<<16 - 1, Fields: 1 << 10, Trailer: 1<<16 - 1}

func (a *response) begin(stream uint32, bodiless, connect bool) {
	a.stage, a.stream, a.bodiless, a.connect, a.rest, a.out, a.data = inHead, stream, bodiless, connect, a.rest[:0], a.out[:0], 0
	a.isGRPC = false
	a.head.Reset()
	if cap(a.out) > maxKept {
		a.out = nil
	}
}

// Write implements net.Conn. It expects an HTTP/1.1 response.
func (x *Conn) Write(p []byte) (int, error) {
	a, n := &x.response, len(p)
	if len(a.rest) > 0 {
		p = append(a.rest, p...)
		a.rest = p[:0]
	}
	for len(p) > 0 {
		used, err := x.translate(p)
		if err != nil {
			return 0, err
		}
		if used == 0 {
			break
		}
		p = p[used:]
	}
	a.rest = append(a.rest[:0], p...)
	return n, x.flush()
}

// translate converts the start of p to frames. It returns the number of bytes consumed, or 0 if it needs more.
func (x *Conn) translate(p []byte) (int, error) {
	a := &x.response
	switch a.stage {
	case inHead:
		n, err := a.head.Parse(p, limits)
		if err != nil {
			return 0, fmt.Errorf("parse HTTP/1.1 response: %w", err)
		}
		if n == 0 {
			return 0, nil
		}
		return n, x.writeHead()
	case inBody:
		skip, data, err := a.body.Next(p)
		if err != nil {
			return 0, fmt.Errorf("parse HTTP/1.1 response: %w", err)
		}
		done := a.body.Done()
		if err := x.writeData(p[skip:][:data], done && !a.chunked); err != nil {
			return 0, err
		}
		if done {
			if a.chunked {
				x.writeTrailers(a.body.Trailer())
			}
			a.stage = complete
		}
		return skip + data, nil
	case inTunnel:
		return len(p), x.writeData(p, false)
	}
	if a.bodiless {
		return len(p), nil // Discard the error page for a malformed HEAD request, whose writer did not know the method.
	}
	return 0, fmt.Errorf("%d extra bytes after the response", len(p))
}

// writeHead converts the parsed status line and headers to a HEADERS frame.
func (x *Conn) writeHead() error {
	a := &x.response
	r, status := &a.head, a.head.Status
	if over := x.c.s.cfg.OverHTTP1; over != nil && over(r) {
		x.c.endStream(x, http11Required)
		return errGone
	}
	framing := r.Framing(nil)
	if a.bodiless {
		framing = http1.Framing{}
	}
	if a.connect && status/100 == 2 {
		status = 502 // The WebSocket was not opened, but any 2xx would say that it was (RFC 8441 5).
	}
	flags := byte(flagEndHeaders)
	switch {
	case a.connect && status == 101:
		status, a.stage = 200, inTunnel
		x.beginTunnel()
	case status < 200: // an interim response, so another header section follows
	case framing.Kind == http1.NoBody:
		flags |= flagEndStream
		a.stage = complete
	default:
		a.body.Start(framing, limits)
		a.stage, a.chunked = inBody, framing.Kind == http1.Chunked
		kind, _ := r.Get("content-type")
		a.isGRPC = status == 200 && bytes.HasPrefix(kind, []byte("application/grpc")) &&
			// gRPC-Web is excluded, because its clients cannot read a status from trailers.
			!bytes.HasPrefix(kind, []byte("application/grpc-web"))
	}
	begin := len(a.out)
	a.out = appendStatusField(append(appendHeader(a.out, 0, frameHeaders, flags, 0), noTable), status)
	a.appendFields(&r.Fields)
	x.frameHead(begin)
	r.Reset()
	return nil
}

func (x *Conn) beginTunnel() {
	x.c.mu.Lock()
	defer x.c.mu.Unlock()
	x.tunnel = true
	x.readable.Broadcast()
}

func (a *response) appendFields(f *http1.Fields) {
	for i := range f.Len() {
		name := f.Name(i)
		if f.HopByHop(i) || http1.EqualFold(name, "sec-websocket-accept") {
			continue
		}
		a.out = appendField(a.out, name, f.Value(i))
	}
}

// writeTrailers ends a chunked body.
func (x *Conn) writeTrailers(f *http1.Fields) {
	a := &x.response
	if f.Len() == 0 {
		a.out = appendHeader(a.out, 0, frameData, flagEndStream, a.stream)
		return
	}
	begin := len(a.out)
	a.out = append(appendHeader(a.out, 0, frameHeaders, flagEndHeaders|flagEndStream, 0), noTable)
	a.appendFields(f)
	x.frameHead(begin)
}

// frameHead completes the HEADERS frame that starts at begin in out. If the header block is too large, it moves the excess to
// CONTINUATION frames.
func (x *Conn) frameHead(begin int) {
	a := &x.response
	block := a.out[begin+headerLen:]
	flags, stream := a.out[begin+4], a.stream
	if len(block) <= maxFrame {
		appendHeader(a.out[:begin], len(block), frameHeaders, flags, stream)
		return
	}
	all := append([]byte(nil), block...)
	a.out = append(appendHeader(a.out[:begin], maxFrame, frameHeaders, flags&^flagEndHeaders, stream), all[:maxFrame]...)
	for all = all[maxFrame:]; len(all) > 0; {
		n, flags := min(len(all), maxFrame), byte(0)
		if n == len(all) {
			flags = flagEndHeaders
		}
		a.out = append(appendHeader(a.out, n, frameContinuation, flags, stream), all[:n]...)
		all = all[n:]
	}
}

// writeData converts part of the body to DATA frames, subject to flow control.
func (x *Conn) writeData(p []byte, last bool) error {
	a := &x.response
	for len(p) > 0 {
		n, err := x.reserve(len(p), len(a.out) > 0)
		if err != nil {
			return err
		}
		// Flush if the buffer is full, or if the window is used up: the client reopens it only after it has received the buffered frames.
		if n == 0 || len(a.out)+n > flushSize {
			if err := x.flush(); err != nil {
				return err
			}
		}
		if n == 0 {
			continue
		}
		flags := byte(0)
		if last && n == len(p) {
			flags = flagEndStream
		}
		a.out = append(appendHeader(a.out, n, frameData, flags, a.stream), p[:n]...)
		a.data += n
		p = p[n:]
	}
	return nil
}

// reserve reserves up to n bytes of the stream's and the connection's send windows, and waits if either is exhausted. If noWait is
// set, it returns 0 instead, so that the caller can flush first.
func (x *Conn) reserve(n int, noWait bool) (int, error) {
	c := x.c
	c.mu.Lock()
	defer c.mu.Unlock()
	for {
		if m := min(n, x.window, c.window, c.frame); m > 0 && !x.gone && !x.closed {
			x.window -= m
			c.window -= m
			x.charged += m // Close releases whatever is reserved but never written.
			return m, nil
		}
		switch {
		case x.gone || x.closed || c.over:
			return 0, errGone
		case x.writeBy.Passed(c.s.cfg.Now):
			x.stalled = true
			return 0, os.ErrDeadlineExceeded
		case noWait:
			return 0, nil
		}
		c.windowOpened.Wait()
	}
}

// flush writes the buffered frames, unless the request was canceled.
func (x *Conn) flush() error {
	a, c := &x.response, x.c
	if len(a.out) == 0 {
		return nil
	}
	err := errGone
	c.writeToken <- struct{}{}
	if x.markSent() { // Check while holding the token, so that no frame follows a reset.
		err = c.put(a.out)
	}
	<-c.writeToken
	c.flushControl()
	a.out, a.data = a.out[:0], 0
	return err
}

// markSent records that the buffered frames are being sent, and ends the stream if they are the last. This must precede the write,
// because the client may react before the write returns. It returns false if the frames are no longer wanted. The caller holds the
// write token.
func (x *Conn) markSent() bool {
	x.c.mu.Lock()
	defer x.c.mu.Unlock()
	if x.gone || x.closed || x.c.over {
		return false
	}
	x.charged -= x.response.data
	x.isGRPC = x.response.isGRPC
	x.c.responded.Add(1)
	if x.response.stage == complete {
		x.sent = true
		x.settle()
	}
	return true
}

// endStream aborts the stream that x is serving, and sends the client a reset with the code why. It does nothing if x has no open
// stream.
func (c *client) endStream(x *Conn, why code) {
	c.mu.Lock()
	stream, open := x.stream, x.stream != 0 && !x.gone
	if open {
		c.drop(stream)
		c.noteReset(stream)
	}
	c.mu.Unlock()
	if open {
		c.sendControl(appendReset(nil, stream, why))
	}
}
