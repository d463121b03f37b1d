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
	streamWindow = 256 << 10 // for what a stream sends and nobody has read
	connWindow   = 1 << 20   // for all streams that have not been admitted: see Conn.Admit

	decodedHeads = 4 // A head of up to this many times Config.MaxHead is decoded and refused; a longer one ends the connection.

	maxPieces      = 32   // frames of one head
	maxIdleFrames  = 1000 // a second, of those that bring nothing
	idleFrameBurst = 5 * maxIdleFrames
	framesOfAnswer = 2       // more with each write of an answer: clients of gRPC send a ping for each, and many an empty frame as an end
	smallOpening   = 1 << 10 // of a window that is all but shut brings nothing, either

	silence      = 30 * time.Second // then a client is asked whether it is there
	pingTime     = 15 * time.Second // which it has to answer within
	writeTimeout = 30 * time.Second // for a client to take what is written
	connRest     = 2 * time.Second  // after which an idle Conn ends
	lastWords    = time.Second      // for what is told to a client that is cut off
)

// client is a connection of HTTP/2. The goroutine of run reads from it.
type client struct {
	s  *Server
	nc net.Conn

	fields  *hpack.Decoder // run's, as all up to the next gap
	head    head
	block   []byte // the head so far that CONTINUATION frames go on with
	of      frameHeader
	pieces  int    // of it; 0 outside of a head
	budget  budget // of frames that bring nothing
	dribble budget // of windows that open by next to nothing

	turn    chan struct{} // a token: whoever holds it writes
	late    time.Time     // the write deadline; of who holds the turn
	asides  asides
	backlog backlog

	heard    atomic.Int64 // when something came last, Unix seconds
	pinged   atomic.Int64 // when we asked; 0: no answer is awaited
	answered atomic.Int64 // writes of answers that the budget was not told of

	idleLimit atomic.Int64 // a time.Duration; see Conn.Admit
	extraTime atomic.Int64 // a time.Duration that is added to writeTimeout and pingTime; likewise

	mu      sync.Mutex
	room    sync.Cond          // a window has opened, or a stream or the connection has ended
	streams map[uint32]*Conn   // open ones; nil for one whose request is whole but for the mark of its end
	resting []*Conn            // that wait for a request, the latest last
	last    uint32             // the latest stream that the client has begun
	taken   uint32             // the latest that was not left alone
	ended   [maxStreams]uint32 // streams that we have ended, whose frames may still be on their way
	endings int
	window  int    // for what we send
	first   int    // the window of a new stream
	frame   int    // the largest that the client takes
	held    int    // bytes that came, and for which the window was not opened again
	freed   int    // of these, that take no memory any more
	news    []byte // asides of who holds mu, who must not write them; see tell
	leaving leaving
	idle    time.Time // when a request was over last
	over    bool
}

// leaving is how far the good-bye to a client is (RFC 9113 6.8).
type leaving uint8

const (
	staying   leaving = iota
	announced         // it is told to take another connection; what it has sent meanwhile is taken
	left              // nothing new is taken
)

func newClient(s *Server, nc net.Conn) *client {
	c := &client{
		s: s, nc: nc, turn: make(chan struct{}, 1), streams: map[uint32]*Conn{}, idle: s.cfg.Now(),
		window: firstWindow, first: firstWindow, frame: maxFrame,
	}
	c.room.L = &c.mu
	c.backlog.taken = make(chan struct{})
	c.asides.frames = appendGreeting(nil, s.cfg.MaxHead) // whatever is written first takes it along
	c.head.most = s.cfg.MaxHead
	c.fields = hpack.NewDecoder(4<<10, func(f hpack.HeaderField) { c.head.field(f) })
	c.fields.SetMaxStringLength(decodedHeads * s.cfg.MaxHead)
	c.heard.Store(c.idle.Unix())
	c.idleLimit.Store(int64(s.cfg.Idle))
	return c
}

func (c *client) run() {
	err := c.read()
	var f *fault
	if errors.As(err, &f) {
		c.s.cfg.Log.Debug().Str("client", c.nc.RemoteAddr().String()).Str("reason", f.reason).Msg("HTTP/2 connection ended")
		c.lastWord(f.code)
		c.drain()
	}
	c.end()
}

// lastWord says why the connection ends. Nobody writes any more but who has begun to.
func (c *client) lastWord(why code) {
	c.mu.Lock()
	c.over = true
	last := c.taken
	c.room.Broadcast()
	c.mu.Unlock()
	_ = c.nc.SetWriteDeadline(c.s.cfg.Now().Add(lastWords)) // without it the next step fails, or waits for longer
	c.turn <- struct{}{}
	_, _ = c.nc.Write(appendGoAway(c.asides.take(), last, why)) // a client that does not hear it sees the end
	<-c.turn
}

// drain lets the client read our last words: closed with bytes unread, the connection would be reset, and they be lost.
func (c *client) drain() {
	w, ok := c.nc.(interface{ CloseWrite() error })
	if !ok || w.CloseWrite() != nil || c.nc.SetReadDeadline(c.s.cfg.Now().Add(lastWords)) != nil {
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

// cut ends the connection; run ends the rest. It may take seconds where the client takes nothing.
func (c *client) cut() { _ = c.nc.Close() } // nobody can be told

// end ends all that goes on for the client.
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
	for _, x := range append(all, c.resting...) {
		x.gone = true
		x.readable.Broadcast()
	}
	c.room.Broadcast()
	c.mu.Unlock()
	for _, x := range all {
		x.by.Gone()
	}
}

// payloads are buffers for what frames hold.
var payloads = sync.Pool{New: func() any { b := make([]byte, maxFrame); return &b }}

// read takes frames until the connection ends.
func (c *client) read() error {
	if err := c.greet(); err != nil {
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
			return connectionFault(protocolError, "connection does not begin with settings")
		}
		if err := c.readFrame(f); err != nil {
			return err
		}
	}
}

func (c *client) readFrame(f frameHeader) error {
	buf := payloads.Get().(*[]byte)
	defer payloads.Put(buf)
	p := (*buf)[:f.length]
	if _, err := io.ReadFull(c.nc, p); err != nil {
		return err
	}
	c.heard.Store(c.s.cfg.Now().Unix())
	bad := c.take(f, p)
	c.tell()
	switch {
	case bad == nil:
		return nil
	case bad.stream == 0:
		return bad
	}
	c.refuse(bad)
	return nil
}

// greet reads the client's preface and says what is expected of it.
func (c *client) greet() error {
	b := make([]byte, len(preface))
	if _, err := io.ReadFull(c.nc, b); err != nil {
		return err
	}
	if string(b) != preface {
		return connectionFault(protocolError, "no preface of HTTP/2")
	}
	c.writeAsides()
	return nil
}

func appendGreeting(dst []byte, maxHead int) []byte {
	dst = appendSettings(dst, [2]uint32{settingMaxStreams, maxStreams}, [2]uint32{settingInitialWindow, streamWindow},
		[2]uint32{settingMaxHeadList, uint32(maxHead)}, [2]uint32{settingConnectProtocol, 1}) //nolint:gosec // a few KiB
	return appendWindowUpdate(dst, 0, connWindow-firstWindow)
}

// take does what a frame says.
func (c *client) take(f frameHeader, p []byte) *fault {
	if c.pieces > 0 && (f.kind != frameContinuation || f.stream != c.of.stream) {
		return connectionFault(protocolError, "a head does not go on")
	}
	if f.kind != frameHeaders && f.kind != frameData && f.kind != frameContinuation || f.kind == frameData && len(p) == 0 {
		if f.kind != frameWindowUpdate && !c.budget.take(c.s.cfg.Now(), framesOfAnswer*c.answered.Swap(0)) {
			return connectionFault(enhanceYourCalm, "too many frames that bring nothing")
		}
	}
	switch f.kind {
	case frameData:
		return c.takeData(f, p)
	case frameHeaders:
		return c.takeHeaders(f, p)
	case frameContinuation:
		return c.takeMore(f, p)
	case frameReset:
		return c.takeReset(f, p)
	case frameWindowUpdate:
		return c.takeWindow(f, p)
	case frameSettings:
		return c.takeSettings(f, p)
	case framePing:
		return c.takePing(f, p)
	case framePriority:
		switch {
		case f.stream == 0:
			return connectionFault(protocolError, "priority of no stream")
		case len(p) != 5:
			return streamFault(f.stream, frameSizeError, "priority has another length")
		}
		return c.checkPriority(f.stream, p)
	case framePushPromise:
		return connectionFault(protocolError, "only servers push")
	case frameGoAway:
		if f.stream != 0 || len(p) < 8 {
			return connectionFault(protocolError, "malformed good-bye")
		}
	}
	return nil // it goes when it is done; what is unknown means nothing (RFC 9113 5.5)
}

// checkPriority refuses what was never allowed. Priorities themselves are ignored (RFC 9113 5.3.2).
func (c *client) checkPriority(stream uint32, p []byte) *fault {
	if binary.BigEndian.Uint32(p)&maxStreamID == stream {
		return streamFault(stream, protocolError, "stream depends on itself")
	}
	return nil
}

func (c *client) takeSettings(f frameHeader, p []byte) *fault {
	switch {
	case f.stream != 0:
		return connectionFault(protocolError, "settings of a stream")
	case f.has(flagAck) && len(p) > 0, len(p)%6 != 0:
		return connectionFault(frameSizeError, "settings have another length")
	case f.has(flagAck):
		return nil
	}
	if bad := c.setAll(p); bad != nil {
		return bad
	}
	c.aside(appendHeader(nil, 0, frameSettings, flagAck, 0))
	return nil
}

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
	for _, x := range c.streams { // once: a frame may have thousands of settings
		if x == nil {
			continue
		}
		if x.window += c.first - first; x.window > maxWindow {
			return connectionFault(flowControlError, "window is too large")
		}
	}
	c.room.Broadcast()
	return nil
}

// set takes one setting. The caller holds the lock.
func (c *client) set(name uint16, value uint32) *fault {
	switch name {
	case settingEnablePush:
		if value > 1 {
			return connectionFault(protocolError, "setting is neither 0 nor 1")
		}
	case settingInitialWindow:
		if value > maxWindow {
			return connectionFault(flowControlError, "window is too large")
		}
		c.first = int(value)
	case settingMaxFrame:
		if value < maxFrame || value >= 1<<24 {
			return connectionFault(protocolError, "size of frames is out of range")
		}
		c.frame = min(int(value), maxFrame) // larger ones would keep other streams waiting
	}
	return nil
}

func (c *client) takePing(f frameHeader, p []byte) *fault {
	switch {
	case f.stream != 0:
		return connectionFault(protocolError, "ping of a stream")
	case len(p) != 8:
		return connectionFault(frameSizeError, "ping has another length")
	case !f.has(flagAck):
		c.aside(append(appendHeader(nil, 8, framePing, flagAck, 0), p...))
	case string(p) == lastPing && c.backlog.asked.Load():
		c.backlog.end()
	}
	return nil
}

func (c *client) takeWindow(f frameHeader, p []byte) *fault {
	if len(p) != 4 {
		return connectionFault(frameSizeError, "window has another length")
	}
	n := int(binary.BigEndian.Uint32(p) & maxWindow)
	if n == 0 {
		return &fault{protocolError, f.stream, "window opens by nothing"}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	window := &c.window
	if f.stream != 0 {
		x, open := c.streams[f.stream]
		switch {
		case !open && f.stream > c.last:
			return connectionFault(protocolError, "window of a stream that was not begun")
		case x == nil:
			return nil
		}
		window = &x.window
	}
	if *window < smallOpening && n < smallOpening && !c.dribble.take(c.s.cfg.Now(), 0) { // each costs a frame (CVE-2019-9511)
		return connectionFault(enhanceYourCalm, "windows open by next to nothing")
	}
	shut := *window <= 0
	if *window += n; *window > maxWindow {
		return &fault{flowControlError, f.stream, "window opens too far"}
	}
	if shut { // else nobody waits for it, and one small frame would wake a hundred goroutines
		c.room.Broadcast()
	}
	return nil
}

// goAway begins the good-bye. look goes on with it.
func (c *client) goAway() {
	c.mu.Lock()
	begin := c.leaving == staying && !c.over
	if begin {
		c.leaving = announced
	}
	c.mu.Unlock()
	if begin {
		c.s.beside(func() { c.aside(appendGoAway(nil, maxStreamID, noError)) })
	}
}

// look is what has to be done now and then.
func (c *client) look(now time.Time) {
	c.mu.Lock()
	var send []byte
	for len(c.resting) > 0 && now.Sub(c.resting[0].since) > connRest {
		c.resting[0].rest()
	}
	busy := c.busy()
	if !busy && now.Sub(c.idle) > time.Duration(c.idleLimit.Load()) && c.leaving == staying {
		c.leaving = announced
	}
	done := c.leaving == left && !busy && len(c.turn) == 0 // the last answer may be on its way
	if c.leaving == announced {
		c.leaving = left
		send = appendGoAway(send, c.taken, noError)
	}
	c.mu.Unlock()
	quiet, reading := now.Unix()-c.heard.Load(), c.backlog.left(now) > 0
	switch asked := c.pinged.Load(); {
	case done && reading:
		send = c.backlog.ask(send)
	case reading: // a ping would come behind all that
	case done, asked > c.heard.Load() && now.Unix()-asked > int64((pingTime+time.Duration(c.extraTime.Load()))/time.Second):
		c.s.beside(c.cut)
		return
	case quiet > int64(silence/time.Second) && asked <= c.heard.Load():
		c.pinged.Store(now.Unix())
		send = append(appendHeader(send, 8, framePing, 0, 0), "usher..."...)
	}
	if len(send) > 0 {
		c.s.beside(func() { c.aside(send) })
	}
}

// busy reports whether a request is under way. One whose answer is complete is not, though its client may owe the mark of its end.
// The caller holds the lock.
func (c *client) busy() bool {
	for _, x := range c.streams {
		if x != nil {
			return true
		}
	}
	return false
}

// budget is how many frames that bring nothing a client may send: it falls by itself.
type budget struct {
	spent float64
	at    time.Time
}

// take counts a frame, and reports whether it is allowed. The client has earned so many since the last one.
func (b *budget) take(now time.Time, earned int64) bool {
	b.spent = max(0, b.spent-float64(earned))
	if d := now.Sub(b.at); d > 0 {
		b.spent = max(0, b.spent-d.Seconds()*maxIdleFrames)
		b.at = now
	}
	b.spent++
	return b.spent <= idleFrameBurst
}
