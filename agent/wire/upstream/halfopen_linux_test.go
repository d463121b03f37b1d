package upstream

import (
	"context"
	"net"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// The peer receives the request, and then loses the connection without sending a packet.
func TestKeepAliveProbeDetectsHalfOpenConnection(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	testkit.OK(t, err)
	defer ln.Close()
	var once sync.Once
	forgotten := make(chan error, 1)
	go func() {
		for {
			nc, err := ln.Accept()
			if err != nil {
				return
			}
			go func() {
				defer nc.Close()
				var buf [512]byte
				if _, err := nc.Read(buf[:]); err != nil {
					return
				}
				first := false
				once.Do(func() { first = true })
				if first {
					forgotten <- forget(nc)
					return
				}
				_, _ = nc.Write([]byte("HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"))
			}()
		}
	}()
	pool := NewPool(Config{Dial: func(ctx context.Context) (net.Conn, error) {
		return (&net.Dialer{KeepAlive: -1}).DialContext(ctx, "tcp", ln.Addr().String())
	}})
	defer pool.CloseAll()
	answered := make(chan error, 1)
	go func() {
		resp, err := pool.RoundTrip(t.Context(), get())
		if err == nil {
			err = resp.Body.Close()
		}
		answered <- err
	}()
	if err := <-forgotten; err != nil {
		t.Skipf("a connection cannot be forgotten here: %v", err)
	}
	// The request may not count as waiting yet, so the test checks periodically, as a door does.
	for hang := time.After(2 * time.Minute); ; {
		pool.CheckSilent()
		select {
		case err := <-answered:
			if err == nil {
				t.Error("RoundTrip on a half-open connection succeeded, want an error")
			}
			return
		case <-time.After(10 * time.Millisecond):
		case <-hang:
			t.Fatal("RoundTrip still waits on a half-open connection, want an error")
		}
	}
}

// forget closes a connection without sending a packet (TCP_REPAIR in tcp(7), since Linux 3.5).
func forget(nc net.Conn) error {
	raw, err := nc.(*net.TCPConn).SyscallConn()
	if err != nil {
		return err
	}
	if cerr := raw.Control(func(fd uintptr) {
		err = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_REPAIR, 1)
	}); cerr != nil {
		return cerr
	}
	return err
}
