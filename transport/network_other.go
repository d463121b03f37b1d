//go:build !linux

package transport

import "net"

func listenConfig() net.ListenConfig { return net.ListenConfig{} }

func socketDelivers(net.Conn) bool { return false }
