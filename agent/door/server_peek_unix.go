//go:build unix

package door

import (
	"errors"
	"net"
	"syscall"
)

// peekByte waits for the first byte on a socket and returns it without consuming it. It returns false on failure.
func peekByte(nc net.Conn) (byte, bool) {
	sc, ok := nc.(syscall.Conn)
	if !ok {
		return 0, false
	}
	raw, err := sc.SyscallConn()
	if err != nil {
		return 0, false
	}
	var b [1]byte
	n := 0
	err = raw.Read(func(fd uintptr) bool {
		var rerr error
		n, _, rerr = syscall.Recvfrom(int(fd), b[:], syscall.MSG_PEEK)
		return !errors.Is(rerr, syscall.EAGAIN) && !errors.Is(rerr, syscall.EINTR)
	})
	return b[0], err == nil && n == 1
}
