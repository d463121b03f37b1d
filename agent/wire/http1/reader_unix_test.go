//go:build unix

package http1

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func tcpPair(t *testing.T) (here, there net.Conn) {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	testkit.OK(t, err)
	defer ln.Close()
	there, err = net.Dial("tcp", ln.Addr().String())
	testkit.OK(t, err)
	here, err = ln.Accept()
	testkit.OK(t, err)
	t.Cleanup(func() { here.Close(); there.Close() })
	return here, there
}

// A Reader waits on the socket's descriptor, and holds no buffer while there is nothing to read.
func TestIdleSocketHoldsNoBuffer(t *testing.T) {
	here, there := tcpPair(t)
	r := NewReader(here, NewBuffers(Limits{}))
	if r.direct.raw == nil {
		t.Fatal("the Reader waits by reading a byte, want it to use the descriptor")
	}
	_ = r.direct.raw.Control(func(fd uintptr) {
		n := testing.AllocsPerRun(100, func() {
			if r.attempt(fd) || r.b != nil {
				t.Error("an attempt without data finished or kept a buffer, want neither")
			}
		})
		if n != 0 {
			t.Errorf("an attempt without data allocates %v times, want 0", n)
		}
	})
	_ = here.SetReadDeadline(time.Unix(1, 0))
	if err := r.Wait(); !errors.Is(err, os.ErrDeadlineExceeded) || r.b != nil {
		t.Errorf("Wait = %v, buffer held %v; want a timeout and no buffer", err, r.b != nil)
	}
	_ = here.SetReadDeadline(time.Time{})
	_, err := io.WriteString(there, get+"\r\n")
	testkit.OK(t, err)
	if err := r.Wait(); err != nil || r.b == nil {
		t.Fatalf("Wait after a request = %v, want nil and a buffer", err)
	}
	if q, err := r.ReadRequest(); err != nil || string(q.Host) != "a" {
		t.Fatalf("ReadRequest = %v, want the request for host a", err)
	}
	there.Close()
	if err := r.Wait(); err != io.EOF || r.b != nil {
		t.Errorf("Wait after the peer's close = %v, buffer held %v; want io.EOF and no buffer", err, r.b != nil)
	}
	here.Close()
	if err := r.Wait(); !errors.Is(err, net.ErrClosed) {
		t.Errorf("Wait after Close = %v, want net.ErrClosed", err)
	}
}

// A wrapper of a socket may return different bytes than the socket.
func TestWrappedSocketIsReadThroughItsWrapper(t *testing.T) {
	here, _ := tcpPair(t)
	type wrapped struct{ *net.TCPConn }
	if r := NewReader(wrapped{here.(*net.TCPConn)}, NewBuffers(Limits{})); r.direct.raw != nil {
		t.Error("the Reader uses the descriptor, want it to read through the wrapper")
	}
}

// After a large response, the next one is read into a large buffer, but by at most maxSpareLarge Readers at a time.
func TestLargeResponseMakesNextReadUseLargeBuffer(t *testing.T) {
	here, there := tcpPair(t)
	pool := NewBuffers(Limits{})
	r := NewReader(here, pool)
	answer := func(size int) (first int) {
		t.Helper()
		text := fmt.Appendf(nil, "HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n", size)
		_, err := there.Write(append(text, make([]byte, size)...))
		testkit.OK(t, err)
		_, err = r.ReadResponse([]byte("GET"))
		testkit.OK(t, err)
		first = len(r.Buffered())
		for !r.BodyDone() {
			_, err := r.ReadBody()
			testkit.OK(t, err)
		}
		return first
	}
	const large = largeBody // Including the headers, this fits in one loopback packet.
	for i, c := range []struct {
		size, first int
		others      int32 // other Readers that hold a large buffer
	}{
		{large, smallBuffer, 0},
		{large, large, maxSpareLarge - 1},
		{large, smallBuffer, maxSpareLarge},
		{1, 1, 0},
		{large, smallBuffer, 0},
	} {
		pool.spareLarge.Store(c.others)
		if first := answer(c.size); first > c.first || first < c.first-100 {
			t.Errorf("response %d: %d bytes of %d came with the head, want %d", i, first, c.size, c.first)
		}
		if r.Release(); pool.spareLarge.Load() != c.others {
			t.Errorf("response %d: %d large buffers are in use after Release, want %d", i, pool.spareLarge.Load(), c.others)
		}
	}
}
