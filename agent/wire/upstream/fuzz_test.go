package upstream

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"net/http"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/wire/http1"
)

// read is a response as one parser has read it.
type read struct {
	Status  int
	Header  http.Header
	Body    string
	Trailer http.Header
	Rest    string // what follows on the connection
}

// ours parses a response as an exchange does, without a connection.
func ours(b []byte, method string) (read, error) {
	br := bufio.NewReaderSize(bytes.NewReader(b), readerSize)
	h, _, err := readHead(br, nil, method)
	if err != nil {
		return read{}, err
	}
	x := exchange{plan: h.body, left: h.body.Length, c: &conn{br: br}}
	x.chunks.body.Start(h.body, responseLimits)
	var body bytes.Buffer
	for buf := make([]byte, 100); h.body.Kind != http1.NoBody; {
		n, err := x.readBody(buf)
		body.Write(buf[:n])
		if err == io.EOF {
			break
		}
		if err != nil {
			return read{}, err
		}
	}
	rest, _ := io.ReadAll(br)
	return read{h.status, h.header, body.String(), x.chunks.trailer, string(rest)}, nil
}

func theirs(b []byte, method string) (read, error) {
	br := bufio.NewReader(bytes.NewReader(b))
	resp, err := http.ReadResponse(br, &http.Request{Method: method})
	if err != nil {
		return read{}, err
	}
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return read{}, err
	}
	rest, _ := io.ReadAll(br)
	return read{resp.StatusCode, resp.Header, string(body), resp.Trailer, string(rest)}, nil
}

// FuzzAnswer checks that a response that net/http also accepts is parsed identically. This package accepts more: see http1.
func FuzzAnswer(f *testing.F) {
	for _, s := range []string{ok2, "HTTP/1.0 404\r\nA: b\r\n\r\nxyz", "HTTP/1.1 304 N\r\nContent-Length: 5\r\n\r\nHTTP/1.1 200",
		"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nTrailer: Sum\r\n\r\n2;a=b\r\nab\r\n0\r\nSum: 7\r\n\r\nrest",
		"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nContent-Length: 2\r\nConnection: close\r\n\r\nok",
		"HTTP/1.0 100 \r\nContent-Length:0\r\nContent-Length:00\r\n\r\n",
		"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nContent-Length: 02\r\n\r\nok",
		"HTTP/1.1 204 N\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n"} {
		f.Add([]byte(s), false)
		f.Add([]byte(s), true)
	}
	f.Fuzz(func(t *testing.T, b []byte, head bool) {
		method := http.MethodGet
		if head {
			method = http.MethodHead
		}
		sameAsNetHTTP(t, b, method)
	})
}

// This is like FuzzAnswer, but combines meaningful fragments in ways that a byte-level fuzzer would take long to find.
func TestMutatedResponsesParseAsInNetHTTP(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	pick := func(from []string) string { return from[rng.IntN(len(from))] }
	fragments := []string{"\r\n", "\n", "\r", " ", "\t", ":", ";", ",", "0", "5", "\x00", "\x0b", "a", "+", "-", "0x",
		"chunked", "identity",
		"Content-Length: 2\r\n", "Content-Length: 3\r\n", "Transfer-Encoding: chunked\r\n", "Connection: close\r\n", "Trailer: A\r\n",
		"A: b\r\n", "HTTP/1.1 200 OK\r\n", "HTTP/1.0 200\r\n", "2\r\nab\r\n", "0\r\n\r\n", "A: b\r\n\r\n",
		"\x85", "\xa0", "\"", "204", "304"}
	starts := []string{"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nab", "HTTP/1.0 200 OK\r\nA: b\r\n\r\nab",
		"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n5;x\r\nhello\r\n0\r\nA: b\r\n\r\n",
		"HTTP/1.1 304 N\r\nContent-Length: 2\r\n\r\n"}
	tries, accepted := testtier.Size(5_000, 50_000), 0
	for range tries {
		s := pick(starts)
		for range 1 + rng.IntN(3) {
			at := rng.IntN(len(s) + 1)
			end := at + rng.IntN(min(len(s)-at, 3)+1)
			s = s[:at] + pick(fragments) + s[end:]
		}
		if sameAsNetHTTP(t, []byte(s), pick([]string{"GET", "GET", "HEAD"})) {
			accepted++
		}
	}
	if accepted < tries/10 {
		t.Errorf("%d responses were accepted, want at least %d for a meaningful comparison", accepted, tries/10)
	}
}

// sameAsNetHTTP reports whether both parsers accept a response, and if so checks that their results are equal.
func sameAsNetHTTP(t *testing.T, b []byte, method string) bool {
	t.Helper()
	got, err := ours(b, method)
	var answer *BadAnswerError
	if err != nil {
		if !errors.As(err, &answer) && !errors.Is(err, io.ErrUnexpectedEOF) && !errors.Is(err, io.EOF) {
			t.Fatalf("parsing = %v, want a BadAnswerError or an EOF", err)
		}
		return false
	}
	want, err := theirs(b, method)
	// There is nothing to compare if net/http rejects the input, or ignores its Transfer-Encoding, as it does in HTTP/1.0.
	if err != nil || bytes.HasPrefix(b, []byte("HTTP/1.0")) && got.Header["Transfer-Encoding"] != nil {
		return false
	}
	coded := got.Header["Transfer-Encoding"] != nil
	// net/http removes the headers below and puts announced names into the trailer, so these are left out of the comparison.
	for _, h := range []http.Header{got.Header, want.Header} {
		delete(h, "Transfer-Encoding")
		delete(h, "Trailer")
		delete(h, "Connection") // net/http removes it from HTTP/1.0 responses.
		if coded {
			delete(h, "Content-Length") // net/http keeps an overridden length if there is no body.
		}
	}
	for name, v := range want.Trailer {
		if len(v) == 0 || got.Trailer[name] == nil { // http1 drops forbidden trailers.
			delete(want.Trailer, name)
		}
	}
	if len(want.Trailer) == 0 {
		want.Trailer = nil
	}
	if d := cmp.Diff(want, got); d != "" {
		t.Fatalf("%q is parsed differently (-net/http +upstream):\n%s", b, d)
	}
	return true
}

// FuzzChunks compares the decoding of chunked bodies with net/http, and checks that the size of the reads does not matter.
func FuzzChunks(f *testing.F) {
	for _, s := range []string{
		"0\r\n\r\n", "5\r\nhello\r\n0\r\nA: b\r\n\r\nrest", "A;x\r\n0123456789\r\n00\r\n\r\n", "1 ;x=\"y\"\r\na\r\n0\r\n\r\n",
	} {
		f.Add([]byte(s), 1)
		f.Add([]byte(s), 100)
	}
	const head = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
	f.Fuzz(func(t *testing.T, b []byte, portion int) {
		if portion < 1 || portion > 1<<16 {
			return
		}
		br := bufio.NewReaderSize(bytes.NewReader(b), readerSize)
		var c chunkReader
		c.body.Start(http1.Framing{Kind: http1.Chunked, Loose: true}, responseLimits)
		var body bytes.Buffer
		buf := make([]byte, portion)
		for {
			n, err := c.read(br, buf)
			body.Write(buf[:n])
			if err == io.EOF {
				break
			}
			if err != nil {
				return
			}
		}
		want, err := theirs([]byte(head+string(b)), http.MethodGet)
		if err != nil {
			return // net/http is stricter and rejects bare line feeds, for example, so there is nothing to compare.
		}
		rest, _ := io.ReadAll(br)
		if body.String() != want.Body || string(rest) != want.Rest {
			t.Fatalf("body %q, rest %q, trailer %v; want %+v as in net/http", body.String(), rest, c.trailer, want)
		}
	})
}

// FuzzRequestHead checks that anything that passes validation is written as exactly one request, which net/http parses identically.
func FuzzRequestHead(f *testing.F) {
	f.Add("GET", "/a", "h", "X-A", "b")
	f.Add("POST", "*", "h:80", "a", "b\r\nc: d")
	f.Fuzz(func(t *testing.T, method, target, host, name, value string) {
		r := Request{Method: method, Target: target, Host: host, Header: http.Header{name: {value}}}
		if r.check() != nil {
			return
		}
		b := r.appendHead(nil)
		if n := strings.Count(string(b), "\n"); n != strings.Count(string(b), crlf) || n > 5 {
			t.Fatalf("the request has %d lines: %q, want at most 5, each ending in CRLF", n, b)
		}
		br := bufio.NewReader(bytes.NewReader(b))
		got, err := http.ReadRequest(br)
		if err != nil {
			return // net/http validates URLs and hosts more strictly, so there is nothing to compare.
		}
		if br.Buffered() != 0 || got.Method != method || got.RequestURI != target {
			t.Fatalf("net/http reads %s %q and %d more bytes from %q, want exactly the request",
				got.Method, got.RequestURI, br.Buffered(), b)
		}
		if v := got.Header.Get(name); !framingField(name) && !strings.EqualFold(name, "Trailer") && v != strings.Trim(value, " \t") {
			t.Fatalf("field %q is %q, want %q", name, v, value)
		}
	})
}
