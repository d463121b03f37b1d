package h2

import (
	"encoding/binary"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/net/http2/hpack"
)

// Limits of a connection.
const (
	maxStreams   = 100       // RFC 9113 6.5.2 recommends no fewer
	streamWindow = 256 << 10 // unread request data per stream
	connWindow   = 1 << 20   // unread request data of all streams for which Conn.Admit was not called

	decodedHeads = 4 // Headers of up to this many times Config.MaxHead are decoded and refused. Larger ones end the connection.

	maxPieces      = 32   // frames per header block
	maxIdleFrames  = 1000 // frames per second that carry no request data
	idleFrameBurst = 5 * maxIdleFrames
	// framesPerResponse is how many frames a client may send beyond maxIdleFrames for each response write. gRPC clients send a ping for
	// each write, and many end a body with an empty frame.
	framesPerResponse = 2
	smallOpening      = 1 << 10 // updates below this size are rate-limited if the window is below this size too

	pingAfter       = 30 * time.Second // a client that is silent for this long is pinged
	pingTime        = 15 * time.Second // time to acknowledge a ping
	writeTimeout    = 30 * time.Second // for one write to a client
	connIdleTimeout = 2 * time.Second  // an idle Conn is closed after this time
	goAwayTimeout   = time.Second      // time to deliver the GOAWAY after a connection error
)

// client is an HTTP/2 connection. Only the run goroutine reads from it.
type client struct {
	s  *Server
	nc net.Conn

	fields      *hpack.Decoder // only run uses the fields in this group
	head        head
	block       []byte // the header block so far, awaiting CONTINUATION frames
	of          frameHeader
	pieces      int    // frames in block; 0 between header blocks
	budget      budget // limits frames that carry no request data
	tinyUpdates budget // limits tiny window updates

	writeToken    chan struct{} // held while writing to nc
	writeDeadline time.Time     // guarded by the write token
	controlQueue  controlQueue
	backlog       backlog

	lastFrameAt atomic.Int64 // when the last frame arrived, in Unix seconds
	vanished    atomic.Bool  // it was disconnected because it did not respond to a ping
	pinged      atomic.Int64 // when the last ping was sent; 0 if none
	responded   atomic.Int64 // response writes not yet credited to budget

	idleLimit atomic.Int64 // a time.Duration; see Conn.Admit
	extraTime atomic.Int64 // a time.Duration added to writeTimeout and pingTime; see Conn.Admit

	mu           sync.Mutex
	windowOpened sync.Cond          // signaled when a window opens, or a stream or the connection ends
	streams      map[uint32]*Conn   // open streams; an entry is nil if only the client's END_STREAM is outstanding
	idleConns    []*Conn            // Conns that wait for a request, most recently used last
	last         uint32             // highest stream ID that the client has used; a frame for a higher one refers to an unopened stream
	taken        uint32             // highest stream ID that was not ignored; a GOAWAY reports it to the client
	ended        [maxStreams]uint32 // recently reset streams, whose frames may still arrive
	endings      int
	window       int    // send window
	first        int    // send window of a new stream
	frame        int    // maximum size of a frame to the client
	held         int    // received bytes not yet returned to the connection's window
	freed        int    // the part of held that can be returned
	pending      []byte // control frames queued under mu, for flushPending to write
	leaving      leaving
	idle         time.Time // when the last request ended
	lastBody     time.Time // when body data last arrived on any stream
	over         bool
}

// leaving is the state of a graceful shutdown (RFC 9113 6.8).
type leaving uint8

const (
	staying   leaving = iota
	announced         // the first GOAWAY was sent; requests in flight are still accepted
	left              // the final GOAWAY was sent; new streams are ignored
)

func newClient(s *Server, nc net.Conn) *client {
	c := &client{
		s: s, nc: nc, writeToken: make(chan struct{}, 1), streams: map[uint32]*Conn{}, idle: s.cfg.Now(),
		window: firstWindow, first: firstWindow, frame: maxFrame,
	}
	c.windowOpened.L = &c.mu
	c.backlog.taken = make(chan struct{})
	c.controlQueue.frames = appendGreeting(nil, s.cfg.MaxHead) // The first write sends it.
	c.head.most = s.cfg.MaxHead
	c.fields = hpack.NewDecoder(4<<10, func(f hpack.HeaderField) { c.head.field(f) })
	c.fields.SetMaxStringLength(decodedHeads * s.cfg.MaxHead)
	c.lastFrameAt.Store(c.idle.Unix())
	c.idleLimit.Store(int64(s.cfg.Idle))
	return c
}

func (c *client) run() {
	err := c.read()
	if f, ok := errors.AsType[*fault](err); ok {
		c.s.cfg.Log.Debug().Str("client", c.nc.RemoteAddr().String()).Str("reason", f.reason).Msg("HTTP/2 connection ended")
		c.sendFatalGoAway(f.code)
		c.drain()
	}
	c.end()
}

// sendFatalGoAway sends a GOAWAY with an error code. Only writes in progress continue.
func (c *client) sendFatalGoAway(why code) {
	c.mu.Lock()
	c.over = true
	last := c.taken
	c.windowOpened.Broadcast()
	c.mu.Unlock()
	_ = c.nc.SetWriteDeadline(c.s.cfg.Now().Add(goAwayTimeout)) // On failure, the write below fails too or takes longer.
	c.writeToken <- struct{}{}
	_, _ = c.nc.Write(appendGoAway(c.controlQueue.take(), last, why)) // A client that misses it still sees the connection close.
	<-c.writeToken
}

// drain discards input for a moment so that the client can read the GOAWAY. Closing with unread data would reset the connection and
// lose that frame.
func (c *client) drain() {
	w, ok := c.nc.(interface{ CloseWrite() error })
	if !ok || w.CloseWrite() != nil || c.nc.SetReadDeadline(c.s.cfg.Now().Add(goAwayTimeout)) != nil {
		return
	}
	buf := payloads.Get().(*[]byte)
	defer payloads.Put(buf)
	for range 64 {
		if _, err := c.nc.Read(*buf); err != nil {
			return
		}
	}
}

// cut closes the connection, after which run cleans up. It can block for seconds if the client is not reading.
func (c *client) cut() { _ = c.nc.Close() } // There is no one to report an error to.

// end closes the connection and cancels all of its requests.
func (c *client) end() {
	c.s.forget(c)
	c.cut()
	c.backlog.end()
	c.mu.Lock()
	c.over = true
	var all []*Conn
	for _, x := range c.streams {
		if x != nil {
			all = append(all, x)
		}
	}
	clear(c.streams)
	for _, x := range append(all, c.idleConns...) {
		x.gone = true
		x.readable.Broadcast()
	}
	c.windowOpened.Broadcast()
	c.mu.Unlock()
	for _, x := range all {
		x.by.Gone()
	}
}

// payloads is a pool of buffers for frame payloads.
var payloads = sync.Pool{New: func() any { b := make([]byte, maxFrame); return &b }}

// read processes frames until the connection ends.
func (c *client) read() error {
	if err := c.readPreface(); err != nil {
		return err
	}
	var h [headerLen]byte
	for first := true; ; first = false {
		if _, err := io.ReadFull(c.nc, h[:]); err != nil {
			return err
		}
		f := parseHeader(h[:])
		switch {
		case f.length > maxFrame:
			return connectionFault(frameSizeError, "frame is too large")
		case first && (f.kind != frameSettings || f.has(flagAck)):
			return connectionFault(protocolError, "first frame is not SETTINGS")
		}
		if err := c.readFrame(f); err != nil {
			return err
		}
	}
}

// readFrame reads and processes the payload of a frame. A stream error resets its stream, and a connection error is returned.
func (c *client) readFrame(f frameHeader) error {
	buf := payloads.Get().(*[]byte)
	defer payloads.Put(buf)
	p := (*buf)[:f.length]
	if _, err := io.ReadFull(c.nc, p); err != nil {
		return err
	}
	c.lastFrameAt.Store(c.s.cfg.Now().Unix())
	bad := c.take(f, p)
	c.flushPending()
	switch {
	case bad == nil:
		return nil
	case bad.stream == 0:
		return bad
	}
	c.refuse(bad)
	return nil
}

// readPreface reads the client's preface and sends the server's settings.
func (c *client) readPreface() error {
	b := make([]byte, len(preface))
	if _, err := io.ReadFull(c.nc, b); err != nil {
		return err
	}
	if string(b) != preface {
		return connectionFault(protocolError, "missing HTTP/2 preface")
	}
	c.flushControl()
	return nil
}

func appendGreeting(dst []byte, maxHead int) []byte {
	dst = appendSettings(dst, [2]uint32{settingMaxStreams, maxStreams}, [2]uint32{settingInitialWindow, streamWindow},
		[2]uint32{settingMaxHeadList, uint32(maxHead)}, [2]uint32{settingConnectProtocol, 1}) //nolint:gosec // a few KiB
	return appendWindowUpdate(dst, 0, connWindow-firstWindow)
}

// take processes one frame.
func (c *client) take(f frameHeader, p []byte) *fault {
	if c.pieces > 0 && (f.kind != frameContinuation || f.stream != c.of.stream) {
		return connectionFault(protocolError, "expected a CONTINUATION frame")
	}
	// Frames without request data cost the client nothing, so they are rate-limited. Window updates have a limit of their own.
	if f.kind != frameHeaders && f.kind != frameData && f.kind != frameContinuation || f.kind == frameData && len(p) == 0 {
		if f.kind != frameWindowUpdate && !c.budget.take(c.s.cfg.Now(), framesPerResponse*c.responded.Swap(0)) {
			return connectionFault(enhanceYourCalm, "too many control or empty frames")
		}
	}
	switch f.kind {
	case frameData:
		return c.handleData(f, p)
	case frameHeaders:
		return c.handleHeaders(f, p)
	case frameContinuation:
		return c.handleContinuation(f, p)
	case frameReset:
		return c.handleReset(f, p)
	case frameWindowUpdate:
		return c.handleWindowUpdate(f, p)
	case frameSettings:
		return c.handleSettings(f, p)
	case framePing:
		return c.handlePing(f, p)
	case framePriority:
		switch {
		case f.stream == 0:
			return connectionFault(protocolError, "PRIORITY on stream 0")
		case len(p) != 5:
			return streamFault(f.stream, frameSizeError, "PRIORITY has the wrong length")
		}
		return c.checkPriority(f.stream, p)
	case framePushPromise:
		return connectionFault(protocolError, "PUSH_PROMISE from a client")
	case frameGoAway:
		if f.stream != 0 || len(p) < 8 {
			return connectionFault(protocolError, "malformed GOAWAY")
		}
	}
	// A client's GOAWAY needs no action, because the client closes the connection itself. Unknown frames are ignored (RFC 9113 5.5).
	return nil
}

// checkPriority rejects a stream that depends on itself. Priorities are otherwise ignored (RFC 9113 5.3.2).
func (c *client) checkPriority(stream uint32, p []byte) *fault {
	if binary.BigEndian.Uint32(p)&maxStreamID == stream {
		return streamFault(stream, protocolError, "stream depends on itself")
	}
	return nil
}

func (c *client) handleSettings(f frameHeader, p []byte) *fault {
	switch {
	case f.stream != 0:
		return connectionFault(protocolError, "SETTINGS on a stream other than 0")
	case f.has(flagAck) && len(p) > 0, len(p)%6 != 0:
		return connectionFault(frameSizeError, "SETTINGS has the wrong length")
	case f.has(flagAck):
		return nil
	}
	if bad := c.setAll(p); bad != nil {
		return bad
	}
	c.sendControl(appendHeader(nil, 0, frameSettings, flagAck, 0))
	return nil
}

// setAll applies the settings of one frame. A new initial window also changes the windows of open streams (RFC 9113 6.9.2).
func (c *client) setAll(p []byte) *fault {
	c.mu.Lock()
	defer c.mu.Unlock()
	first := c.first
	for ; len(p) > 0; p = p[6:] {
		if bad := c.set(binary.BigEndian.Uint16(p), binary.BigEndian.Uint32(p[2:])); bad != nil {
			return bad
		}
	}
	if c.first == first {
		return nil
	}
	// Adjust the streams' windows once per frame, not per setting, because a frame may hold thousands of settings.
	for _, x := range c.streams {
		if x == nil {
			continue
		}
		if x.window += c.first - first; x.window > maxWindow {
			return connectionFault(flowControlError, "window is too large")
		}
	}
	c.windowOpened.Broadcast()
	return nil
}

// set applies one setting. The caller holds the lock.
func (c *client) set(name uint16, value uint32) *fault {
	switch name {
	case settingEnablePush:
		if value > 1 {
			return connectionFault(protocolError, "SETTINGS_ENABLE_PUSH is neither 0 nor 1")
		}
	case settingInitialWindow:
		if value > maxWindow {
			return connectionFault(flowControlError, "window is too large")
		}
		c.first = int(value)
	case settingMaxFrame:
		if value < maxFrame || value >= 1<<24 {
			return connectionFault(protocolError, "SETTINGS_MAX_FRAME_SIZE is out of range")
		}
		c.frame = min(int(value), maxFrame) // Larger frames would delay other streams.
	}
	return nil
}

func (c *client) handlePing(f frameHeader, p []byte) *fault {
	switch {
	case f.stream != 0:
		return connectionFault(protocolError, "PING on a stream other than 0")
	case len(p) != 8:
		return connectionFault(frameSizeError, "PING has the wrong length")
	case !f.has(flagAck):
		c.sendControl(append(appendHeader(nil, 8, framePing, flagAck, 0), p...))
	// The acknowledgment of lastPing proves that the client has received all earlier data, so no backlog is left.
	case string(p) == lastPing && c.backlog.pingSent.Load():
		c.backlog.end()
	}
	return nil
}

func (c *client) handleWindowUpdate(f frameHeader, p []byte) *fault {
	if len(p) != 4 {
		return connectionFault(frameSizeError, "WINDOW_UPDATE has the wrong length")
	}
	n := int(binary.BigEndian.Uint32(p) & maxWindow)
	if n == 0 {
		return &fault{protocolError, f.stream, "WINDOW_UPDATE with an increment of 0"}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	window := &c.window
	if f.stream != 0 {
		x, open := c.streams[f.stream]
		switch {
		case !open && f.stream > c.last:
			return connectionFault(protocolError, "WINDOW_UPDATE for a stream that was never opened")
		case x == nil: // The stream has ended, which the client did not know yet, so ignore the update.
			return nil
		}
		window = &x.window
	}
	// Tiny updates are rate-limited, because each one makes the server send a tiny frame (CVE-2019-9511).
	if *window < smallOpening && n < smallOpening && !c.tinyUpdates.take(c.s.cfg.Now(), 0) {
		return connectionFault(enhanceYourCalm, "too many tiny window updates")
	}
	shut := *window <= 0
	if *window += n; *window > maxWindow {
		return &fault{flowControlError, f.stream, "WINDOW_UPDATE overflows the window"}
	}
	if shut { // Writers wait only while a window is exhausted, and a needless broadcast could wake a hundred goroutines.
		c.windowOpened.Broadcast()
	}
	return nil
}

// goAway starts a graceful shutdown, which sweep completes.
func (c *client) goAway() {
	c.mu.Lock()
	begin := c.leaving == staying && !c.over
	if begin {
		c.leaving = announced
	}
	c.mu.Unlock()
	if begin {
		c.s.spawn(func() { c.sendControl(appendGoAway(nil, maxStreamID, noError)) })
	}
}

// sweep does the periodic work: it closes idle Conns, advances a graceful shutdown, and pings or disconnects a silent client.
func (c *client) sweep(now time.Time) {
	c.mu.Lock()
	var send []byte
	for len(c.idleConns) > 0 && now.Sub(c.idleConns[0].since) > connIdleTimeout {
		c.idleConns[0].closeIdle()
	}
	busy := c.busy()
	if !busy && now.Sub(c.idle) > time.Duration(c.idleLimit.Load()) && c.leaving == staying {
		c.leaving = announced
	}
	// While the write token is held, the last response may still be being written, so the shutdown is not done.
	done := c.leaving == left && !busy && len(c.writeToken) == 0
	if c.leaving == announced {
		c.leaving = left
		send = appendGoAway(send, c.taken, noError)
	}
	c.mu.Unlock()
	quiet, reading := now.Unix()-c.lastFrameAt.Load(), c.backlog.left(now) > 0
	switch pingSent := c.pinged.Load(); {
	case done && reading: // the client's acknowledgment of lastPing will show when it is safe to close
		send = c.backlog.appendLastPing(send)
	case reading: // The client is still reading. A ping would queue behind that data, so none is sent.
		// Disconnect if the shutdown is complete, or if the client has not responded to a ping in time.
	case done, pingSent > c.lastFrameAt.Load() && now.Unix()-pingSent > int64((pingTime+time.Duration(c.extraTime.Load()))/time.Second):
		c.vanished.Store(!done)
		c.s.spawn(c.cut)
		return
	case quiet > int64(pingAfter/time.Second) && pingSent <= c.lastFrameAt.Load():
		c.pinged.Store(now.Unix())
		send = append(appendHeader(send, 8, framePing, 0, 0), "usher..."...)
	}
	if len(send) > 0 {
		c.s.spawn(func() { c.sendControl(send) })
	}
}

// busy reports whether a request is in progress. A request whose response is complete does not count, even if the client has not
// sent END_STREAM. The caller holds the lock.
func (c *client) busy() bool {
	for _, x := range c.streams {
		if x != nil {
			return true
		}
	}
	return false
}

// budget is a leaky bucket that limits the rate of frames that do no useful work.
type budget struct {
	spent float64
	at    time.Time
}

// take counts one frame that did no useful work, and reports whether the client is still within the limit. earned is the number of
// additional such frames that the client has become entitled to since the last call.
func (b *budget) take(now time.Time, earned int64) bool {
	b.spent = max(0, b.spent-float64(earned))
	if d := now.Sub(b.at); d > 0 {
		b.spent = max(0, b.spent-d.Seconds()*maxIdleFrames)
		b.at = now
	}
	b.spent++
	return b.spent <= idleFrameBurst
}
