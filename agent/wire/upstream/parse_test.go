package upstream

import (
	"net/http"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

const crlf = "\r\n"

func TestValidResponsesAreParsedAndConnectionIsReusedOnlyIfSafe(t *testing.T) {
	many := func(n int) string { return strings.Repeat("A: b\r\n", n) }
	for _, tc := range []struct {
		name, method, answer string
		status               int
		reason, body         string
		length               int64
		header               http.Header
		trailer              http.Header
		reused               bool
	}{
		{name: "content length", answer: ok2, status: 200, reason: "OK", body: "ok", length: 2,
			header: http.Header{"Content-Length": {"2"}}, reused: true},
		{name: "empty body", answer: "HTTP/1.1 200 \r\nContent-Length: 0\r\n\r\n", status: 200, reused: true,
			header: http.Header{"Content-Length": {"0"}}},
		{name: "no reason and no space", answer: "HTTP/1.1 404\r\nContent-Length: 1\r\n\r\nx", status: 404, body: "x", length: 1,
			header: http.Header{"Content-Length": {"1"}}, reused: true},
		{name: "until close", answer: "HTTP/1.1 200 OK\r\n\r\nto the end", status: 200, reason: "OK", body: "to the end", length: -1,
			header: http.Header{}},
		{name: "http 1.0", answer: "HTTP/1.0 200 OK\r\nContent-Length: 2\r\n\r\nok", status: 200, reason: "OK", body: "ok", length: 2,
			header: http.Header{"Content-Length": {"2"}}},
		{name: "connection close", answer: "HTTP/1.1 200 OK\r\nConnection: foo, Close\r\nFoo: 1\r\nContent-Length: 2\r\n\r\nok", status: 200,
			reason: "OK", body: "ok", length: 2, header: http.Header{"Content-Length": {"2"}}},
		{name: "chunked", answer: "HTTP/1.1 200 OK\r\nTransfer-Encoding: Chunked\r\n\r\n2\r\nab\r\n00A;x=\"y\"\r\n0123456789\r\n0\r\n\r\n",
			status: 200, reason: "OK", body: "ab0123456789", length: -1, header: http.Header{}, reused: true},
		{name: "trailers",
			answer: "HTTP/1.1 200 OK\r\nTrailer: Sum\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n0\r\nsum: 7\r\nSum:8 \r\n\r\n",
			status: 200, reason: "OK", body: "a", length: -1, header: http.Header{"Trailer": {"Sum"}},
			trailer: http.Header{"Sum": {"7", "8"}}, reused: true},
		{name: "head", method: "HEAD", answer: "HTTP/1.1 200 OK\r\nContent-Length: 7\r\n\r\n", status: 200, reason: "OK", length: 7,
			header: http.Header{"Content-Length": {"7"}}, reused: true},
		{name: "head chunked", method: "HEAD", answer: "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n", status: 200, reason: "OK",
			length: -1, header: http.Header{}, reused: true},
		{name: "not modified", answer: "HTTP/1.1 304 Not Modified\r\nContent-Length: 7\r\n\r\n", status: 304, reason: "Not Modified",
			length: 7, header: http.Header{"Content-Length": {"7"}}, reused: true},
		{name: "no content", answer: "HTTP/1.1 204 No Content\r\n\r\n", status: 204, reason: "No Content", header: http.Header{}, reused: true},
		{name: "no content that announces some", answer: "HTTP/1.1 204 No Content\r\nContent-Length: 3\r\n\r\n", status: 204,
			reason: "No Content", header: http.Header{"Content-Length": {"3"}}},
		{name: "repeated equal lengths", answer: "HTTP/1.1 200 OK\r\nContent-Length: 2\r\ncontent-length: 2\r\n\r\nok", status: 200,
			reason: "OK", body: "ok", length: 2, header: http.Header{"Content-Length": {"2"}}, reused: true},
		{name: "chunked is announced twice", status: 200, reason: "OK", body: "ok", length: -1, header: http.Header{},
			answer: "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\ntransfer-encoding: Chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n"},
		{name: "stray bytes behind", answer: ok2 + "HTTP/1.1 200 OK\r\n", status: 200, reason: "OK", body: "ok", length: 2,
			header: http.Header{"Content-Length": {"2"}}},
		{name: "bare line feeds", answer: "HTTP/1.1 200 OK\nA: b\nContent-Length: 2\n\nok", status: 200, reason: "OK", body: "ok", length: 2,
			header: http.Header{"A": {"b"}, "Content-Length": {"2"}}, reused: true},
		{name: "odd status", answer: "HTTP/1.1 999 Denied\r\nContent-Length: 2\r\n\r\nok", status: 999, reason: "Denied", body: "ok", length: 2,
			header: http.Header{"Content-Length": {"2"}}, reused: true},
		{name: "control characters", answer: "HTTP/1.1 200 OK\r\nA: \x01b\x7f\r\nContent-Length: 2\r\n\r\nok", status: 200, reason: "OK",
			body: "ok", length: 2,
			header: http.Header{"A": {"\x01b\x7f"}, "Content-Length": {"2"}}, reused: true},
		{name: "length with coding",
			answer: "HTTP/1.1 200 OK\r\nContent-Length: 7\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n", status: 200,
			reason: "OK", body: "ok", length: -1, header: http.Header{}},
		{name: "coding in 1.0",
			answer: "HTTP/1.0 200 OK\r\nConnection: keep-alive\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n", status: 200,
			reason: "OK", body: "ok", length: -1, header: http.Header{}},
		{name: "padded chunks with bare line feeds",
			answer: "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1  \r\no\r\n1 \t\nk\n0 \r\n\r\n", status: 200,
			reason: "OK", body: "ok", length: -1, header: http.Header{}, reused: true},
		{name: "framing in the trailer",
			answer: "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n0\r\nContent-Length: 5\r\n\r\n", status: 200,
			reason: "OK", length: -1, header: http.Header{}, reused: true},
		{name: "field values", answer: "HTTP/1.1 200 OK\r\nA:\t x\t y \r\na:\r\nB: \xe4\r\nContent-Length: 0\r\n\r\n", status: 200, reason: "OK",
			header: http.Header{"A": {"x\t y", ""}, "B": {"\xe4"}, "Content-Length": {"0"}}, reused: true},
		{name: "hop by hop fields", answer: "HTTP/1.1 200 OK\r\nConnection: keep-alive, x-hop\r\nKeep-Alive: timeout=5\r\nX-Hop: 1\r\n" +
			"Proxy-Authenticate: Basic\r\nUpgrade: h2c\r\nContent-Length: 0\r\n\r\n", status: 200, reason: "OK",
			header: http.Header{"Content-Length": {"0"}}, reused: true},
		{name: "most fields", answer: "HTTP/1.1 200 OK\r\n" + many(maxFields-1) + "Content-Length: 0\r\n\r\n", status: 200, reason: "OK",
			header: http.Header{"A": strings.Split(strings.Repeat("b ", maxFields-2)+"b", " "), "Content-Length": {"0"}}, reused: true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withEngine(t, Config{}, func(l *engineConn) {
				if l.request() != nil {
					l.say(tc.answer)
				}
				if tc.reused {
					l.drain()
				}
			}, func(l *poolWithEngine) {
				r := get()
				if tc.method != "" {
					r.Method = tc.method
				}
				resp := l.mustDo(r, tc.status, tc.body)
				if d := cmp.Diff(tc.header, resp.Header); d != "" {
					t.Errorf("Header (-want +got):\n%s", d)
				}
				if d := cmp.Diff(tc.trailer, resp.Trailer); d != "" {
					t.Errorf("Trailer (-want +got):\n%s", d)
				}
				if resp.ContentLength != tc.length || resp.Reason != tc.reason {
					t.Errorf("length %d, reason %q; want %d, %q", resp.ContentLength, resp.Reason, tc.length, tc.reason)
				}
				if got := l.pool.Idle() == 1; got != tc.reused {
					t.Errorf("connection kept: %v, want %v", got, tc.reused)
				}
			})
		})
	}
}

func TestInvalidResponseFailsAndClosesConnection(t *testing.T) {
	head := "HTTP/1.1 200 OK" + crlf
	chunks := head + "Transfer-Encoding: chunked" + crlf + crlf
	for _, tc := range []struct{ name, answer, reason string }{
		{"not http", "SSH-2.0-OpenSSH_9.2\r\n\r\n", "status line has no valid HTTP version"},
		{"http 2", "HTTP/2.0 200 OK\r\n\r\n", "version is neither HTTP/1.0 nor HTTP/1.1"},
		{"leading empty line", crlf + ok2, "status line has no valid HTTP version"},
		{"status letters", "HTTP/1.1 2x0 OK\r\n\r\n", "missing or invalid status code"},
		{"status too low", "HTTP/1.1 099 Low\r\n\r\n", "missing or invalid status code"},
		{"status of four digits", "HTTP/1.1 2000 OK\r\n\r\n", "missing or invalid status code"},
		{"control in reason", "HTTP/1.1 200 O\x00K\r\n\r\n", "NUL in a reason phrase"},
		{"carriage return in value", head + "A: b\rc\r\n\r\n", "bare CR in a header value"},
		{"nul in value", head + "A: b\x00\r\n\r\n", "NUL in a header value"},
		{"folded line", head + "A: b\r\n c\r\n\r\n", "folded line"},
		{"no colon", head + "A\r\n\r\n", "character that is not allowed in a header name"},
		{"space before colon", head + "A : b\r\n\r\n", "white space in or after a header name"},
		{"empty name", head + ": b\r\n\r\n", "header without a name"},
		{"too many headers", head + strings.Repeat("A: b\r\n", maxFields+1) + crlf, "too many headers"},
		{"too long", head + "A: " + strings.Repeat("x", maxHead) + crlf + crlf, "the header section is too large"},
		{"differing lengths", head + "Content-Length: 2\r\nContent-Length: 3\r\n\r\nok!", "Content-Lengths differ"},
		{"list of lengths", head + "Content-Length: 2, 2\r\n\r\nok", "Content-Length is not a number"},
		{"signed length", head + "Content-Length: +2\r\n\r\nok", "Content-Length is not a number"},
		{"empty length", head + "Content-Length:\r\n\r\nok", "Content-Length is empty"},
		{"huge length", head + "Content-Length: 9999999999999999999\r\n\r\nok", "Content-Length is too large"},
		{"other coding", head + "Transfer-Encoding: gzip, chunked\r\n\r\n", "Transfer-Encoding is not supported"},
		{"coding twice", head + "Transfer-Encoding: chunked\r\nTransfer-Encoding: gzip\r\n\r\n", "Transfer-Encoding is repeated"},
		{"announced framing trailer", head + "Trailer: x, content-length\r\nTransfer-Encoding: chunked\r\n\r\n", "Trailer announces a framing header"},
		{"unasked upgrade", "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n", "unexpected 101 Switching Protocols"},
		{"informational with a body", "HTTP/1.1 103 Early Hints\r\nContent-Length: 4\r\n\r\n", "interim response with a body"},
		{"endless informational", strings.Repeat("HTTP/1.1 102 Processing\r\n\r\n", maxInformational+1), "too many interim (1xx) responses"},
		{"chunk size", chunks + "x\r\n", "missing chunk size"},
		{"empty chunk line", chunks + "\r\n", "missing chunk size"},
		{"chunk size prefix", chunks + "0x2\r\nab\r\n", "character that is not allowed in a chunk size"},
		{"chunk size huge", chunks + "1000000000000000\r\n", "chunk size is too large"},
		{"chunk extension bare", chunks + "2;a\rb\r\nab\r\n", "bare CR after a chunk size"},
		{"chunk extension long", chunks + "2;" + strings.Repeat("a", readerSize) + "\r\nab\r\n", "chunk extensions are too large"},
		{"chunk extensions many", chunks + strings.Repeat("1;"+strings.Repeat("a", 4000)+"\r\na\r\n", 3), "chunk extensions are too large"},
		{"chunk data too long", chunks + "2\r\nabc\r\n", "chunk is longer than its size"},
		{"trailer too long", chunks + "0\r\nA: " + strings.Repeat("x", maxTrailer) + "\r\n\r\n", "the trailer section is too large"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withEngine(t, Config{}, func(l *engineConn) { speaking(tc.answer)(l); l.drain() }, func(l *poolWithEngine) {
				_, _, err := l.do(get())
				if got := isErr[*BadAnswerError](l.T, err); got.Reason != tc.reason {
					t.Errorf("reason %q, want %q", got.Reason, tc.reason)
				}
				if l.pool.Idle() != 0 || len(l.pool.live) != 0 {
					t.Error("the pool still has the connection, want it closed")
				}
			})
		})
	}
}
