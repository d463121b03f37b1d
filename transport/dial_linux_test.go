package transport_test

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/transport"
)

// onSocket calls f with the descriptor of a TCP connection.
func onSocket(t *testing.T, c net.Conn, f func(fd int)) {
	t.Helper()
	raw, err := c.(*net.TCPConn).SyscallConn()
	if err == nil {
		err = raw.Control(func(fd uintptr) { f(int(fd)) })
	}
	testkit.OK(t, err)
}

// The peer acknowledges the first message of the handshake and then loses the connection without sending a packet.
func TestHalfOpenHandshakeIsRepeated(t *testing.T) {
	a := newTestNetwork(t).loopbackPort(transport.System{}, 'a')
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	testkit.OK(t, err)
	defer ln.Close()
	ctx, failed := within(t, 2*time.Minute), make(chan error, 1)
	go func() {
		_, err := a.Dial(ctx, transport.Target{ID: nodeID('b'), Addr: ln.Addr().String()}, transport.ProtoSession)
		failed <- err
	}()
	c, err := ln.Accept()
	testkit.OK(t, err)
	defer c.Close()
	if _, err := c.Read(make([]byte, 1<<16)); err != nil {
		t.Fatal(err)
	}
	onSocket(t, c, func(fd int) { err = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_REPAIR, 1) })
	if err != nil {
		t.Skipf("closing a connection silently requires CAP_NET_ADMIN: %v", err)
	}
	c.Close()
	go func() {
		if second, err := ln.Accept(); err == nil {
			defer second.Close()
			_, _ = io.WriteString(second, "not TLS")
			<-ctx.Done()
		}
	}()
	if err := <-failed; !errors.As(err, new(tls.RecordHeaderError)) {
		t.Errorf("the dial ended with %v, want the response on a second connection", err)
	}
}

// recordingNetwork is the system's network, but remembers the last connection that it dialed.
type recordingNetwork struct {
	transport.System
	last net.Conn
}

func (r *recordingNetwork) DialContext(ctx context.Context, network, addr string) (c net.Conn, err error) {
	r.last, err = r.System.DialContext(ctx, network, addr)
	return r.last, err
}

// If the handshake's keep-alive interval stayed in effect, an idle connection would send a packet every second and would break in a
// ten-second partition.
func TestKeepAliveIntervalReturnsToDefaultAfterHandshake(t *testing.T) {
	w, nw := newTestNetwork(t), new(recordingNetwork)
	a, b := w.loopbackPort(nw, 'a'), w.loopbackPort(transport.System{}, 'b')
	go func() { _ = b.Run(t.Context()) }()
	go greet(b.Listen(transport.ProtoSession))
	c, err := a.Dial(within(t, 2*time.Minute), transport.Target{ID: nodeID('b'), Addr: b.Addr().String()}, transport.ProtoSession)
	testkit.OK(t, err)
	defer c.Close()
	onSocket(t, nw.last, func(fd int) {
		for name, option := range map[string]int{"TCP_KEEPIDLE": unix.TCP_KEEPIDLE, "TCP_KEEPINTVL": unix.TCP_KEEPINTVL} {
			if got, err := unix.GetsockoptInt(fd, unix.IPPROTO_TCP, option); got != 15 || err != nil {
				t.Errorf("%s is %d, %v; want 15", name, got, err)
			}
		}
	})
}
