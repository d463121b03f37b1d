package rawio

import (
	"io"
	"net"
	"syscall"
)

// Socket is a TCP connection whose bytes are those of its descriptor, so that the system may be asked for them directly.
type Socket interface {
	net.Conn
	syscall.Conn
	io.ReaderFrom // by splice(2), where it can be
	CloseWrite() error
}

// AsSocket returns nc if it is net's own TCP connection, or one of NewListener. Other types do not qualify whatever methods they
// have: they may change what is read and written.
func AsSocket(nc net.Conn) (Socket, bool) {
	if tc, ok := nc.(*net.TCPConn); ok {
		return tc, true
	}
	return asLazy(nc)
}
