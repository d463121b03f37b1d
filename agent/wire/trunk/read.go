package trunk

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"time"
)

var errProtocol = errors.New("the other agent breaks the protocol")

// read handles frames until there is an error, which is never io.EOF: that is how a stream ends which was closed.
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

// nextFrame returns data that are valid until r is read again.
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

// handle does what a frame says, and returns the stream if it has opened one.
func (t *Trunk) handle(h head, data []byte) (opened *Stream, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.heard, t.checks, t.alone = true, 0, 0
	switch h.kind {
	case kindOpen:
		if t.accept == nil || h.stream <= t.last || len(t.streams) >= maxStreams {
			return nil, fmt.Errorf("it opens stream %d after %d, beside %d others", h.stream, t.last, len(t.streams))
		}
		opened = t.add(h.stream)
	case kindData, kindCredit, kindClose:
		if h.kind == kindData && h.n == maxData {
			t.laden = time.Now()
		}
		if s := t.streams[h.stream]; s != nil {
			err = s.handle(h, data)
		}
	case kindRetire:
		t.retireLocked()
	case kindPing:
		if len(t.out) == 0 {
			t.send(head{kind: kindPong}, nil)
		}
	case kindPong:
	default:
		err = fmt.Errorf("a frame of kind %d", h.kind)
	}
	return opened, err
}
