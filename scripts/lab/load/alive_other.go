//go:build !unix

package load

import "net"

// alive always returns true, because this platform cannot check.
func alive(net.Conn) bool { return true }
