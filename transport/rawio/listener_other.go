//go:build !linux

package rawio

import "net"

// NewListener returns the listener as it is.
func NewListener(l net.Listener) (net.Listener, error) { return l, nil }

func asLazy(net.Conn) (Socket, bool) { return nil, false }
