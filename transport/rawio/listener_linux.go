package rawio

import (
	"errors"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
)

// listener accepts lazyConns.
type listener struct {
	file   *os.File // a net.Listener cannot be polled without accepting through it
	raw    syscall.RawConn
	addr   net.Addr
	closed atomic.Bool

	mu      sync.Mutex            // held by Accept; guards the fields below
	attempt func(fd uintptr) bool // bound once to avoid allocations
	fd      int
	from    sockaddr
	err     error
}

// NewListener takes over the socket of a TCP listener and closes l, even on failure. Other listeners are returned unchanged.
//
// Accepted connections get no setup. They inherit the listener's options, so set TCP_NODELAY and keep-alive there. Each is a Socket
// that is registered with Go's poller only when it has to wait. No finalizer closes it.
func NewListener(l net.Listener) (net.Listener, error) {
	tl, ok := l.(*net.TCPListener)
	if !ok {
		return l, nil
	}
	defer tl.Close()
	file, err := tl.File()
	if err != nil {
		return nil, err
	}
	raw, err := pollerOf(file)
	if err != nil {
		_ = file.Close()
		return nil, opError("listen", l.Addr(), err)
	}
	own := &listener{file: file, raw: raw, addr: l.Addr()}
	own.attempt = own.try
	return own, nil
}

// Accept implements net.Listener.
func (l *listener) Accept() (net.Conn, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	err := l.raw.Read(l.attempt)
	switch {
	case err != nil && l.closed.Load():
		err = net.ErrClosed
	case err == nil && l.err != nil:
		err = os.NewSyscallError("accept4", l.err)
	case err == nil:
		return &lazyConn{fd: l.fd, listening: l.addr, remote: l.from.tcpAddr()}, nil
	}
	return nil, opError("accept", l.addr, err)
}

func (l *listener) try(fd uintptr) (done bool) {
	for {
		l.fd, l.err = accept(fd, &l.from)
		switch {
		case l.err == nil:
			return true
		case errors.Is(l.err, syscall.EINTR), errors.Is(l.err, syscall.ECONNABORTED): // Try the next pending connection.
		default:
			return !errors.Is(l.err, syscall.EAGAIN)
		}
	}
}

// Close implements net.Listener.
func (l *listener) Close() error {
	if l.closed.Swap(true) {
		return opError("close", l.addr, net.ErrClosed)
	}
	return opError("close", l.addr, l.file.Close())
}

// Addr implements net.Listener.
func (l *listener) Addr() net.Addr { return l.addr }
