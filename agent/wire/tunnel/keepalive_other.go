//go:build !linux

package tunnel

import "net"

// keepAlive makes the kernel detect a dead peer. It is best effort: a tunnel works without it.
func keepAlive(nc net.Conn) {
	if tc := tcpBelow(nc); tc != nil {
		_ = tc.SetKeepAliveConfig(keepAliveConfig())
	}
}
