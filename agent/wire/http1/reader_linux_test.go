package http1

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/transport/rawio"
)

// unixPair returns two connected Unix sockets, between which data, closes and resets arrive without delay.
func unixPair(t *testing.T) (here, there net.Conn) {
	t.Helper()
	fds, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM, 0)
	testkit.OK(t, err)
	var ends [2]net.Conn
	for i, fd := range fds {
		f := os.NewFile(uintptr(fd), "socket")
		ends[i], err = net.FileConn(f)
		f.Close()
		testkit.OK(t, err)
		t.Cleanup(func() { ends[i].Close() })
	}
	return ends[0], ends[1]
}

func send(t *testing.T, to net.Conn, what string) {
	t.Helper()
	_, err := io.WriteString(to, what)
	testkit.OK(t, err)
}

// answerOf returns head followed by enough body bytes to make size bytes in total.
func answerOf(size int, head string) string {
	return head + strings.Repeat("x", size-len(head))
}

const (
	untilClose = "HTTP/1.1 200 OK\r\n\r\n"
	oneChunk   = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nffff\r\n"
)

// readThere reads the available part of a body without blocking.
func readThere(t *testing.T, r *Reader) (body string) {
	t.Helper()
	for {
		p, err := r.TryBody()
		testkit.OK(t, err)
		if body += string(p); p == nil && !r.ReadAvailable() {
			return body
		}
	}
}

func TestReadAvailableReadsReceivedBytesWithoutBlocking(t *testing.T) {
	chunked := "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
	var want strings.Builder
	for i := range 50 {
		piece := strings.Repeat(fmt.Sprintf("%d,", i), 300)
		chunked += fmt.Sprintf("%x\r\n%s\r\n", len(piece), piece)
		want.WriteString(piece)
	}
	here, there := unixPair(t)
	r := NewReader(here, NewBuffers(Limits{}))
	send(t, there, chunked)
	_, err := r.ReadResponse([]byte("GET"))
	testkit.OK(t, err)
	if got := readThere(t, r); got != want.String() {
		t.Fatalf("read %d bytes, want exactly the %d that were sent", len(got), want.Len())
	}
	send(t, there, "3\r\nend\r\n0\r\n\r\n")
	if r.ReadAvailable() {
		t.Error("ReadAvailable after a short read = true, want false without a system call")
	}
	if rest, err := readAll(r); rest != "end" || err != nil {
		t.Errorf("the rest of the body = %q, %v; want end", rest, err)
	}
	if send(t, there, "HTTP/1.1 200 OK\r\n\r\n"); r.ReadAvailable() {
		t.Error("ReadAvailable after the body = true, want false although the next response has arrived")
	}
}

// After a response that fills the buffer, ReadAvailable reads again and finds how the connection
// has ended. The system reports a reset only once: if that were lost, half a response would pass
// for a complete one.
func TestReadAvailableKeepsCloseOrResetForNextRead(t *testing.T) {
	for _, c := range []struct {
		name, head string
		reset      bool
		want       error
	}{
		{"closed", untilClose, false, io.EOF},
		{"closed in a chunk", oneChunk, false, io.ErrUnexpectedEOF},
		{"reset", untilClose, true, syscall.ECONNRESET},
		{"reset in a chunk", oneChunk, true, syscall.ECONNRESET},
	} {
		here, there := unixPair(t)
		r := NewReader(here, NewBuffers(Limits{}))
		send(t, there, answerOf(smallBuffer, c.head))
		if c.reset {
			send(t, here, "what nobody reads")
		}
		there.Close()
		_, err := r.ReadResponse([]byte("GET"))
		testkit.OK(t, err)
		if body := readThere(t, r); len(body) != smallBuffer-len(c.head) || r.full {
			t.Errorf("%s: read %d bytes with full = %v, want %d and false", c.name, len(body), r.full, smallBuffer-len(c.head))
		}
		if _, err := r.ReadBody(); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", c.name, err, c.want)
		}
		r.Release()
		if err := r.Wait(); err != io.EOF { // A released Reader behaves like a new one.
			t.Errorf("%s: Wait after Release = %v, want io.EOF", c.name, err)
		}
	}
}

func TestReadAvailableLosesNothingAfterDeadline(t *testing.T) {
	here, there := unixPair(t)
	r := NewReader(here, NewBuffers(Limits{}))
	send(t, there, answerOf(smallBuffer, untilClose))
	_, err := r.ReadResponse([]byte("GET"))
	testkit.OK(t, err)
	_ = here.SetReadDeadline(time.Unix(1, 0))
	readThere(t, r)
	if _, err := r.ReadBody(); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("ReadBody = %v, want a timeout", err)
	}
	_ = here.SetReadDeadline(time.Time{})
	send(t, there, "more")
	if p, err := r.ReadBody(); string(p) != "more" || err != nil {
		t.Errorf("ReadBody after the timeout = %q, %v; want more", p, err)
	}
}

func TestReadAvailableReadsNothingAfterRelease(t *testing.T) {
	here, there := unixPair(t)
	r := NewReader(here, NewBuffers(Limits{}))
	send(t, there, answerOf(smallBuffer, untilClose)+"more")
	_, err := r.ReadResponse([]byte("GET"))
	testkit.OK(t, err)
	if r.Release(); r.ReadAvailable() {
		t.Error("ReadAvailable after Release = true, want false")
	}
}

func TestReadAvailableLosesNoDataOnNonSocketConnection(t *testing.T) {
	r := NewReader(&scriptedConn{in: answerOf(3*smallBuffer, untilClose), step: 1 << 20}, NewBuffers(Limits{}))
	_, err := r.ReadResponse([]byte("GET"))
	testkit.OK(t, err)
	body := readThere(t, r)
	rest, err := readAll(r)
	if n := len(untilClose) + len(body) + len(rest); n != 3*smallBuffer || err != nil {
		t.Errorf("read %d bytes, %v; want %d", n, err, 3*smallBuffer)
	}
}

func TestWaitYieldsProcessorLessOftenWhileDataArrivesLate(t *testing.T) {
	here, there := unixPair(t)
	r := NewReader(here, NewBuffers(Limits{}))
	next := func(late bool) rawio.YieldBackoff {
		t.Helper()
		attempt := r.direct.attempt
		defer func() { r.direct.attempt = attempt }()
		if late {
			r.direct.attempt = func(fd uintptr) bool {
				done := attempt(fd)
				if !done {
					send(t, there, get+"\r\n")
				}
				return done
			}
		} else {
			send(t, there, get+"\r\n")
		}
		_, err := r.ReadRequest()
		testkit.OK(t, err)
		return r.yield
	}
	var want rawio.YieldBackoff
	for i, late := range []bool{false, true, true, true, false, false, false, false} {
		if want.ShouldYield() {
			want.Record(!late)
		}
		if got := next(late); got != want {
			t.Errorf("wait %d: %v, want %v", i, got, want)
		}
	}
}

// On a single processor, a goroutine is about to write a request when the Reader starts to wait for one. The Reader yields to that
// goroutine, so its first read should often find the request already there.
func TestWaitYieldsToWriterBeforeFirstRead(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	here, there := unixPair(t)
	r := NewReader(here, NewBuffers(Limits{}))
	const rounds = 100
	inTime := 0
	for range rounds {
		r.yield = rawio.YieldBackoff{}
		go func() { _, _ = io.WriteString(there, get+"\r\n") }()
		_, err := r.ReadRequest()
		testkit.OK(t, err)
		if r.direct.tries == 1 {
			inTime++
		}
	}
	if inTime < rounds/4 { // The threshold is low, because Go's scheduler does not always run the writer when the reader yields.
		t.Errorf("%d of %d messages had arrived at the first read, want at least a quarter", inTime, rounds)
	}
}
