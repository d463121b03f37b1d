//go:build unix

package load

import (
	"io"
	"net"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// TestAlive: a kept connection that the other end has closed is not used again.
func TestAlive(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	testkit.OK(t, err)
	defer ln.Close()
	c, err := net.Dial("tcp", ln.Addr().String())
	testkit.OK(t, err)
	defer c.Close()
	other, err := ln.Accept()
	testkit.OK(t, err)
	if !alive(c) {
		t.Error("an open connection counts as closed")
	}
	other.Close()
	// Wait for the end to arrive by reading it; it can be read again.
	testkit.OK(t, c.SetReadDeadline(time.Now().Add(time.Minute)))
	if _, err := c.Read(make([]byte, 1)); err != io.EOF {
		t.Fatal(err)
	}
	if alive(c) {
		t.Error("a closed connection counts as open")
	}
}
