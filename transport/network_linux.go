package transport

import (
	"errors"
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// listenConfig sets keep-alive and TCP_NODELAY once on the listener, from which accepted connections inherit them on Linux. Go
// would spend four system calls per connection on keep-alive, and rawio.NewListener sets no options at all. The values are Go's
// defaults.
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
	lc.SetMultipathTCP(false) // Go enables Multipath TCP by default, which slows every connection and does not support all TCP options.
	return lc
}

// peerClosed reports whether the peer has closed a socket, even if unread data remains.
func peerClosed(c net.Conn) bool {
	return checkSocket(c, func(fd int) bool {
		n, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLRDHUP}}, 0)
		return n > 0 && err == nil
	})
}

func socketDelivers(c net.Conn) bool {
	return checkSocket(c, func(fd int) bool {
		info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
		if err != nil {
			return false
		}
		// Data that a local firewall or a missing route holds back has never been sent, so it is not retransmitted either.
		// A slow peer whose receive window is full holds data back too, but has not lost the connection.
		heldBack := info.Notsent_bytes > 0 && info.Unacked == 0 && info.Snd_wnd > 0
		return info.State == unix.BPF_TCP_ESTABLISHED && info.Retransmits == 0 && !heldBack
	})
}

// checkSocket returns the result of check for c's descriptor, or false if it has none.
func checkSocket(c net.Conn, check func(fd int) bool) (result bool) {
	s, ok := c.(syscall.Conn)
	if !ok {
		return false
	}
	raw, err := s.SyscallConn()
	if err != nil {
		return false
	}
	err = raw.Control(func(fd uintptr) { result = check(int(fd)) })
	return err == nil && result
}
