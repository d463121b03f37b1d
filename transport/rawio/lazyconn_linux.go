package rawio

import (
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// lazyConn is an accepted connection that starts as a bare descriptor. That is enough if the request has already arrived and the
// response fits the socket's buffer. The first call that may block or that sets a deadline registers it with Go's poller
// permanently.
type lazyConn struct {
	polled atomic.Bool // file and raw are set, and fd belongs to them
	closed atomic.Bool
	raw    syscall.RawConn
	file   *os.File

	mu sync.Mutex // held while using the bare descriptor, so that it cannot be closed and reused
	fd int

	listening net.Addr
	remote    net.TCPAddr
}

func asLazy(nc net.Conn) (Socket, bool) {
	if c, ok := nc.(*lazyConn); ok {
		return c, true
	}
	return nil, false
}

// tryBare calls f if the descriptor is not registered with the poller yet, and reports whether f is done.
func (c *lazyConn) tryBare(f func(fd uintptr) (done bool)) bool {
	if c.polled.Load() {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.polled.Load() && !c.closed.Load() && f(uintptr(c.fd))
}

// poll gives the descriptor to the poller, if it is not there yet.
func (c *lazyConn) poll() error {
	if c.polled.Load() {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.polled.Load():
		return nil
	case c.closed.Load():
		return net.ErrClosed
	}
	file := os.NewFile(uintptr(c.fd), "socket")
	raw, err := pollerOf(file)
	if err != nil { // Close the connection, because without the poller a wait on it could never be interrupted.
		c.closed.Store(true)
		_ = file.Close()
		return err
	}
	c.file, c.raw = file, raw
	c.polled.Store(true)
	return nil
}

// errNotPolled means that registration with the poller failed, which package os does not report.
var errNotPolled = errors.New("the kernel cannot poll any more sockets: check its free memory and fs.epoll.max_user_watches")

// pollerOf returns the RawConn of a file, or errNotPolled if the file is not registered with the poller.
func pollerOf(file *os.File) (syscall.RawConn, error) {
	if file.SetDeadline(time.Time{}) != nil {
		return nil, errNotPolled
	}
	return file.SyscallConn()
}

// Read implements net.Conn.
func (c *lazyConn) Read(p []byte) (n int, err error) {
	if err = c.poll(); err == nil {
		n, err = c.file.Read(p)
	}
	return n, c.failed("read", err)
}

// Write implements net.Conn.
func (c *lazyConn) Write(p []byte) (n int, err error) {
	if err = c.poll(); err == nil {
		n, err = c.file.Write(p)
	}
	return n, c.failed("write", err)
}

// ReadFrom implements Socket.
func (c *lazyConn) ReadFrom(r io.Reader) (n int64, err error) {
	if err = c.poll(); err == nil {
		n, err = c.file.ReadFrom(r)
	}
	return n, c.failed("readfrom", err)
}

// SetDeadline implements net.Conn.
func (c *lazyConn) SetDeadline(t time.Time) error { return c.set((*os.File).SetDeadline, t) }

// SetReadDeadline implements net.Conn.
func (c *lazyConn) SetReadDeadline(t time.Time) error { return c.set((*os.File).SetReadDeadline, t) }

// SetWriteDeadline implements net.Conn.
func (c *lazyConn) SetWriteDeadline(t time.Time) error { return c.set((*os.File).SetWriteDeadline, t) }

func (c *lazyConn) set(deadline func(*os.File, time.Time) error, t time.Time) error {
	err := c.poll()
	if err == nil {
		err = deadline(c.file, t)
	}
	return c.failed("set", err)
}

// CloseWrite implements Socket.
func (c *lazyConn) CloseWrite() error {
	var err error
	if cerr := (*lazyRaw)(c).Control(func(fd uintptr) { err = syscall.Shutdown(int(fd), syscall.SHUT_WR) }); cerr != nil {
		return cerr
	}
	return c.failed("close", os.NewSyscallError("shutdown", err))
}

// Close implements net.Conn.
func (c *lazyConn) Close() error {
	c.mu.Lock()
	before := c.closed.Swap(true)
	c.mu.Unlock()
	switch {
	case before:
		return opError("close", &c.remote, net.ErrClosed)
	case c.polled.Load():
		return opError("close", &c.remote, c.file.Close())
	}
	return opError("close", &c.remote, os.NewSyscallError("close", closeSocket(c.fd)))
}

// RemoteAddr implements net.Conn.
func (c *lazyConn) RemoteAddr() net.Addr { return &c.remote }

// LocalAddr implements net.Conn with a system call each time. After Close it returns the listener's address.
func (c *lazyConn) LocalAddr() net.Addr {
	local := c.listening
	_ = (*lazyRaw)(c).Control(func(fd uintptr) {
		var sa sockaddr
		if localAddr(fd, &sa) == nil {
			local = new(sa.tcpAddr())
		}
	})
	return local
}

// SyscallConn implements Socket.
func (c *lazyConn) SyscallConn() (syscall.RawConn, error) { return (*lazyRaw)(c), nil }

// lazyRaw is the syscall.RawConn of a lazyConn. The functions that it is given must not block, nor call the connection.
type lazyRaw lazyConn

// Control implements syscall.RawConn.
func (r *lazyRaw) Control(f func(fd uintptr)) error {
	c := (*lazyConn)(r)
	if c.tryBare(func(fd uintptr) bool { f(fd); return true }) {
		return nil
	}
	err := c.poll()
	if err == nil {
		err = c.raw.Control(f)
	}
	return c.failed("raw-control", err)
}

// Read implements syscall.RawConn.
func (r *lazyRaw) Read(f func(fd uintptr) bool) error {
	c := (*lazyConn)(r)
	if c.tryBare(f) {
		return nil
	}
	err := c.poll()
	if err == nil {
		err = c.raw.Read(f)
	}
	return c.failed("raw-read", err)
}

// Write implements syscall.RawConn.
func (r *lazyRaw) Write(f func(fd uintptr) bool) error {
	c := (*lazyConn)(r)
	if c.tryBare(f) {
		return nil
	}
	err := c.poll()
	if err == nil {
		err = c.raw.Write(f)
	}
	return c.failed("raw-write", err)
}

// failed converts a file error from package os to the error that package net would return.
func (c *lazyConn) failed(op string, err error) error {
	switch {
	case err == nil, err == io.EOF: //nolint:errorlint // io.EOF must stay unwrapped
		return err
	case c.closed.Load() && !errors.Is(err, errNotPolled):
		err = net.ErrClosed
	}
	return opError(op, &c.remote, err)
}

func opError(op string, addr net.Addr, err error) error {
	if err == nil {
		return nil
	}
	if ofFile, ok := errors.AsType[*os.PathError](err); ok {
		err = ofFile.Err
	}
	return &net.OpError{Op: op, Net: "tcp", Addr: addr, Err: err}
}
