//go:build unix

package rawio

import (
	"errors"
	"net"
	"os"
	"syscall"
)

// Read reads once from a socket that does not block. The error is a syscall.Errno, also
// EAGAIN, never EINTR.
func Read(fd uintptr, p []byte) (int, error) {
	for {
		if n, err := read(fd, p); err == nil || !errors.Is(err, syscall.EINTR) {
			return n, err
		}
	}
}

// Write is Read for writing.
func Write(fd uintptr, p []byte) (int, error) { return send(fd, p, false) }

func send(fd uintptr, p []byte, last bool) (int, error) {
	for {
		if n, err := write(fd, p, last); err == nil || !errors.Is(err, syscall.EINTR) {
			return n, err
		}
	}
}

// Writer writes to a connection. It is for one goroutine at a time.
type Writer struct {
	conn net.Conn
	raw  syscall.RawConn // nil when conn is no socket, or does more than to write to one

	attempt func(fd uintptr) bool // made once, so that a Write allocates nothing
	left    [2][]byte             // the second only with a first
	last    bool                  // see WriteLast
	vectors vectors
	err     error
}

// NewWriter returns a Writer for conn, which is net's own or any other.
func NewWriter(conn net.Conn) *Writer {
	w := &Writer{conn: conn}
	if c, ok := AsSocket(conn); ok {
		if raw, err := c.SyscallConn(); err == nil {
			w.raw, w.attempt = raw, w.try
		}
	}
	return w
}

// Write implements io.Writer, under the connection's deadlines.
func (w *Writer) Write(p []byte) (int, error) {
	if w.raw == nil || len(p) == 0 {
		return w.conn.Write(p)
	}
	return w.write(p, nil)
}

// WriteLast is Write for who closes the connection right after it. Where the system can do that, its last bytes and the end
// travel in one packet.
func (w *Writer) WriteLast(p []byte) (int, error) {
	w.last = true
	defer func() { w.last = false }()
	return w.Write(p)
}

// WriteBoth writes a and behind it b, with one call of the system if it takes them. Elsewhere
// than to a socket, where small pieces may cost more, it fills the room behind a with the
// beginning of b.
func (w *Writer) WriteBoth(a, b []byte) (int, error) {
	switch {
	case len(a) == 0:
		return w.Write(b)
	case w.raw != nil:
		return w.write(a, b)
	}
	return writeInTurn(w.conn, a, b)
}

func (w *Writer) write(a, b []byte) (int, error) {
	w.left, w.err = [2][]byte{a, b}, nil
	err := w.raw.Write(w.attempt)
	n := len(a) + len(b) - len(w.left[0]) - len(w.left[1])
	w.left = [2][]byte{}
	if err == nil && w.err != nil {
		err = os.NewSyscallError("write", w.err)
	}
	return n, err
}

// try writes until all is written or the socket takes no more.
func (w *Writer) try(fd uintptr) (done bool) {
	for {
		n, err := w.once(fd)
		if first := len(w.left[0]); n >= first {
			w.left[0], w.left[1] = w.left[1][n-first:], nil
		} else {
			w.left[0] = w.left[0][n:]
		}
		switch {
		case err == nil && len(w.left[0]) > 0:
		case err != nil && errors.Is(err, syscall.EAGAIN):
			return false
		default:
			w.err = err
			return true
		}
	}
}

func (w *Writer) once(fd uintptr) (int, error) {
	if len(w.left[1]) == 0 {
		return send(fd, w.left[0], w.last)
	}
	for {
		if n, err := w.vectors.write(fd, w.left[0], w.left[1]); err == nil || !errors.Is(err, syscall.EINTR) {
			return n, err
		}
	}
}
