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

// conn is what NewConn returns for a Socket.
type conn struct {
	Socket
	out *Writer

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

// Write implements net.Conn.
func (c *conn) Write(p []byte) (int, error) { return c.out.Write(p) }

// Read implements net.Conn.
func (c *conn) Read(p []byte) (int, error) {
	if len(p) == 0 {
		return 0, nil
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
	return c.err == nil || !errors.Is(c.err, syscall.EAGAIN)
}
