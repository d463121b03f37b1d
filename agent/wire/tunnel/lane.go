package tunnel

import (
	"bytes"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"sync/atomic"
)

const (
	pingPayload = 8 + 4  // payload size of the tunnel's pings: Tunnel.marker and a sequence number
	heldPong    = 6 + 12 // size of a masked pong frame that replies to such a ping
)

// lane is one direction of a tunnel. Except for want, its methods may be called only by the goroutine that runs it.
type lane struct {
	t          *Tunnel
	out        sink
	fromClient bool
	over       bool // the source has ended; used only by the lifecycle's goroutine
	shut       bool // a close frame was written to out, or out has failed, so nothing may follow

	scan frameScanner
	held []byte // a frame held back because it may be the pong for one of the tunnel's pings

	failure   atomic.Pointer[error] // why out accepts no more data
	sawClose  atomic.Bool           // the source has sent a close frame
	pending   atomic.Bool           // wantPing or wantClose is set
	wantPing  atomic.Uint32
	wantClose atomic.Uint32 // the close code to send
	wake      func()        // makes the lane's goroutine call serve; nil if it needs no wakeup
}

// sink is the destination of a lane. put writes all of p, or buffers the rest.
type sink interface{ put(p []byte) error }

// want requests a control frame at the next frame boundary. Any goroutine may call it.
func (l *lane) want(what *atomic.Uint32, value uint32) {
	what.Store(value)
	l.pending.Store(true)
	if l.wake != nil {
		l.wake()
	}
}

func (l *lane) name(client bool) string {
	if client {
		return "client"
	}
	return "engine"
}

// forward passes p on to the destination, and inserts any requested control frames between its frames.
func (l *lane) forward(p []byte) error {
	now := l.t.now().UnixNano()
	if l.fromClient { // any byte shows that the client is alive
		l.t.lastRead.Store(now)
	}
	from := 0 // p[from:at] has been scanned and not written
	for at := 0; (at < len(p) || l.scan.due()) && !l.sawClose.Load(); {
		if l.mayHold(p[at:]) {
			if err := l.write(p[from:at], true); err != nil {
				return err
			}
			l.held = make([]byte, 0, heldPong)
			from = at
		}
		n, ev, err := l.scan.scan(p[at:], l.fromClient)
		if err != nil {
			return fmt.Errorf("frame from %s: %w", l.name(l.fromClient), err)
		}
		at += n
		if heartbeat := l.t.resumable && l.scan.nearlyEmpty(); !heartbeat && !l.scan.control() { // activity of the user, or a reply
			l.t.noteData(l.fromClient, now)
		}
		if ev == frameDone {
			l.noteFrame(p[at-n:at], now)
		}
		if l.held != nil {
			l.held = append(l.held, p[from:at]...)
			from = at
		}
		if ev == inFrame {
			break
		}
		if from, err = l.event(ev, p, from, at); err != nil {
			return err
		}
	}
	if l.sawClose.Load() {
		return nil // Data after a close frame is discarded (RFC 6455 1.4).
	}
	return l.write(p[from:], true)
}

// noteFrame looks at a frame that has just ended with the bytes of tail, before those are passed on.
func (l *lane) noteFrame(tail []byte, now int64) {
	t, closes := l.t, l.scan.opcode() == opClose
	switch {
	case closes && l.fromClient:
		t.excuseServer()
	case closes:
		t.noteHangup(l.scan.closeCode(tail))
	case !l.fromClient && t.scripts != nil:
		l.scan.noteScript(tail, t.scripts, now)
	}
}

// event handles the end of a frame header or frame at p[at]. It returns the new start of the bytes that still have to be written.
func (l *lane) event(ev frameEvent, p []byte, from, at int) (int, error) {
	if ev == headRead {
		// A pong of another length cannot be the reply to the tunnel's own ping, so forward it.
		if l.held != nil && l.scan.left != pingPayload {
			return at, l.release()
		}
		return from, nil
	}
	if l.held != nil {
		if ours := l.ourPong(); ours { // The pong replies to the tunnel's own ping, so drop it: the engine expects none.
			l.held = nil
			return at, l.serve()
		}
		if err := l.release(); err != nil {
			return at, err
		}
	}
	l.countFrame()
	closes := l.scan.opcode() == opClose
	if !closes && !l.pending.Load() { // nothing to insert, so keep collecting frames for one write
		return from, nil
	}
	if err := l.write(p[from:at], true); err != nil {
		return at, err
	}
	if !closes {
		return at, l.serve()
	}
	l.shut = true
	l.sawClose.Store(true)
	l.t.nudge()
	return at, nil
}

// mayHold reports whether p starts with a frame that may be the pong for one of the tunnel's pings. Such a frame is held back until
// its payload is known.
func (l *lane) mayHold(p []byte) bool {
	return l.fromClient && l.scan.atBoundary() && p[0] == finBit|opPong && l.t.pings.Load() > 0
}

// release forwards a held frame that turned out not to be for the tunnel.
func (l *lane) release() error {
	held := l.held
	l.held = nil
	return l.write(held, true)
}

// ourPong reports whether the held frame carries the payload of one of our pings.
func (l *lane) ourPong() bool {
	const head = 2 + 4
	if len(l.held) != heldPong {
		return false
	}
	var payload [pingPayload]byte
	for i := range payload {
		payload[i] = l.held[head+i] ^ l.held[2+i%4]
	}
	number := binary.BigEndian.Uint32(payload[len(l.t.marker):])
	return bytes.Equal(payload[:len(l.t.marker)], l.t.marker[:]) && 1 <= number && number <= l.t.pings.Load()
}

// serve writes any requested control frames, if the destination is between two frames.
func (l *lane) serve() error {
	// A held frame does not prevent the write, because none of its bytes has reached the destination yet.
	if !l.pending.Load() || l.shut || !l.scan.atBoundary() && l.held == nil {
		return nil
	}
	l.pending.Store(false)
	var b []byte
	if l.wantPing.Swap(0) != 0 {
		payload := append([]byte(nil), l.t.marker[:]...)
		payload = binary.BigEndian.AppendUint32(payload, l.t.pings.Add(1))
		b = appendFrame(b, opPing, payload, nil)
	}
	code := l.wantClose.Load()
	if code != 0 {
		b = appendFrame(b, opClose, binary.BigEndian.AppendUint16(nil, uint16(code)), l.key())
	}
	err := l.write(b, false)
	l.shut = l.shut || code != 0
	return err
}

// key returns a new masking key for a frame to the engine, or nil for a frame to the client.
func (l *lane) key() *[4]byte {
	if !l.fromClient {
		return nil
	}
	key := new([4]byte)
	_, _ = rand.Read(key[:]) // never fails; unpredictable, as RFC 6455 5.3 asks
	return key
}

// write writes p, unless a close frame has been sent. passed is true for forwarded data, and false for the tunnel's own frames.
func (l *lane) write(p []byte, passed bool) error {
	if len(p) == 0 || l.shut {
		return nil
	}
	if err := l.out.put(p); err != nil {
		return l.writeFailed(err)
	}
	if passed {
		l.countBytes(len(p))
	}
	return nil
}

// writeFailed returns an error if the destination has accepted no data for Config.Patience. Otherwise the destination has disconnected,
// and its last messages may still be on their way through the opposite lane. This lane then keeps reading and discards the data,
// because closing its source would reset the connection that those messages use.
func (l *lane) writeFailed(err error) error {
	err = fmt.Errorf("write to %s: %w", l.name(!l.fromClient), err)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return err
	}
	l.shut = true
	l.failure.CompareAndSwap(nil, &err)
	l.t.nudge()
	return nil
}

func (l *lane) countBytes(n int) {
	if l.fromClient {
		l.t.counters.BytesToServer.Add(int64(n))
	} else {
		l.t.counters.BytesToClient.Add(int64(n))
	}
}

func (l *lane) countFrame() {
	switch {
	case l.shut:
	case l.fromClient:
		l.t.counters.FramesToServer.Add(1)
	default:
		l.t.counters.FramesToClient.Add(1)
	}
}
