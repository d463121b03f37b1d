package transport

import (
	"crypto/tls"
	"net"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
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

func TestDeliversTellsASlowPeerFromABrokenConnection(t *testing.T) {
	ln, err := System{}.Listen(t.Context(), "tcp", "127.0.0.1:0")
	testkit.OK(t, err)
	defer ln.Close()
	raw, err := net.Dial("tcp", ln.Addr().String())
	testkit.OK(t, err)
	defer raw.Close()
	there, err := ln.Accept()
	testkit.OK(t, err)
	defer there.Close()
	here := &Conn{tls: tls.Client(rawio.NewConn(raw), nil)}
	if !Delivers(here) {
		t.Fatal("Delivers = false for a peer that does not read, want true")
	}

	// The peer drops all packets, because their TTL is too low. A socket filter would need root on some kernels.
	checkSocket(there, func(fd int) bool {
		testkit.OK(t, unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_MINTTL, 255))
		return true
	})
	_, err = raw.Write([]byte("lost"))
	testkit.OK(t, err)
	// The kernel has no event for its first retransmission. The limit only guards against a hang.
	for limit := time.After(time.Minute); Delivers(here); {
		select {
		case <-time.After(10 * time.Millisecond):
		case <-limit:
			t.Fatal("Delivers = true although nothing is acknowledged, want false")
		}
	}
}

func TestDeliversAcceptsAFullReceiveWindow(t *testing.T) {
	ln, err := System{}.Listen(t.Context(), "tcp", "127.0.0.1:0")
	testkit.OK(t, err)
	defer ln.Close()
	raw, err := net.Dial("tcp", ln.Addr().String())
	testkit.OK(t, err)
	defer raw.Close()
	there, err := ln.Accept()
	testkit.OK(t, err)
	defer there.Close()

	isFull := func(fd int) bool {
		_, _ = unix.Write(fd, make([]byte, 1<<20)) // The socket does not block, and may have no room.
		info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
		return err == nil && info.Snd_wnd == 0 && info.Unacked == 0 && info.Retransmits == 0
	}
	// The kernel has no event for this. The limit only guards against a hang.
	for limit := time.After(time.Minute); !checkSocket(raw, isFull); {
		select {
		case <-time.After(10 * time.Millisecond):
		case <-limit:
			t.Fatal("the peer's window has not filled")
		}
	}

	if !socketDelivers(raw) {
		t.Error("Delivers = false for a peer whose window is full, want true")
	}
}

func TestAcksShowWhetherTheKeepAlivesOfAQuietConnectionArrive(t *testing.T) {
	testtier.Cluster(t, "waits two seconds for a keepalive")
	ln, err := System{}.Listen(t.Context(), "tcp", "127.0.0.1:0")
	testkit.OK(t, err)
	defer ln.Close()
	raw, err := net.Dial("tcp", ln.Addr().String())
	testkit.OK(t, err)
	defer raw.Close()
	there, err := ln.Accept()
	testkit.OK(t, err)
	defer there.Close()

	testkit.OK(t, raw.(*net.TCPConn).SetKeepAlivePeriod(time.Hour))
	socket := SocketOf(tls.Client(rawio.NewConn(raw), nil))
	if got := socket.Watch(); !got.IsOpen || !got.IsKnown || got.IsAwaited {
		t.Fatalf("Watch = %+v for a new connection, want it open, with nothing awaited", got)
	}

	// The peer drops all packets, because their TTL is too low. The usual keepalives would come only after an hour.
	checkSocket(there, func(fd int) bool {
		testkit.OK(t, unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_MINTTL, 255))
		return true
	})

	// The kernel has no event for this. The limit only guards against a hang.
	for limit := time.After(time.Minute); !socket.Watch().IsAwaited; {
		select {
		case <-time.After(10 * time.Millisecond):
		case <-limit:
			t.Fatal("no keepalive is awaited, want one that the peer has not acknowledged")
		}
	}

	testkit.OK(t, raw.Close())
	if got := socket.Watch(); got.IsOpen {
		t.Errorf("Watch = %+v after Close, want it closed", got)
	}
}

func TestWatchedConnectionToALostMachineLastsAsLongAsAnyOther(t *testing.T) {
	ln, err := System{}.Listen(t.Context(), "tcp", "127.0.0.1:0")
	testkit.OK(t, err)
	defer ln.Close()
	conn, err := net.Dial("tcp", ln.Addr().String())
	testkit.OK(t, err)
	defer conn.Close()

	lasts := func() (seconds int) {
		checkSocket(conn, func(fd int) bool {
			option := func(name int) int {
				value, err := unix.GetsockoptInt(fd, unix.IPPROTO_TCP, name)
				testkit.OK(t, err)
				return value
			}
			seconds = option(unix.TCP_KEEPIDLE) + option(unix.TCP_KEEPCNT)*option(unix.TCP_KEEPINTVL)
			return true
		})
		return seconds
	}

	usual := lasts()
	SocketOf(conn).Watch()
	if got := lasts(); got < usual || got > usual+5 {
		t.Errorf("the kernel gives up after %d s, want the usual %d s, or a few more", got, usual)
	}
}
