//go:build unix

package load

import (
	"io"
	"net"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestAliveDetectsConnectionClosedByPeer(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	testkit.OK(t, err)
	defer ln.Close()
	c, err := net.Dial("tcp", ln.Addr().String())
	testkit.OK(t, err)
	defer c.Close()
	other, err := ln.Accept()
	testkit.OK(t, err)
	if !alive(c) {
		t.Error("alive(open connection) = false, want true")
	}
	other.Close()
	// Wait until the EOF has arrived. Reading it does not consume it.
	testkit.OK(t, c.SetReadDeadline(time.Now().Add(time.Minute)))
	if _, err := c.Read(make([]byte, 1)); err != io.EOF {
		t.Fatalf("Read after the peer closed = %v, want EOF", err)
	}
	if alive(c) {
		t.Error("alive(closed connection) = true, want false")
	}
}
