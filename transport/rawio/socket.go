package rawio

import (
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
