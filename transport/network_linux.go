package transport

import (
	"errors"
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// listenConfig sets keep-alive and TCP_NODELAY once, on the listener: on Linux the connections that it
// accepts have its options. Go would set keep-alive on each, which is four system calls, and
// rawio.NewListener sets nothing. The numbers are Go's own.
func listenConfig() net.ListenConfig {
	lc := net.ListenConfig{KeepAlive: -1, Control: func(network, _ string, c syscall.RawConn) error {
		if network == "unix" {
			return nil
		}
		var err error
		cerr := c.Control(func(fd uintptr) {
			s := int(fd)
			err = errors.Join(
				unix.SetsockoptInt(s, unix.IPPROTO_TCP, unix.TCP_NODELAY, 1),
				unix.SetsockoptInt(s, unix.SOL_SOCKET, unix.SO_KEEPALIVE, 1),
				unix.SetsockoptInt(s, unix.IPPROTO_TCP, unix.TCP_KEEPIDLE, 15),
				unix.SetsockoptInt(s, unix.IPPROTO_TCP, unix.TCP_KEEPINTVL, 15),
				unix.SetsockoptInt(s, unix.IPPROTO_TCP, unix.TCP_KEEPCNT, 9),
			)
		})
		return errors.Join(cerr, err)
	}}
	lc.SetMultipathTCP(false) // Go's default costs each connection, and the system has not all options of TCP for those that use it
	return lc
}
