//go:build !linux

package tunnel

import (
	"net"
)

// eventLoops is a stub on systems other than Linux, where every tunnel uses goroutines.
type eventLoops struct{}

func (*eventLoops) addTunnel(*Group, *Tunnel, *Config) bool { return false }

func (*eventLoops) close() {}

// KeepAlive makes the kernel detect a dead peer. It is best effort: a tunnel works without it.
func KeepAlive(nc net.Conn) {
	if tc := tcpBelow(nc); tc != nil {
		_ = tc.SetKeepAliveConfig(keepAliveConfig())
	}
}
