package http1

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

// browserHead is what a browser sends for a page, of about 500 bytes.
const browserHead = "GET /app/sheet/7d0f?lang=en&select=Region%20A HTTP/1.1\r\n" +
	"Host: bi.example.org\r\n" +
	"User-Agent: Mozilla/5.0 (Windows NT 10.0; Win64; x64; rv:128.0) Gecko/20100101 Firefox/128.0\r\n" +
	"Accept: text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8\r\n" +
	"Accept-Language: en-US,en;q=0.5\r\n" +
	"Accept-Encoding: gzip, deflate, br, zstd\r\n" +
	"Connection: keep-alive\r\n" +
	"Cookie: usher=Zm9vYmFyYmF6cXV4Zm9vYmFyYmF6cXV4Zm9vYmFyYmF6cXV4\r\n" +
	"Upgrade-Insecure-Requests: 1\r\n" +
	"Sec-Fetch-Dest: document\r\n" +
	"\r\n"

// BenchmarkReader reads a request with a body of 1 KiB through a Reader, without system calls.
func BenchmarkReader(b *testing.B) {
	in := browserHead + post + "Content-Length: 1024\r\n\r\n" + strings.Repeat("x", 1024)
	r := NewReader(&scriptedConn{in: in, step: len(in), loop: true}, NewBuffers(Limits{}))
	b.ReportAllocs()
	for b.Loop() {
		_, err := r.ReadRequest()
		testkit.OK(b, err)
		_, err = readPieces(r)
		testkit.OK(b, err)
	}
}

// BenchmarkChunked decodes 64 KiB in chunks of 4 KiB.
func BenchmarkChunked(b *testing.B) {
	var in []byte
	for range 16 {
		in = AppendChunk(in, make([]byte, 4096))
	}
	in = AppendEnd(AppendLastChunk(in))
	var body Body
	b.ReportAllocs()
	for b.Loop() {
		body.Start(Framing{Kind: Chunked}, Limits{})
		for at := 0; !body.Done(); {
			skip, data, err := body.Next(in[at:])
			testkit.OK(b, err)
			at += skip + data
		}
	}
}

func BenchmarkRequest(b *testing.B) {
	head := []byte(browserHead)
	b.Run("http1", func(b *testing.B) {
		var r Request
		l := Limits{}.withDefaults()
		b.SetBytes(int64(len(head)))
		b.ReportAllocs()
		for b.Loop() {
			r.Reset()
			if n, err := r.parse(head, l); n != len(head) || err != nil {
				b.Fatalf("parse = %d, %v; want %d", n, err, len(head))
			}
		}
	})
	b.Run("net-http", func(b *testing.B) {
		src := bytes.NewReader(head)
		br := bufio.NewReader(src)
		b.SetBytes(int64(len(head)))
		b.ReportAllocs()
		for b.Loop() {
			src.Reset(head)
			br.Reset(src)
			_, err := http.ReadRequest(br)
			testkit.OK(b, err)
		}
	})
}

func TestParsingAndWritingAllocateNothing(t *testing.T) {
	head := []byte(browserHead)
	var q Request
	answer := []byte("HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nConnection: keep-alive\r\nContent-Length: 5\r\n\r\n")
	var p Response
	var b Body
	chunks := []byte("5;x=y\r\nhello\r\n0\r\n\r\n")
	requests := browserHead + post + "Transfer-Encoding: chunked\r\n\r\n" + string(chunks)
	r := NewReader(&scriptedConn{in: requests, step: 1000, loop: true}, NewBuffers(Limits{}))
	large := NewReader(&scriptedConn{in: get + "X: " + strings.Repeat("x", 20<<10) + "\r\n\r\n", step: 4000, loop: true},
		NewBuffers(Limits{}))
	out := make([]byte, 0, 4096)
	var err error
	read := func(r *Reader) {
		if _, err = r.ReadRequest(); err == nil {
			_, err = readPieces(r)
		}
	}
	for _, c := range []struct {
		name string
		work func()
	}{
		{"request", func() { q.Reset(); _, err = q.Parse(head, Limits{}) }},
		{"look-up", func() { _, _ = q.Get("cookie"); _ = q.Find("x-not-there", 0); _ = q.HopByHop(6) }},
		{"response", func() { p.Reset(); _, err = p.Parse(answer, Limits{}) }},
		{"chunks", func() {
			b.Start(Framing{Kind: Chunked}, Limits{})
			for at := 0; !b.Done() && err == nil; {
				var skip, data int
				skip, data, err = b.Next(chunks[at:])
				at += skip + data
			}
		}},
		{"reader", func() { read(r); read(r) }},
		{"reader of large heads", func() { read(large) }},
		{"writing", func() {
			out = AppendRequestLine(out[:0], &q)
			for i := range q.Len() {
				out = q.AppendTo(out, i)
			}
			out, err = AppendField(out, "X-Forwarded-For", q.Host)
			out, err = AppendStatusLine(AppendEnd(out), 200, "OK")
			out = AppendLastChunk(AppendChunk(AppendLength(out, 5), chunks))
		}},
	} {
		if testtier.Race && strings.HasPrefix(c.name, "reader") {
			continue
		}
		if n := testing.AllocsPerRun(200, c.work); n != 0 || err != nil {
			t.Errorf("%s: %v allocations, %v; want none", c.name, n, err)
		}
	}
}

// readPieces reads the body and returns its length.
func readPieces(r *Reader) (n int, err error) {
	for {
		p, err := r.ReadBody()
		if n += len(p); err != nil {
			if errors.Is(err, io.EOF) {
				err = nil
			}
			return n, err
		}
	}
}
