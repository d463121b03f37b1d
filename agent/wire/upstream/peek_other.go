//go:build !unix

package upstream

import "net"

// newPeeker returns nil, because this system cannot poll a socket. A goroutine watches each idle connection instead.
func newPeeker(net.Conn) Quiet { return nil }
