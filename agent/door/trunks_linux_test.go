package door

import (
	"net"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/wire/trunk"
	"github.com/ushercluster/usher/fsm/peer"
)

// Without a timeout on the socket, the WebSockets of a door that has lost power would keep their sessions open for many minutes.
func TestAcceptedTrunkDetectsADeadDoor(t *testing.T) {
	accepted := make(chan *net.TCPConn, 1)
	p := newPairWith(t, func(c *Config) {
		remote, addr := c.Peers.Remote, c.Peers.Trunks.Addr().String()
		c.Peers.Remote = func(nc net.Conn) peer.ID {
			if nc.LocalAddr().String() == addr {
				accepted <- nc.(*net.TCPConn)
			}
			return remote(nc)
		}
	})
	nc, err := p.doors[0].cfg.Peers.DialTrunk(t.Context(), p.doors[1].cfg.Self)
	testkit.OK(t, err)
	dialed := trunk.New(nc)
	defer dialed.Close()
	go dialed.Run()

	stream := dialed.Open()
	_, _ = stream.Write([]byte("GET / HTTP/1.1\r\nHost: a\r\n\r\n"))
	if _, err := stream.Read(make([]byte, 1)); err != nil { // Any response shows that the trunk is being served.
		t.Fatal(err)
	}
	raw, err := (<-accepted).SyscallConn()
	testkit.OK(t, err)
	var timeout int
	_ = raw.Control(func(fd uintptr) { timeout, err = unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT) })
	if timeout != 60_000 || err != nil {
		t.Errorf("the timeout is %d ms, want a minute: %v", timeout, err)
	}
}
