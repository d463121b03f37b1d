//go:build !linux

package tunnel

import (
	"net"
	"time"
)

// eventLoops is a stub on systems other than Linux, where every tunnel uses goroutines.
type eventLoops struct{}

func (*eventLoops) addTunnel(*Group, *Tunnel, *Config) bool { return false }

func (*eventLoops) close() {}

// keepAlive makes the kernel detect a dead peer. Only Linux has a timeout for unacknowledged data.
func keepAlive(nc net.Conn, _ time.Duration) {
	if tc, ok := tcpBelow(nc).(*net.TCPConn); ok {
		_ = tc.SetKeepAliveConfig(keepAliveConfig())
	}
}
