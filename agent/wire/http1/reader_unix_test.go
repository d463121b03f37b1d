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
)

func tcpPair(t *testing.T) (here, there net.Conn) {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	if there, err = net.Dial("tcp", ln.Addr().String()); err != nil {
		t.Fatal(err)
	}
	if here, err = ln.Accept(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { here.Close(); there.Close() })
	return here, there
}

// A Reader waits on the socket's descriptor, and holds no buffer while there is nothing to read.
func TestIdleSocketHoldsNoBuffer(t *testing.T) {
	here, there := tcpPair(t)
	r := NewReader(here, NewBuffers(Limits{}))
	if r.direct.raw == nil {
		t.Fatal("the socket is waited for by reading a byte")
	}
	_ = r.direct.raw.Control(func(fd uintptr) {
		n := testing.AllocsPerRun(100, func() {
			if r.attempt(fd) || r.b != nil {
				t.Error("a buffer is held")
			}
		})
		if n != 0 {
			t.Errorf("%v allocations: the buffer was not given back", n)
		}
	})
	_ = here.SetReadDeadline(time.Unix(1, 0))
	if err := r.Wait(); !errors.Is(err, os.ErrDeadlineExceeded) || r.b != nil {
		t.Errorf("%v, buffer held %v", err, r.b != nil)
	}
	_ = here.SetReadDeadline(time.Time{})
	if _, err := io.WriteString(there, get+"\r\n"); err != nil {
		t.Fatal(err)
	}
	if err := r.Wait(); err != nil || r.b == nil {
		t.Fatal(err)
	}
	if q, err := r.ReadRequest(); err != nil || string(q.Host) != "a" {
		t.Fatal(err)
	}
	there.Close()
	if err := r.Wait(); err != io.EOF || r.b != nil {
		t.Errorf("%v, buffer held %v", err, r.b != nil)
	}
	here.Close()
	if err := r.Wait(); !errors.Is(err, net.ErrClosed) {
		t.Error(err)
	}
}

// A wrapper of a socket may return different bytes than the socket.
func TestWrappedSocketIsReadThroughItsWrapper(t *testing.T) {
	here, _ := tcpPair(t)
	type wrapped struct{ *net.TCPConn }
	if r := NewReader(wrapped{here.(*net.TCPConn)}, NewBuffers(Limits{})); r.direct.raw != nil {
		t.Error("the wrapper is passed by")
	}
}

// After a large response, the next one is read into a large buffer, but by at most maxSpareLarge Readers at a time.
func TestLargeAnswersComeWithTheirHead(t *testing.T) {
	here, there := tcpPair(t)
	pool := NewBuffers(Limits{})
	r := NewReader(here, pool)
	answer := func(size int) (first int) {
		t.Helper()
		text := fmt.Appendf(nil, "HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n", size)
		if _, err := there.Write(append(text, make([]byte, size)...)); err != nil {
			t.Fatal(err)
		}
		if _, err := r.ReadResponse([]byte("GET")); err != nil {
			t.Fatal(err)
		}
		first = len(r.Buffered())
		for !r.BodyDone() {
			if _, err := r.ReadBody(); err != nil {
				t.Fatal(err)
			}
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
			t.Errorf("answer %d: %d bytes of %d came with the head, want %d", i, first, c.size, c.first)
		}
		if r.Release(); pool.spareLarge.Load() != c.others {
			t.Errorf("answer %d: the buffer was not given back", i)
		}
	}
}
