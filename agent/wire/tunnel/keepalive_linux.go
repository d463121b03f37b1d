package tunnel

import (
	"net"
	"time"

	"golang.org/x/sys/unix"
)

// userTimeout is how long sent data may stay unacknowledged.
const userTimeout = 60 * time.Second

// keepAlive makes the kernel detect a dead peer, even while sent data is unacknowledged. It is best effort: a tunnel works without
// it.
func keepAlive(nc net.Conn) {
	tc := tcpBelow(nc)
	if tc == nil {
		return
	}
	_ = tc.SetKeepAliveConfig(keepAliveConfig())
	raw, err := tc.SyscallConn()
	if err != nil {
		return
	}
	_ = raw.Control(func(fd uintptr) {
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(userTimeout.Milliseconds()))
	})
}
