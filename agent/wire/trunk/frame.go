package trunk

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"time"
)

// kind is the type of a frame. The values are part of the protocol.
type kind uint8

const (
	kindOpen kind = 1 + iota
	kindData
	kindCredit
	kindClose
	kindRetire
	kindPing
	kindPong
)

// Sizes and limits that both sides must agree on. They are part of the protocol.
const (
	headSize   = 8
	maxData    = 16 << 10
	window     = 256 << 10
	maxStreams = 256
)

// head is a frame header.
type head struct {
	kind   kind
	n      int // the frame's size field, which has 24 bits
	stream uint32
}

func (h head) append(dst []byte) []byte {
	dst = append(dst, byte(h.kind), byte(h.n>>16), byte(h.n>>8), byte(h.n))
	return binary.BigEndian.AppendUint32(dst, h.stream)
}

func parseHead(b []byte) head {
	return head{kind(b[0]), int(b[1])<<16 | int(b[2])<<8 | int(b[3]), binary.BigEndian.Uint32(b[4:])}
}

var errProtocol = errors.New("the other agent violated the trunk protocol")

// read handles frames until an error occurs. It never returns io.EOF, which streams would mistake for an orderly close.
func (t *Trunk) read() error {
	r := bufio.NewReaderSize(t.nc, 2*maxData)
	for {
		h, data, err := nextFrame(r)
		if errors.Is(err, io.EOF) {
			return io.ErrUnexpectedEOF
		}
		if err != nil {
			return err
		}
		opened, err := t.handle(h, data)
		if err != nil {
			return fmt.Errorf("%w: %w", errProtocol, err)
		}
		if opened != nil {
			t.accept(opened)
		}
	}
}

// nextFrame reads a frame. The data is valid until the next read from r.
func nextFrame(r *bufio.Reader) (head, []byte, error) {
	b, err := r.Peek(headSize)
	if err != nil {
		return head{}, nil, err
	}
	h := parseHead(b)
	if h.kind == kindData {
		if h.n > maxData {
			return h, nil, fmt.Errorf("%w: a frame of %d bytes", errProtocol, h.n)
		}
		if b, err = r.Peek(headSize + h.n); err != nil {
			return h, nil, err
		}
	}
	_, err = r.Discard(len(b))
	return h, b[headSize:], err
}

// handle processes a frame. It returns the new stream if the frame opened one.
func (t *Trunk) handle(h head, data []byte) (opened *Stream, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.peerResponded, t.checks, t.alone = true, 0, 0
	switch h.kind {
	case kindOpen:
		// Only the dialing side opens streams, with increasing IDs.
		if t.accept == nil || h.stream <= t.last || len(t.streams) >= maxStreams {
			return nil, fmt.Errorf("it opened stream %d after stream %d, with %d streams already open", h.stream, t.last, len(t.streams))
		}
		opened = t.add(h.stream)
	case kindData, kindCredit, kindClose:
		// A full frame suggests that a large body is in transit, so State reports Busy for a while.
		if h.kind == kindData && h.n == maxData {
			t.lastFullFrame = time.Now()
		}
		if s := t.streams[h.stream]; s != nil { // s is nil if the peer sent the frame before it learned of the close
			err = s.handle(h, data)
		}
	case kindRetire:
		t.retireLocked()
	case kindPing:
		if len(t.out) == 0 { // A pong is needed only if nothing is queued, because any frame shows the peer that this side is alive.
			t.send(head{kind: kindPong}, nil)
		}
	case kindPong:
	default:
		err = fmt.Errorf("a frame of kind %d", h.kind)
	}
	return opened, err
}
