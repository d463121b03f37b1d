package trunk

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/base/deadline"
)

// creditStep is the number of bytes that are read before credit is returned. It must not exceed the size of the door's writes, so
// that the sender sees a slow reader making progress.
const creditStep = 32 << 10

// buffers is a pool of receive buffers, so that idle streams hold none.
var buffers = sync.Pool{New: func() any { return new(bytes.Buffer) }}

// Stream is a connection on a trunk. One goroutine may read, and one write, at a time.
type Stream struct {
	t  *Trunk
	id uint32

	changed    sync.Cond     // signaled when a field below changes or the trunk ends
	in         *bytes.Buffer // nil when all is read
	recvWindow int           // bytes that the peer may still send
	owed       int           // bytes read for which no credit has been sent yet
	credit     int           // bytes that this side may still send
	left       bool          // the peer has closed the stream
	readDone   bool          // the peer will send no more data
	writeDone  bool          // CloseWrite was called
	closed     bool

	readBy, writeBy deadline.Deadline
}

var _ net.Conn = (*Stream)(nil)

func newStream(t *Trunk, id uint32) *Stream {
	s := &Stream{t: t, id: id, recvWindow: window, credit: window}
	s.changed.L = &t.mu
	s.readBy.Wake, s.writeBy.Wake = &s.changed, &s.changed
	return s
}

// handle processes a frame for this stream. The caller holds the lock.
func (s *Stream) handle(h head, data []byte) error {
	switch {
	case h.kind == kindClose:
		s.left, s.readDone = true, true
		s.t.remove(s)
	case h.kind == kindCredit:
		if s.credit += h.n; s.credit > window {
			return fmt.Errorf("stream %d received more credit than it has used", s.id)
		}
	case len(data) > s.recvWindow:
		return fmt.Errorf("stream %d received more data than its window allows", s.id)
	case len(data) == 0: // an empty data frame is a half-close
		s.readDone = true
	default:
		if s.in == nil {
			s.in = buffers.Get().(*bytes.Buffer)
		}
		s.in.Write(data)
		s.recvWindow -= len(data)
	}
	s.changed.Broadcast()
	return nil
}

// Read implements net.Conn.
func (s *Stream) Read(p []byte) (int, error) {
	s.t.mu.Lock()
	defer s.t.mu.Unlock()
	for ; ; s.changed.Wait() {
		switch {
		case s.closed:
			return 0, net.ErrClosed
		case s.readBy.Passed(time.Now):
			return 0, os.ErrDeadlineExceeded
		case s.in != nil:
			return s.take(p), nil
		case s.readDone:
			return 0, io.EOF
		case s.t.err != nil:
			return 0, s.t.err
		}
	}
}

// take moves received data into p, and returns credit for it in steps of creditStep.
func (s *Stream) take(p []byte) int {
	n := copy(p, s.in.Next(len(p)))
	if s.in.Len() == 0 {
		s.dropBuffer()
	}
	if s.owed += n; s.owed >= creditStep && !s.left {
		s.t.send(head{kind: kindCredit, n: s.owed, stream: s.id}, nil)
		s.recvWindow, s.owed = s.recvWindow+s.owed, 0
	}
	return n
}

func (s *Stream) dropBuffer() {
	if s.in != nil {
		s.in.Reset()
		buffers.Put(s.in)
		s.in = nil
	}
}

// Write implements net.Conn. As with a socket, buffered data is lost if the trunk ends.
func (s *Stream) Write(p []byte) (written int, err error) {
	s.t.mu.Lock()
	defer s.t.mu.Unlock()
	for written < len(p) {
		switch {
		case s.closed:
			return written, net.ErrClosed
		case s.left, s.writeDone:
			return written, io.ErrClosedPipe
		case s.t.err != nil:
			return written, s.t.err
		case s.writeBy.Passed(time.Now):
			return written, os.ErrDeadlineExceeded
		case s.credit == 0:
			s.changed.Wait()
			continue
		}
		n := min(len(p)-written, s.credit, maxData)
		s.t.send(head{kind: kindData, n: n, stream: s.id}, p[written:][:n])
		s.credit -= n
		written += n
		if s.t.accept != nil { // Server.Shutdown needs the time of the last write
			s.t.lastWrite = time.Now()
		}
	}
	return written, nil
}

// CloseWrite half-closes the stream: the peer reads io.EOF after the data that was written, and can still respond.
// Only WebSockets need it. Doors open WebSockets on trunks from feature level 10 on.
func (s *Stream) CloseWrite() error {
	s.t.mu.Lock()
	defer s.t.mu.Unlock()
	if s.closed {
		return net.ErrClosed
	}
	s.writeDone = true
	s.changed.Broadcast()
	s.t.send(head{kind: kindData, stream: s.id}, nil)
	return nil
}

// Quiet reports whether the stream is open and has nothing to read.
func (s *Stream) Quiet() bool {
	s.t.mu.Lock()
	defer s.t.mu.Unlock()
	return s.in == nil && !s.readDone && !s.closed && s.t.err == nil
}

// Close implements net.Conn. It never waits. What was written is still sent, unless the trunk ends first.
func (s *Stream) Close() error {
	s.t.mu.Lock()
	defer s.t.mu.Unlock()
	if s.closed {
		return nil
	}
	s.closed = true
	s.dropBuffer()
	s.readBy.Stop()
	s.writeBy.Stop()
	s.changed.Broadcast()
	if !s.left {
		s.t.send(head{kind: kindClose, stream: s.id}, nil)
		s.t.remove(s)
	}
	return nil
}

// LocalAddr implements net.Conn.
func (s *Stream) LocalAddr() net.Addr { return s.t.nc.LocalAddr() }

// RemoteAddr implements net.Conn.
func (s *Stream) RemoteAddr() net.Addr { return s.t.nc.RemoteAddr() }

// SetDeadline implements net.Conn.
func (s *Stream) SetDeadline(t time.Time) error {
	return errors.Join(s.SetReadDeadline(t), s.SetWriteDeadline(t))
}

// SetReadDeadline implements net.Conn.
func (s *Stream) SetReadDeadline(t time.Time) error { return s.set(&s.readBy, t) }

// SetWriteDeadline implements net.Conn.
func (s *Stream) SetWriteDeadline(t time.Time) error { return s.set(&s.writeBy, t) }

func (s *Stream) set(d *deadline.Deadline, t time.Time) error {
	s.t.mu.Lock()
	defer s.t.mu.Unlock()
	if s.closed {
		return net.ErrClosed
	}
	d.Set(t, time.Now)
	return nil
}
