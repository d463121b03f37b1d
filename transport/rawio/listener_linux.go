package rawio

import (
	"encoding/binary"
	"errors"
	"net"
	"os"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// listener accepts lazyConns.
type listener struct {
	file   *os.File // the listening socket; it is a file because a net.Listener cannot be polled without calling its Accept
	raw    syscall.RawConn
	addr   net.Addr
	closed atomic.Bool

	mu      sync.Mutex            // held by Accept; guards the fields below
	attempt func(fd uintptr) bool // bound once to avoid allocations
	isFirst bool                  // the next attempt is the first of this Accept, so no event has announced a connection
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
	l.isFirst = true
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
	// The kernel creates a socket before it looks at the queue, so an accept that finds nothing costs several times as much as a poll.
	isFirst := l.isFirst
	l.isFirst = false
	if isFirst && isQuiet(fd) {
		return false
	}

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

// sockaddr is an address as the system writes it: sockaddr_in or sockaddr_in6, see ip(7) and ipv6(7).
type sockaddr [unix.SizeofSockaddrInet6]byte

// tcpAddr converts s to a net.TCPAddr. A zone is given by its number, which package net accepts instead of a name.
func (s *sockaddr) tcpAddr() net.TCPAddr {
	a := net.TCPAddr{Port: int(binary.BigEndian.Uint16(s[2:]))}
	if binary.NativeEndian.Uint16(s[:]) == unix.AF_INET {
		a.IP = slices.Clone(s[4:8])
		return a
	}
	a.IP = slices.Clone(s[8:24])
	if zone := binary.NativeEndian.Uint32(s[24:]); zone != 0 {
		a.Zone = strconv.FormatUint(uint64(zone), 10)
	}
	return a
}

// isQuiet reports whether a descriptor has nothing to read, and no error.
func isQuiet(fd uintptr) bool {
	var (
		watched = unix.PollFd{Fd: int32(fd), Events: unix.POLLIN} //nolint:gosec // descriptors have 32 bits
		noWait  unix.Timespec
	)
	n, _, e := syscall.RawSyscall6(unix.SYS_PPOLL, uintptr(unsafe.Pointer(&watched)), 1, uintptr(unsafe.Pointer(&noWait)), 0, 0, 0) //nolint:gosec // as unix.Ppoll has it
	return e == 0 && n == 0
}

// accept takes a connection from a listener that does not block.
func accept(listener uintptr, from *sockaddr) (fd int, err error) {
	return addressCall(unix.SYS_ACCEPT4, listener, from, unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC)
}

func localAddr(fd uintptr, to *sockaddr) error {
	_, err := addressCall(unix.SYS_GETSOCKNAME, fd, to, 0)
	return err
}

func addressCall(what, fd uintptr, to *sockaddr, flags uintptr) (int, error) {
	size := uint32(len(to))
	n, _, e := syscall.RawSyscall6(what, fd, uintptr(unsafe.Pointer(to)), uintptr(unsafe.Pointer(&size)), flags, 0, 0) //nolint:gosec // as syscall.Accept4 has it
	if e != 0 {
		return -1, e
	}
	return int(n), nil
}

// closeSocket closes a descriptor. It does not block unless SO_LINGER is set.
func closeSocket(fd int) error {
	if _, _, e := syscall.RawSyscall(unix.SYS_CLOSE, uintptr(fd), 0, 0); e != 0 {
		return e
	}
	return nil
}
