package h2

import (
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/wire/http1"
)

// handleHeaders handles a HEADERS frame, which starts a request or carries its trailers.
func (c *client) handleHeaders(f frameHeader, p []byte) *fault {
	if f.stream%2 == 0 {
		return connectionFault(protocolError, "client used an even stream ID")
	}
	p, bad := unpad(f, p)
	if bad != nil {
		return bad
	}
	if f.has(flagPriority) {
		if len(p) < 5 {
			return connectionFault(frameSizeError, "HEADERS is too short for its priority")
		}
		if bad := c.checkPriority(f.stream, p); bad != nil {
			return connectionFault(protocolError, bad.reason) // The HPACK decoder has missed this block, so the connection must end.
		}
		p = p[5:]
	}
	if f.has(flagEndHeaders) {
		return c.handleHeaderBlock(f, p)
	}
	c.of, c.pieces, c.block = f, 1, append(c.block[:0], p...)
	return nil
}

func (c *client) handleContinuation(f frameHeader, p []byte) *fault {
	c.block = append(c.block, p...)
	switch c.pieces++; {
	case c.pieces == 1: // no HEADERS frame has begun a block
		return connectionFault(protocolError, "unexpected CONTINUATION frame")
	// An endless header block could exhaust memory and CPU time (CVE-2024-27316), so its size and its number of frames are limited.
	case len(c.block) > decodedHeads*c.s.cfg.MaxHead || c.pieces > maxPieces:
		return connectionFault(enhanceYourCalm, "header block is too large")
	case !f.has(flagEndHeaders):
		return nil
	}
	c.pieces = 0
	block := c.block
	if cap(c.block) > maxFrame {
		c.block = nil
	}
	return c.handleHeaderBlock(c.of, block)
}

// handleHeaderBlock handles a complete header block. It always decodes the block, even for a rejected stream, to keep the HPACK state in
// sync.
func (c *client) handleHeaderBlock(f frameHeader, block []byte) *fault {
	c.mu.Lock()
	known := f.stream <= c.last // a second header block on a stream holds trailers
	c.mu.Unlock()
	c.head.reset(known)
	_, err := c.fields.Write(block)
	if err == nil {
		err = c.fields.Close()
	}
	switch {
	case err != nil:
		return connectionFault(compressionError, err.Error())
	case !known:
		return c.begin(f.stream, f.has(flagEndStream))
	}
	return c.handleTrailers(f)
}

// handleTrailers ends the body of a request.
func (c *client) handleTrailers(f frameHeader) *fault {
	c.mu.Lock()
	defer c.mu.Unlock()
	x, open := c.streams[f.stream]
	switch {
	case !open && c.ignoresStream(f.stream):
		return nil
	case !open:
		return connectionFault(streamClosed, "HEADERS on a closed stream")
	case x != nil && x.clientEnded:
		return streamFault(f.stream, streamClosed, "HEADERS after the end of the request")
	case !f.has(flagEndStream) || c.head.problem != "":
		return streamFault(f.stream, protocolError, "malformed trailers")
	case x == nil: // The response is already complete, so discard the trailers and free the stream.
		c.forget(f.stream)
		return nil
	}
	return x.complete(c.head.lines)
}

// begin assigns a new request to an idle or new Conn.
func (c *client) begin(stream uint32, ended bool) *fault {
	problem := c.head.check(ended)
	c.mu.Lock()
	c.last = stream
	if c.leaving == left {
		c.mu.Unlock()
		return nil // The GOAWAY has told the client that this stream will be ignored.
	}
	switch c.taken = stream; {
	case problem != "":
		c.mu.Unlock()
		return streamFault(stream, protocolError, problem)
	case len(c.streams) >= maxStreams:
		c.mu.Unlock()
		return streamFault(stream, refusedStream, "too many streams")
	}
	var x *Conn
	if n := len(c.idleConns); n > 0 { // take the most recently used one, so that the others can expire
		x, c.idleConns = c.idleConns[n-1], c.idleConns[:n-1]
	}
	fresh := x == nil
	if fresh {
		x = newConn(c)
	}
	c.streams[stream] = x
	x.assign(stream, &c.head, ended)
	c.mu.Unlock()
	if !fresh {
		return nil
	}
	if x.by = c.s.cfg.Start(x); x.by == nil {
		_ = x.Close() // Closing twice is harmless if Start has already closed the Conn.
	}
	return nil
}

func (c *client) handleData(f frameHeader, p []byte) *fault {
	if f.stream == 0 {
		return connectionFault(protocolError, "DATA on stream 0")
	}
	whole := len(p) // Padding also counts toward the flow-control windows (RFC 9113 6.9.1).
	p, bad := unpad(f, p)
	if bad != nil {
		return bad
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	x, open := c.streams[f.stream]
	switch c.held += whole; {
	case c.held > connWindow:
		return connectionFault(flowControlError, "DATA exceeds the connection's window")
	case !open && f.stream > c.last:
		return connectionFault(protocolError, "DATA on a stream that was never opened")
	case x == nil: // Nothing will read this data, so return its share of the connection's window at once.
		c.free(whole)
		switch {
		case !open && c.ignoresStream(f.stream):
		case !open || len(p) > 0:
			return streamFault(f.stream, streamClosed, "DATA after the end of the request")
		case f.has(flagEndStream):
			c.forget(f.stream)
		}
		return nil
	}
	c.free(0) // The client's window has shrunk, so a window update may be due.
	if len(p) > 0 && !x.connect {
		c.lastBody = c.s.cfg.Now()
	}
	if bad = x.add(p, whole); bad == nil && f.has(flagEndStream) {
		bad = x.complete(nil)
	}
	if x.admitted {
		x.freeUpTo(x.received)
	}
	return bad
}

func (c *client) handleReset(f frameHeader, p []byte) *fault {
	if len(p) != 4 {
		return connectionFault(frameSizeError, "RST_STREAM has the wrong length")
	}
	c.mu.Lock()
	if f.stream == 0 || f.stream > c.last {
		c.mu.Unlock()
		return connectionFault(protocolError, "RST_STREAM for a stream that was never opened")
	}
	c.cancelStream(f.stream) // This releases the lock.
	return nil
}

// refuse resets a stream because of a client's error. That counts as a cancellation, because a client could otherwise provoke
// errors to evade the limit on cancellations (CVE-2025-8671).
func (c *client) refuse(bad *fault) {
	c.mu.Lock()
	c.noteReset(bad.stream)
	c.cancelStream(bad.stream)
	c.sendControl(appendReset(nil, bad.stream, bad.code))
}

// cancelStream cancels a stream and notifies its Exchange and Config.TakenBack. The caller holds the lock, which cancelStream releases.
func (c *client) cancelStream(stream uint32) {
	x := c.drop(stream)
	responded := x == nil || x.sent
	c.mu.Unlock()
	if x != nil {
		x.by.Gone()
	}
	if !responded {
		c.s.cfg.TakenBack(c.nc)
	}
}

// drop aborts a stream and its Conn. It returns the Conn, or nil if the stream no longer has one. The caller holds the lock.
func (c *client) drop(stream uint32) *Conn {
	x := c.streams[stream]
	c.forget(stream)
	if x != nil {
		x.gone = true
		x.readable.Broadcast()
		c.windowOpened.Broadcast()
	}
	return x
}

// forget removes a stream from c.streams. The caller holds the lock.
func (c *client) forget(stream uint32) {
	delete(c.streams, stream)
	if len(c.streams) == 0 {
		c.idle = c.s.cfg.Now()
	}
}

// ignoresStream reports whether frames on a closed stream should be ignored, because the client may have sent them before it saw the
// reset or GOAWAY. The caller holds the lock.
func (c *client) ignoresStream(stream uint32) bool {
	return c.leaving == left && stream > c.taken || slices.Contains(c.ended[:], stream)
}

// noteReset records that the server has reset a stream. The caller holds the lock.
func (c *client) noteReset(stream uint32) {
	c.ended[c.endings%len(c.ended)] = stream
	c.endings++
}

// free releases n bytes of the connection's window. It queues a window update once the released bytes reach a quarter of the window
// or exceed what the client may still send. The caller holds the lock.
func (c *client) free(n int) {
	if c.freed += n; c.freed >= connWindow/4 || c.freed > max(0, connWindow-c.held) {
		c.pending = appendWindowUpdate(c.pending, 0, c.freed)
		c.held -= c.freed
		c.freed = 0
	}
}

// assign gives a Conn its next request. The caller holds the lock.
func (x *Conn) assign(stream uint32, h *head, ended bool) {
	x.stream, x.assigned, x.clientEnded = stream, true, ended
	x.sent, x.touched, x.tunnel, x.stalled, x.isGRPC = false, false, false, false, false
	x.window, x.left, x.admitted = x.c.first, h.length, false
	x.bodiless, x.connect = h.method == "HEAD", h.isConnect()
	x.in, x.chunked = h.appendRequest(x.in[:0], ended)
	x.head = len(x.in)
	x.at, x.received, x.freed, x.opened = 0, 0, 0, 0
	x.begins.Set(time.Time{}, x.c.s.cfg.Now)
	if x.c.s.cfg.Delay != nil {
		if d := x.c.s.cfg.Delay(x.c.nc); d > 0 {
			x.begins.Set(x.c.s.cfg.Now().Add(d), x.c.s.cfg.Now)
		}
	}
	x.readable.Broadcast()
}

// add buffers part of a request body. whole is its size for flow control, including padding. The caller holds the lock.
func (x *Conn) add(p []byte, whole int) *fault {
	switch x.received += whole; {
	case x.clientEnded:
		return streamFault(x.stream, streamClosed, "DATA after the end of the request")
	case x.received-x.opened > streamWindow:
		return streamFault(x.stream, flowControlError, "DATA exceeds the stream's window")
	case len(p) == 0:
		return nil
	case x.left >= 0:
		if x.left -= int64(len(p)); x.left < 0 {
			return streamFault(x.stream, protocolError, "body is longer than its Content-Length")
		}
	}
	if x.at > 0 && cap(x.in)-len(x.in) < len(p)+16 { // reuse the space that was read instead of growing; 16 bytes cover the chunk framing
		x.in = x.in[:copy(x.in, x.in[x.at:])]
		x.at = 0
	}
	if x.chunked {
		x.in = http1.AppendChunk(x.in, p)
	} else {
		x.in = append(x.in, p...)
	}
	x.readable.Broadcast()
	return nil
}

// complete handles the end of a request, with any trailers. The caller holds the lock.
func (x *Conn) complete(trailers []byte) *fault {
	if x.left > 0 {
		return streamFault(x.stream, protocolError, "body is shorter than its Content-Length")
	}
	if x.clientEnded = true; x.chunked {
		x.in = http1.AppendEnd(append(http1.AppendLastChunk(x.in), trailers...))
	}
	x.readable.Broadcast()
	x.settle()
	return nil
}

// settle removes the stream if both sides have ended it. The caller holds the lock.
func (x *Conn) settle() {
	if x.clientEnded && x.sent && x.stream != 0 {
		x.c.forget(x.stream)
		x.stream = 0
	}
}
