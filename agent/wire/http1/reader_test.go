package http1

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// scriptedConn is a connection that delivers the same bytes, at most step at a time.
type scriptedConn struct {
	net.Conn
	in   string
	step int
	loop bool // repeat the input forever
	at   int
}

func (s *scriptedConn) Read(p []byte) (int, error) {
	if s.at == len(s.in) {
		if !s.loop {
			return 0, io.EOF
		}
		s.at = 0
	}
	n := copy(p, s.in[s.at:min(len(s.in), s.at+s.step)])
	s.at += n
	return n, nil
}

// readAll reads the body.
func readAll(r *Reader) (string, error) {
	var all strings.Builder
	for {
		p, err := r.ReadBody()
		if errors.Is(err, io.EOF) {
			return all.String(), nil
		}
		if err != nil {
			return all.String(), err
		}
		if len(p) == 0 {
			return "", errors.New("a piece of nothing")
		}
		all.Write(p)
	}
}

func TestPipelinedRequestsAreReadInOrder(t *testing.T) {
	const in = post + "Content-Length: 3\r\n\r\nabc" + get + "\r\n" +
		post + "Transfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n4;x\r\ndefg\r\n0\r\nX: y\r\n\r\n" + get + "Z: 1\r\n\r\n"
	want := []string{`POST "abc" []`, `GET "" []`, `POST "abcdefg" [[X y]]`, `GET "" []`}
	for _, step := range []int{1, 2, 3, 5, 8, 13, 1 << 20} {
		pool := NewBuffers(Limits{})
		r := NewReader(&scriptedConn{in: strings.Repeat(in, 100), step: step}, pool)
		for i := range 100 * len(want) {
			q, err := r.ReadRequest()
			if err != nil {
				t.Fatalf("step %d: ReadRequest %d = %v, want nil", step, i, err)
			}
			body, err := readAll(r)
			if err != nil {
				t.Fatalf("step %d: reading body %d = %v, want nil", step, i, err)
			}
			if got := fmt.Sprintf("%s %q %v", q.Method, body, pairs(r.Trailer())); got != want[i%len(want)] {
				t.Fatalf("step %d: request %d = %s, want %s", step, i, got, want[i%len(want)])
			}
		}
		if _, err := r.ReadRequest(); err != io.EOF || r.b != nil {
			t.Errorf("ReadRequest at the end = %v, buffer held %v; want io.EOF and no buffer", err, r.b != nil)
		}
	}
}

// The head must stay valid while the body passes through the same buffer, whatever its size.
func TestRequestHeadersStayValidWhileBodyIsRead(t *testing.T) {
	data := strings.Repeat("0123456789", 10<<10)
	var chunked strings.Builder
	for i := 0; i < len(data); i += 1000 {
		fmt.Fprintf(&chunked, "%x\r\n%s\r\n", min(1000, len(data)-i), data[i:min(len(data), i+1000)])
	}
	trailer := "0\r\nX-Sum: " + strings.Repeat("z", 4000) + "\r\n\r\n"
	for size := 100; size <= 32<<10; size += 509 {
		for _, kind := range []string{
			"Content-Length: 102400\r\n\r\n" + data, "Transfer-Encoding: chunked\r\n\r\n" + chunked.String() + trailer,
		} {
			first := post + "X: " + strings.Repeat("x", max(0, size-len(post)-40)) + "\r\n" + kind
			pool := NewBuffers(Limits{})
			r := NewReader(&scriptedConn{in: get + "\r\n" + first + get + "\r\n", step: 5000}, pool)
			_, err := r.ReadRequest()
			testkit.OK(t, err)
			q, err := r.ReadRequest()
			if err != nil {
				t.Fatalf("head of %d: ReadRequest = %v, want nil", size, err)
			}
			before := parsedFrom(q, 1)
			v, _ := q.Get("x")
			if string(q.Method) != "POST" || string(q.Path) != "/" || string(q.Host) != "a" || strings.Trim(string(v), "x") != "" {
				t.Fatalf("head of %d: %s %s %s, want POST / a with its header intact", size, q.Method, q.Path, q.Host)
			}
			body, err := readAll(r)
			if err != nil || body != data {
				t.Fatalf("head of %d: the body has %d bytes, %v; want the %d that were sent", size, len(body), err, len(data))
			}
			if diff := cmp.Diff(before, parsedFrom(q, 1)); diff != "" {
				t.Fatalf("head of %d changed while the body was read:\n%s", size, diff)
			}
			if v, _ := r.Trailer().Get("x-sum"); q.Chunked && len(v) != 4000 {
				t.Fatalf("the trailer has %d bytes, want 4000", len(v))
			}
			if _, err = r.ReadRequest(); err != nil {
				t.Fatalf("head of %d: the next ReadRequest = %v, want nil", size, err)
			}
		}
	}
}

// A Reader grows its buffer for a large request and is then released. Its memory must return to the pool without the large buffer, or
// the next Reader would hold that buffer even for a small request.
func TestReleaseDetachesLargeBufferFromPooledBlock(t *testing.T) {
	pool := NewBuffers(Limits{})
	r := NewReader(&scriptedConn{in: get + "X: " + strings.Repeat("x", 20<<10) + "\r\n\r\n", step: 1000}, pool)
	if _, err := r.ReadRequest(); err != nil || r.b.large == nil {
		t.Fatalf("ReadRequest of a large head = %v, want nil and a large buffer", err)
	}
	b := r.b
	if r.Release(); b.large != nil || len(b.buf) != smallBuffer {
		t.Errorf("the released block has %d bytes, want %d", len(b.buf), smallBuffer)
	}
}

func TestTruncatedMessageReturnsErrUnexpectedEOF(t *testing.T) {
	for _, c := range []struct {
		name, in string
		head     error
		body     error
	}{
		{"at once", "", io.EOF, nil},
		{"in the head", "GET / HT", io.ErrUnexpectedEOF, nil},
		{"before the body", post + "Content-Length: 1\r\n\r\n", nil, io.ErrUnexpectedEOF},
		{"in the body", post + "Content-Length: 2\r\n\r\na", nil, io.ErrUnexpectedEOF},
		{"in a chunk", post + "Transfer-Encoding: chunked\r\n\r\n2\r\na", nil, io.ErrUnexpectedEOF},
		{"in a trailer", post + "Transfer-Encoding: chunked\r\n\r\n0\r\nX: y\r\n", nil, io.ErrUnexpectedEOF},
		{"behind the body", post + "Content-Length: 1\r\n\r\na", nil, nil},
	} {
		r := NewReader(&scriptedConn{in: c.in, step: 100}, NewBuffers(Limits{}))
		if _, err := r.ReadRequest(); !errors.Is(err, c.head) {
			t.Errorf("%s: ReadRequest = %v, want %v", c.name, err, c.head)
			continue
		}
		if _, err := readAll(r); !errors.Is(err, c.body) {
			t.Errorf("%s: reading the body = %v, want %v", c.name, err, c.body)
		}
	}
}

func TestConsecutiveResponsesAreFramedByStatusAndMethod(t *testing.T) {
	const in = "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\n" + // the responses to a HEAD
		"HTTP/1.1 204 No Content\r\n\r\nHTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n0\r\n\r\nHTTP/1.1 200 OK\r\n\r\nrest"
	r := NewReader(&scriptedConn{in: in, step: 7}, NewBuffers(Limits{}))
	for i, want := range []string{"100 HEAD ", "200 HEAD ", "204 GET ", "200 GET a", "200 GET rest"} {
		method := strings.Fields(want)[1]
		p, err := r.ReadResponse([]byte(method))
		if err != nil {
			t.Fatalf("ReadResponse %d = %v, want nil", i, err)
		}
		body, err := readAll(r)
		if got := fmt.Sprintf("%d %s %s", p.Status, method, body); err != nil || got != want {
			t.Errorf("response %d = %s, %v; want %s", i, got, err, want)
		}
	}
	if _, err := r.ReadResponse([]byte("GET")); err != io.EOF {
		t.Errorf("ReadResponse at the end = %v, want io.EOF", err)
	}
}

func TestResponseHeadersStayValidWhileBodyIsRead(t *testing.T) {
	value, data := strings.Repeat("x", 5000), strings.Repeat("0123456789", 5000)
	in := "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 Fine\r\nX: " + value + "\r\nContent-Length: 50000\r\n\r\n" + data
	r := NewReader(&scriptedConn{in: in, step: 1 << 20}, NewBuffers(Limits{}))
	_, err := r.ReadResponse([]byte("GET"))
	testkit.OK(t, err)
	p, err := r.ReadResponse([]byte("GET"))
	testkit.OK(t, err)
	body, err := readAll(r)
	if v, _ := p.Get("x"); err != nil || body != data || string(v) != value || string(p.Reason) != "Fine" {
		t.Errorf("reading the body = %v; body intact %v, header intact %v, reason %q; want all intact",
			err, body == data, string(v) == value, p.Reason)
	}
}

func TestUnreadBodyBlocksTheNextRequest(t *testing.T) {
	r := NewReader(&scriptedConn{in: post + "Content-Length: 2\r\n\r\nab" + get + "\r\n", step: 1000}, NewBuffers(Limits{}))
	_, err := r.ReadRequest()
	testkit.OK(t, err)
	if _, err := r.ReadRequest(); !errors.Is(err, ErrUnreadBody) {
		t.Errorf("ReadRequest = %v, want ErrUnreadBody", err)
	}
	if err := r.Wait(); !errors.Is(err, ErrUnreadBody) {
		t.Errorf("Wait = %v, want ErrUnreadBody", err)
	}
	if s, err := readAll(r); s != "ab" || err != nil {
		t.Errorf("the body is %q, %v; want ab", s, err)
	}
	if q, err := r.ReadRequest(); err != nil || string(q.Method) != "GET" {
		t.Errorf("ReadRequest after the body = %v, want the GET", err)
	}
}

func TestBytesAfterUpgradeStayBuffered(t *testing.T) {
	const frames = "\x81\x05hello"
	r := NewReader(&scriptedConn{in: get + "Connection: upgrade\r\nUpgrade: websocket\r\n\r\n" + frames, step: 1000}, NewBuffers(Limits{}))
	if q, err := r.ReadRequest(); err != nil || !q.WebSocket || string(r.Buffered()) != frames {
		t.Errorf("ReadRequest = %v with %q buffered, want a WebSocket request and %q", err, r.Buffered(), frames)
	}
	if r.Release(); r.Buffered() != nil || r.b != nil {
		t.Error("the buffer is held after Release, want it returned")
	}
}

func TestBodyCanBeReadDirectlyFromConnection(t *testing.T) {
	// The Reader reads the first byte alone. Its second read, of len(head)+2 bytes, therefore ends right after "abc".
	const head = post + "Content-Length: 10\r\n\r\n"
	s := &scriptedConn{in: head + "abc" + "defghij" + get + "\r\n", step: len(head) + 2}
	r := NewReader(s, NewBuffers(Limits{}))
	if _, err := r.ReadRequest(); err != nil || r.Remaining() != 0 {
		t.Fatalf("ReadRequest = %v with Remaining %d, want 0 while bytes are buffered", err, r.Remaining())
	}
	if p, err := r.ReadBody(); string(p) != "abc" || err != nil || r.Remaining() != 7 {
		t.Fatalf("ReadBody = %q, %v with Remaining %d; want abc and 7", p, err, r.Remaining())
	}
	s.at += 7
	r.Advance(7)
	if _, err := r.ReadBody(); err != io.EOF {
		t.Errorf("ReadBody after Advance = %v, want io.EOF", err)
	}
	if q, err := r.ReadRequest(); err != nil || string(q.Method) != "GET" {
		t.Errorf("the next ReadRequest = %v, want the GET", err)
	}
}

// An expired deadline loses no bytes, in a head, in a body or between them.
func TestReadResumesAfterATimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		here, there := net.Pipe()
		defer here.Close()
		defer there.Close()
		r := NewReader(here, NewBuffers(Limits{}))
		const in = post + "Transfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\nX: y\r\n\r\n"
		go func() {
			for _, c := range []byte(in) {
				time.Sleep(time.Minute)
				_, _ = there.Write([]byte{c})
			}
		}()
		again := func(read func() error) {
			t.Helper()
			timeouts := 0
			for {
				_ = here.SetReadDeadline(time.Now().Add(25 * time.Second))
				err := read()
				if err == nil {
					break
				}
				if timeouts++; !errors.Is(err, os.ErrDeadlineExceeded) {
					t.Fatalf("read = %v, want a timeout", err)
				}
			}
			if timeouts == 0 {
				t.Error("the read never timed out, want at least one timeout")
			}
		}
		again(func() error {
			err := r.Wait()
			if (r.b == nil) != (err != nil) {
				t.Errorf("Wait = %[2]v with buffer held %[1]v, want a buffer only after success", r.b != nil, err)
			}
			return err
		})
		again(func() error { _, err := r.ReadRequest(); return err })
		body := ""
		again(func() error {
			for {
				p, err := r.ReadBody()
				if body += string(p); errors.Is(err, io.EOF) {
					return nil
				} else if err != nil {
					return err
				}
			}
		})
		if v, _ := r.Trailer().Get("x"); body != "abc" || string(v) != "y" {
			t.Errorf("the body is %q and the trailer %q, want abc and y", body, v)
		}
	})
}

// Slow peers can tie up only a limited amount of memory: beyond maxSpareLarge concurrent bodies, those of unknown length use small
// buffers too.
func TestNumberOfLargeBuffersIsLimited(t *testing.T) {
	const (
		sized      = "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n"
		chunked    = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
		untilClose = "HTTP/1.1 200 OK\r\n\r\n"
	)
	pool := NewBuffers(Limits{})
	begin := func(in string, large bool) *Reader {
		t.Helper()
		r := NewReader(&scriptedConn{in: in + "0\r\n\r\n", step: 1000}, pool)
		_, err := r.ReadResponse([]byte("GET"))
		testkit.OK(t, err)
		if got := len(r.b.buf) > smallBuffer; got != large {
			t.Errorf("%q has a large buffer: %v, with %d in use; want %v", in, got, pool.spareLarge.Load(), large)
		}
		return r
	}
	var all []*Reader
	for i := range maxSpareLarge {
		all = append(all, begin([]string{chunked, untilClose}[i%2], true))
		begin(sized, false)
	}
	for range 3 { // A body that gets no large buffer does not count toward the limit.
		begin(chunked, false)
		begin(untilClose, false)
	}
	all[0].Release()
	if body, err := readAll(all[1]); err != nil || body != "0\r\n\r\n" {
		t.Errorf("the body is %q, %v; want all bytes up to the close", body, err)
	}
	if err := all[1].Wait(); err == nil { // Wait also releases the buffer.
		t.Error("Wait after the connection's end = nil, want an error")
	}
	all = append(all[2:], begin(chunked, true), begin(chunked, true))
	begin(chunked, false)
	for _, r := range all {
		r.Release()
		r.Release()
	}
	for range 10 { // Reuse blocks that once had a large buffer.
		begin(sized, false).Release()
	}
	if n := pool.spareLarge.Load(); n != 0 {
		t.Errorf("%d large buffers count as in use after all were released, want 0", n)
	}
}
