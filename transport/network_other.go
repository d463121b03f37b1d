//go:build !linux

package transport

import (
	"net"
	"syscall"
)

func listenConfig() net.ListenConfig { return net.ListenConfig{} }

func socketDelivers(net.Conn) bool { return false }

// Watch reports only whether the connection has been closed on this side.
func (s connSocket) Watch() Acks {
	c, isSocket := s.conn.(syscall.Conn)
	if !isSocket {
		return Acks{}
	}
	raw, err := c.SyscallConn()
	return Acks{IsOpen: err == nil && raw.Control(func(uintptr) {}) == nil}
}
