package transport

import (
	"net"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/transport/rawio"
)

// Accepted connections must inherit the listener's options, because rawio's listener sets none. Without keep-alive, the connection
// of a vanished client would stay open forever.
func TestAcceptedConnectionsAreKeptAlive(t *testing.T) {
	ln, err := System{}.Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err == nil {
		ln, err = rawio.NewListener(ln)
	}
	testkit.OK(t, err)
	defer ln.Close()
	there, err := net.Dial("tcp", ln.Addr().String())
	testkit.OK(t, err)
	defer there.Close()
	here, err := ln.Accept()
	testkit.OK(t, err)
	defer here.Close()
	raw, err := here.(syscall.Conn).SyscallConn()
	testkit.OK(t, err)
	for _, o := range []struct {
		name         string
		level, which int
		want         int
	}{
		{"SO_KEEPALIVE", unix.SOL_SOCKET, unix.SO_KEEPALIVE, 1},
		{"TCP_KEEPIDLE", unix.IPPROTO_TCP, unix.TCP_KEEPIDLE, 15},
		{"TCP_KEEPINTVL", unix.IPPROTO_TCP, unix.TCP_KEEPINTVL, 15},
		{"TCP_KEEPCNT", unix.IPPROTO_TCP, unix.TCP_KEEPCNT, 9},
		{"TCP_NODELAY", unix.IPPROTO_TCP, unix.TCP_NODELAY, 1},
	} {
		_ = raw.Control(func(fd uintptr) {
			if got, err := unix.GetsockoptInt(int(fd), o.level, o.which); got != o.want || err != nil {
				t.Errorf("%s is %d, %v; want %d", o.name, got, err, o.want)
			}
		})
	}
}
