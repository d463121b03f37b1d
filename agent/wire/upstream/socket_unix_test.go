//go:build unix

package upstream

import (
	"context"
	"net"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// waitReadable returns when a read would not block.
func waitReadable(t *testing.T, nc net.Conn) {
	t.Helper()
	raw, err := nc.(*net.TCPConn).SyscallConn()
	testkit.OK(t, err)
	fds := make([]unix.PollFd, 1)
	if err := raw.Read(func(fd uintptr) bool {
		fds[0] = unix.PollFd{Fd: int32(fd), Events: unix.POLLIN}
		n, err := unix.Poll(fds, 0)
		return n != 0 || err != nil
	}); err != nil {
		t.Fatal(err)
	}
}

// Stray bytes after a response must never reach the next user, however soon the connection is reused.
func TestBorrowSkipsConnectionsThatAreClosedOrHaveStrayBytes(t *testing.T) {
	for _, tc := range []struct {
		name  string
		fault func(theirs net.Conn) // nil for none
		idle  time.Duration
		taken bool
	}{
		{"healthy", nil, 0, true},
		{"healthy, later", nil, time.Minute - 1, true},
		{"idle for too long", nil, time.Minute, false},
		{"closed", func(c net.Conn) { c.Close() }, 0, false},
		{"closed, later", func(c net.Conn) { c.Close() }, time.Second, false},
		{"unsolicited bytes", func(c net.Conn) { _, _ = c.Write([]byte("HTTP/1.1 200 OK\r\n")) }, 0, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			ours, theirs := tcp(t)
			now := time.Unix(1, 0)
			p := NewPool(Config{IdleTimeout: time.Minute, Now: func() time.Time { return now },
				Dial: func(context.Context) (net.Conn, error) { return ours, nil }})
			defer p.CloseAll()
			c, err := p.dial(t.Context())
			testkit.OK(t, err)
			if tc.fault != nil {
				tc.fault(theirs)
				waitReadable(t, ours)
			}
			p.release(c)
			now = now.Add(tc.idle)
			w := p.Borrow(true)
			if got := w != nil; got != tc.taken {
				t.Errorf("Borrow returned a connection: %v, want %v", got, tc.taken)
			}
			if w != nil {
				w.Drop()
			}
			if len(p.live) != 0 {
				t.Errorf("the pool still has %d connections, want the rejected one closed", len(p.live))
			}
		})
	}
}
