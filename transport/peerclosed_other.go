//go:build !unix

package transport

import "net"

func peerClosed(net.Conn) bool { return false }
