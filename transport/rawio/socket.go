package rawio

import (
	"errors"
	"io"
	"net"
	"syscall"
)

// Socket is a TCP connection that does not transform its data, so its descriptor can be read and written directly.
type Socket interface {
	net.Conn
	syscall.Conn
	io.ReaderFrom // uses splice(2) if possible
	CloseWrite() error
}

// AsSocket returns nc as a Socket if it is a *net.TCPConn or comes from NewListener. Other types never qualify, whatever their
// methods, because they may transform the data.
func AsSocket(nc net.Conn) (Socket, bool) {
	if tc, ok := nc.(*net.TCPConn); ok {
		return tc, true
	}
	return asLazy(nc)
}

// writeInTurn implements WriteBoth for a writer that is not a socket. It fills the spare capacity of a from b, and writes the rest
// of b separately.
func writeInTurn(w io.Writer, a, b []byte) (int, error) {
	room := min(cap(a)-len(a), len(b))
	n, err := w.Write(append(a, b[:room]...))
	if err != nil || room == len(b) {
		return n, err
	}
	more, err := w.Write(b[room:])
	return n + more, err
}

// Tolerant returns a listener whose errors are temporary, so that a server pauses and accepts again, unless they mean that l
// itself is unusable. Package net does not count ENOBUFS, ENOMEM or the network error of a single connection as temporary.
func Tolerant(l net.Listener) net.Listener { return tolerant{l} }

type tolerant struct{ net.Listener }

// Accept implements net.Listener.
func (l tolerant) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if errno, ok := errors.AsType[syscall.Errno](err); ok && errno != syscall.EBADF &&
		errno != syscall.EINVAL && errno != syscall.ENOTSOCK {
		return nil, temporaryError{err}
	}
	return c, err
}

// temporaryError implements net.Error.
type temporaryError struct{ error }

func (e temporaryError) Unwrap() error { return e.error }
func (temporaryError) Temporary() bool { return true }
func (temporaryError) Timeout() bool   { return false }

// YieldBackoff decides whether a reader should yield the processor before it tries to read the next message. On a busy machine, the
// message has usually arrived by the time the goroutine runs again, which saves a read that would find nothing. On an idle machine
// yielding is useless, so after each miss YieldBackoff skips it for about twice as long.
type YieldBackoff struct{ skip, remaining uint8 }

const maxSkip = 127

// ShouldYield reports whether to yield now.
func (h *YieldBackoff) ShouldYield() bool {
	if h.remaining > 0 {
		h.remaining--
		return false
	}
	return true
}

// Record takes the outcome of yielding: whether the first read found something.
func (h *YieldBackoff) Record(found bool) {
	if found {
		h.skip = 0
	} else {
		h.skip = min(2*h.skip+1, maxSkip)
	}
	h.remaining = h.skip
}
