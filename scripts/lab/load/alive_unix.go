//go:build unix

package load

import (
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// alive reports, without blocking, whether an idle connection is still open. Browsers make the same check before they reuse one.
func alive(c net.Conn) bool {
	socket, isSocket := c.(syscall.Conn)
	if !isSocket {
		return true // only a socket can be checked, so assume that it is alive until a request fails
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return false
	}
	ok := false
	err = raw.Control(func(fd uintptr) {
		_, _, err := unix.Recvfrom(int(fd), make([]byte, 1), unix.MSG_PEEK|unix.MSG_DONTWAIT)
		ok = err == unix.EAGAIN // anything else is EOF, a reset, or unexpected data
	})
	return err == nil && ok
}
