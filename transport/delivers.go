package transport

import "net"

// Delivers reports whether the peer's machine is known to acknowledge what is written to c. It does so even while its agent is too
// slow to respond, which distinguishes an overloaded peer from a broken connection. Only Linux provides this information. On other
// systems, the result is false.
func Delivers(c net.Conn) bool {
	switch c := c.(type) {
	case interface{ Delivers() bool }: // a connection in memory
		return c.Delivers()
	case interface{ NetConn() net.Conn }:
		return Delivers(c.NetConn())
	}
	return socketDelivers(c)
}
