package tunnel

import (
	"encoding/binary"
	"time"
)

// The close codes that stand for the lack of one (RFC 6455 7.4.1).
const (
	closeNoStatus = 1005
	// CloseAbnormal means that the connection has ended without a close frame.
	CloseAbnormal = 1006
)

// Hangup describes how a server has ended a WebSocket that both the client and the tunnel wanted to keep.
type Hangup struct {
	Code    uint16        // the close code, which is never 0
	Frames  int64         // how many the client had sent
	Replies int64         // how many frames the server had sent
	After   time.Duration // since the client's last message, or since the start
}

// Hangup returns how the server has ended the WebSocket, or false if it has not, or was not the first to do so.
func (t *Tunnel) Hangup() (Hangup, bool) {
	h := t.hangup.Load()
	if h == nil || h.Code == 0 {
		return Hangup{}, false
	}
	return *h, true
}

// ClientClosed reports whether the client has sent a close frame. The WebSocket may still be open, because a busy server responds late.
func (t *Tunnel) ClientClosed() bool { return t.up.sawClose.Load() }

// noteHangup records that the server ends the WebSocket, unless it is already ending. This must precede anything that the client can
// react to.
func (t *Tunnel) noteHangup(code uint16) {
	after := time.Duration(t.now().UnixNano() - t.user.Load())
	sent := t.Stats()
	t.hangup.CompareAndSwap(nil, &Hangup{Code: code, Frames: sent.FramesToServer, Replies: sent.FramesToClient, After: after})
}

// excuseServer records that the client or the tunnel ends the WebSocket, unless it is already ending. This must precede anything that
// the server can react to.
func (t *Tunnel) excuseServer() { t.hangup.CompareAndSwap(nil, new(Hangup)) }

// closeCode returns the code of the server's close frame that has just ended with the bytes of tail.
func (s *frameScanner) closeCode(tail []byte) uint16 {
	// A frame that has arrived in pieces, which is rare, is treated like one without a code.
	if len(tail) < 2 || len(tail) != int(s.second) {
		return closeNoStatus
	}
	return max(binary.BigEndian.Uint16(tail), 1)
}
