//go:build unix

package rawio

import (
	"errors"
	"io"
	"net"
	"os"
	"runtime"
	"syscall"
)

// Read reads once from a non-blocking socket. Any error is a syscall.Errno, which may be EAGAIN but never EINTR.
func Read(fd uintptr, p []byte) (int, error) { return read(fd, p) }

// Write writes once to a non-blocking socket. Its errors are like those of Read.
func Write(fd uintptr, p []byte) (int, error) { return write(fd, p, false) }

// WouldBlock reports whether an error of Read or Write is EAGAIN. It is much cheaper than errors.Is.
func WouldBlock(err error) bool { return err == syscall.EAGAIN } //nolint:errorlint // these errors are never wrapped

// Writer writes to a connection. It is not safe for concurrent use.
type Writer struct {
	conn net.Conn
	raw  syscall.RawConn // nil unless conn is a plain Socket

	attempt func(fd uintptr) bool // made once, so that a Write allocates nothing
	left    [2][]byte             // unwritten data; left[1] is empty whenever left[0] is
	last    bool                  // WriteLast is in progress, so the data may share a packet with the FIN
	vectors vectors
	err     error
}

// NewWriter returns a Writer for conn, which may be of any type.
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

// WriteLast is Write for the last data before the connection is closed. If possible, the last bytes and the FIN share one packet.
func (w *Writer) WriteLast(p []byte) (int, error) {
	w.last = true
	defer func() { w.last = false }()
	return w.Write(p)
}

// WriteBoth writes a followed by b, in one system call if possible. On a connection that is not a socket, where small writes may
// cost more, it first fills the spare capacity of a from b.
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
		case err == nil && len(w.left[0]) > 0: // a partial write; continue with the rest
		case WouldBlock(err):
			return false
		default:
			w.err = err
			return true
		}
	}
}

func (w *Writer) once(fd uintptr) (int, error) {
	if len(w.left[1]) == 0 {
		return write(fd, w.left[0], w.last)
	}
	for {
		if n, err := w.vectors.write(fd, w.left[0], w.left[1]); err == nil || !errors.Is(err, syscall.EINTR) {
			return n, err
		}
	}
}

// conn is what NewConn returns for a Socket.
type conn struct {
	Socket
	out      *Writer
	diverted io.ReadWriter // see Divert

	raw     syscall.RawConn
	yield   YieldBackoff
	attempt func(fd uintptr) bool // made once, so that a Read allocates nothing
	into    []byte
	got     int
	err     error
	tries   int
}

// NewConn wraps nc so that it uses this package's reads and writes, for callers such as crypto/tls that need a net.Conn. It allows
// one reader and one writer at a time. If nc is not a Socket, it is returned unchanged.
func NewConn(nc net.Conn) net.Conn {
	s, ok := AsSocket(nc)
	if !ok {
		return nc
	}
	raw, err := s.SyscallConn()
	if err != nil {
		return nc
	}
	c := &conn{Socket: s, raw: raw, out: NewWriter(s)}
	c.attempt = c.try
	return c
}

// NetConn returns the wrapped connection, like tls.Conn.NetConn.
func (c *conn) NetConn() net.Conn { return c.Socket }

// Divertible is a connection from NewConn that wraps a Socket.
type Divertible interface {
	// NetConn returns the Socket.
	NetConn() net.Conn
	// Divert makes Read and Write call rw instead. It lets an event loop take over the socket below a *tls.Conn, whose connection cannot
	// be replaced. No other call may be in progress.
	Divert(rw io.ReadWriter)
}

// Divert implements Divertible.
func (c *conn) Divert(rw io.ReadWriter) { *c = conn{Socket: c.Socket, diverted: rw} }

// Write implements net.Conn.
func (c *conn) Write(p []byte) (int, error) {
	if c.diverted != nil {
		return c.diverted.Write(p)
	}
	return c.out.Write(p)
}

// Read implements net.Conn.
func (c *conn) Read(p []byte) (int, error) {
	if len(p) == 0 {
		return 0, nil
	}
	if c.diverted != nil {
		return c.diverted.Read(p)
	}

	yields := c.yield.ShouldYield()
	if yields {
		runtime.Gosched()
	}
	c.into, c.got, c.err, c.tries = p, 0, nil, 0
	err := c.raw.Read(c.attempt)
	c.into = nil
	if yields {
		c.yield.Record(c.tries == 1)
	}
	switch {
	case err != nil:
		return 0, err
	case c.err != nil:
		return 0, os.NewSyscallError("read", c.err)
	case c.got == 0:
		return 0, io.EOF
	}
	return c.got, nil
}

func (c *conn) try(fd uintptr) (done bool) {
	c.tries++
	c.got, c.err = Read(fd, c.into)
	return !WouldBlock(c.err)
}
