//go:build !unix

package door

import "net"

func peekByte(net.Conn) (byte, bool) { return 0, false }
