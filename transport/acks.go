package transport

import (
	"net"
	"time"
)

// Acks is what the kernel knows about the acknowledgments of a connection's peer. The peer's kernel sends them even while its program is
// frozen.
type Acks struct {
	IsOpen    bool
	IsKnown   bool          // the fields below are valid, which they are only on Linux
	Age       time.Duration // of the last acknowledgment or data
	IsAwaited bool          // data or a keepalive has not been acknowledged yet
}

// Socket is a connection whose acknowledgments can be observed. It is comparable, and safe for concurrent use.
type Socket interface {
	// Watch does not block. From its first call, the kernel sends a keepalive every two seconds while the connection is quiet, but does not
	// give up on it sooner.
	Watch() Acks
}

// SocketOf returns the socket of a connection, which may be wrapped as by TLS. The results for one connection are equal.
func SocketOf(c net.Conn) Socket {
	switch c := c.(type) {
	case Socket:
		return c
	case interface {
		Acknowledged() (isOpen bool, unansweredFor time.Duration)
	}:
		return memorySocket{c}
	case interface{ NetConn() net.Conn }:
		return SocketOf(c.NetConn())
	}
	return connSocket{c}
}

// connSocket is a connection of the operating system.
type connSocket struct{ conn net.Conn }

// memorySocket is a connection of package memnet, which behaves as if it sent keepalives all the time.
type memorySocket struct {
	conn interface{ Acknowledged() (bool, time.Duration) }
}

func (s memorySocket) Watch() Acks {
	isOpen, age := s.conn.Acknowledged()
	return Acks{IsOpen: isOpen, IsKnown: true, Age: age, IsAwaited: age > 0}
}
