package http1

import (
	"bytes"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
)

// refusal is a request that must be refused.
type refusal struct {
	name, in string
	status   int
	reason   string
}

const (
	get  = "GET / HTTP/1.1\r\nHost: a\r\n"
	post = "POST / HTTP/1.1\r\nHost: a\r\n"
)

func refuse(t *testing.T, cases []refusal) {
	t.Helper()
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			got, err := parseRequest(t, c.in, Limits{})
			switch {
			case err == nil:
				t.Errorf("Parse(%q) = %+v, want %d %s", c.in, got, c.status, c.reason)
			case err.Status != c.status || err.Reason != c.reason:
				t.Errorf("Parse = %d %s, want %d %s", err.Status, err, c.status, c.reason)
			case err.Offset < 0 || err.Offset > int64(len(c.in)):
				t.Errorf("the error is at offset %d, want one within the %d bytes", err.Offset, len(c.in))
			}
		})
	}
}

func TestMalformedRequestLinesAreRejected(t *testing.T) { // RFC 9112 2.2, 2.3, 3
	noVersion, fragment := "request line has no valid HTTP version", "fragment in a target"
	refuse(t, []refusal{
		{"HTTP/0.9", "GET /\r\n\r\n", 400, "request line without a version"},
		{"HTTP/1.2", "GET / HTTP/1.2\r\nHost: a\r\n\r\n", 505, "version is neither HTTP/1.0 nor HTTP/1.1"},
		{"HTTP/0.9 by name", "GET / HTTP/0.9\r\n\r\n", 505, "version is neither HTTP/1.0 nor HTTP/1.1"},
		{"HTTP/2 preface", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", 505, "version is neither HTTP/1.0 nor HTTP/1.1"},
		{"HTTP/2.0", "GET / HTTP/2.0\r\nHost: a\r\n\r\n", 505, "version is neither HTTP/1.0 nor HTTP/1.1"},
		{"HTTP/1.10", "GET / HTTP/1.10\r\nHost: a\r\n\r\n", 400, "request line does not end after the version"},
		{"HTTP/01.1", "GET / HTTP/01.1\r\nHost: a\r\n\r\n", 400, noVersion},
		{"lower-case version", "GET / http/1.1\r\nHost: a\r\n\r\n", 400, noVersion},
		{"no version", "GET / \r\nHost: a\r\n\r\n", 400, noVersion},
		{"four words", "GET / HTTP/1.1 x\r\nHost: a\r\n\r\n", 400, "request line does not end after the version"},
		{"space at the end", "GET / HTTP/1.1 \r\nHost: a\r\n\r\n", 400, "request line does not end after the version"},
		{"two spaces", "GET  / HTTP/1.1\r\nHost: a\r\n\r\n", 400, "missing request target"},
		{"two spaces later", "GET /  HTTP/1.1\r\nHost: a\r\n\r\n", 400, noVersion},
		{"space in the target", "GET /a b HTTP/1.1\r\nHost: a\r\n\r\n", 400, noVersion},
		{"tabs", "GET\t/\tHTTP/1.1\r\nHost: a\r\n\r\n", 400, "character that is not allowed in a method"},
		{"space first", " GET / HTTP/1.1\r\nHost: a\r\n\r\n", 400, "request line does not begin with a method"},
		{"two empty lines first", "\r\n\r\nGET / HTTP/1.1\r\nHost: a\r\n\r\n", 400, "request line does not begin with a method"},
		{"bare LF first", "\nGET / HTTP/1.1\r\nHost: a\r\n\r\n", 400, "request line does not begin with a method"},
		{"bare CR first", "\rGET / HTTP/1.1\r\nHost: a\r\n\r\n", 400, "bare CR before the request line"},
		{"bare LF", "GET / HTTP/1.1\nHost: a\n\n", 400, "bare LF in the request line"},
		{"bare CR", "GET / HTTP/1.1\rHost: a\r\n\r\n", 400, "bare CR in the request line"},
		{"TLS", "\x16\x03\x01\x02\x00\x01\x00\x01\xfc", 400, "request line does not begin with a method"},
		{"NUL in the method", "GE\x00T / HTTP/1.1\r\nHost: a\r\n\r\n", 400, "character that is not allowed in a method"},
		{"no token", "G(T / HTTP/1.1\r\nHost: a\r\n\r\n", 400, "character that is not allowed in a method"},
		{"long method", strings.Repeat("M", 33) + " / HTTP/1.1\r\nHost: a\r\n\r\n", 501, "method is not supported"},
		{"endless method", strings.Repeat("M", 40000), 501, "method is not supported"},
		{"CONNECT", "CONNECT a:1 HTTP/1.1\r\nHost: a:1\r\n\r\n", 405, "method is not allowed"},
		{"CONNECT in origin-form", "CONNECT / HTTP/1.1\r\nHost: a\r\n\r\n", 405, "method is not allowed"},
		{"TRACE", "TRACE / HTTP/1.1\r\nHost: a\r\n\r\n", 405, "method is not allowed"},
		{"asterisk", "GET * HTTP/1.1\r\nHost: a\r\n\r\n", 400, "target does not begin with a slash"},
		{"authority-form", "GET a:80 HTTP/1.1\r\nHost: a:80\r\n\r\n", 400, "target does not begin with a slash"},
		{"relative", "GET a/b HTTP/1.1\r\nHost: a\r\n\r\n", 400, "target does not begin with a slash"},
		{"other scheme", "GET ftp://a/ HTTP/1.1\r\nHost: a\r\n\r\n", 400, "target does not begin with a slash"},
		{"scheme and one slash", "GET http:/a/ HTTP/1.1\r\nHost: a\r\n\r\n", 400, "target does not begin with a slash"},
		{"fragment", "GET /a#b HTTP/1.1\r\nHost: a\r\n\r\n", 400, fragment},
		{"fragment in the query", "GET /a?b#c HTTP/1.1\r\nHost: a\r\n\r\n", 400, fragment},
		{"fragment after an authority", "GET http://a#b/ HTTP/1.1\r\nHost: a\r\n\r\n", 400, fragment},
		{"NUL in the target", "GET /a\x00 HTTP/1.1\r\nHost: a\r\n\r\n", 400, "character that is not allowed in a target"},
		{"DEL in the target", "GET /a\x7f HTTP/1.1\r\nHost: a\r\n\r\n", 400, "character that is not allowed in a target"},
		{"raw UTF-8", "GET /\xc3\xa4 HTTP/1.1\r\nHost: a\r\n\r\n", 400, "character that is not allowed in a target"},
		{"bare LF in the target", "GET /a\nHTTP/1.1\r\nHost: a\r\n\r\n", 400, "request line without a version"},
		{"percent at the end", "GET /a% HTTP/1.1\r\nHost: a\r\n\r\n", 400, "broken percent-encoding in a path"},
		{"percent and one digit", "GET /a%4?b HTTP/1.1\r\nHost: a\r\n\r\n", 400, "broken percent-encoding in a path"},
		{"percent and no digits", "GET /%20%zz HTTP/1.1\r\nHost: a\r\n\r\n", 400, "broken percent-encoding in a path"},
		{"long target", "GET /" + strings.Repeat("a", 8<<10) + " HTTP/1.1\r\nHost: a\r\n\r\n", 414, "target is too long"},
		{"endless target", "GET /" + strings.Repeat("a", 40000), 414, "target is too long"},
	})
}

func TestMissingOrAmbiguousHostIsRejected(t *testing.T) { // RFC 9112 3.2, RFC 9110 4.2, 7.2
	form := "Host is not a host with an optional port"
	with := func(h string) string { return "GET / HTTP/1.1\r\n" + h + "\r\n\r\n" }
	refuse(t, []refusal{
		{"missing", "GET / HTTP/1.1\r\nX: a\r\n\r\n", 400, "Host is missing"},
		{"no fields", "GET / HTTP/1.1\r\n\r\n", 400, "Host is missing"},
		{"repeated", with("Host: a\r\nHost: b"), 400, "Host is repeated"},
		{"repeated, the same", with("Host: a\r\nhOST: a"), 400, "Host is repeated"},
		{"repeated in HTTP/1.0", "GET / HTTP/1.0\r\nHost: a\r\nHost: a\r\n\r\n", 400, "Host is repeated"},
		{"empty", with("Host:"), 400, form},
		{"blank", with("Host:  \t "), 400, form},
		{"userinfo", with("Host: u@a"), 400, form},
		{"userinfo with a password", with("Host: u:p@a"), 400, form},
		{"list", with("Host: a, b"), 400, form},
		{"space", with("Host: a b"), 400, form},
		{"path", with("Host: a/b"), 400, form},
		{"backslash", with(`Host: a\b`), 400, form},
		{"query", with("Host: a?b"), 400, form},
		{"URL", with("Host: http://a"), 400, form},
		{"percent", with("Host: %61"), 400, form},
		{"not ASCII", with("Host: \xc3\xa4"), 400, form},
		{"port alone", with("Host: :80"), 400, form},
		{"port of letters", with("Host: a:b"), 400, form},
		{"port with a sign", with("Host: a:+80"), 400, form},
		{"port too large", with("Host: a:65536"), 400, form},
		{"two ports", with("Host: a:80:80"), 400, form},
		{"IPv6 without brackets", with("Host: ::1"), 400, form},
		{"open bracket", with("Host: [::1"), 400, form},
		{"bracketed name", with("Host: [a]"), 400, form},
		{"bracketed IPv4", with("Host: [127.0.0.1]"), 400, form},
		{"zone", with("Host: [fe80::1%25eth0]"), 400, form},
		{"behind the bracket", with("Host: [::1]x"), 400, form},
		{"absolute-form of another host", "GET http://b/ HTTP/1.1\r\nHost: a\r\n\r\n", 400, "the target's host differs from Host"},
		{"absolute-form with another port", "GET http://a:80/ HTTP/1.1\r\nHost: a\r\n\r\n", 400, "the target's host differs from Host"},
		{"absolute-form with userinfo", "GET http://u@a/ HTTP/1.1\r\nHost: a\r\n\r\n", 400, "the target's host differs from Host"},
		{"absolute-form without authority", "GET http:/// HTTP/1.1\r\nHost: a\r\n\r\n", 400, "the target's host differs from Host"},
		{"absolute-form without Host", "GET http://a/ HTTP/1.0\r\n\r\n", 400, "target in absolute-form without Host"},
		{"absolute-form and the Host missing", "GET http://a/ HTTP/1.1\r\n\r\n", 400, "Host is missing"},
	})
}

func TestMalformedHeaderLinesAreRejected(t *testing.T) { // RFC 9112 2.2, 5, RFC 9110 5.5, 5.6.2
	space := "white space in or after a header name"
	refuse(t, []refusal{
		{"space before the colon", get + "X : y\r\n\r\n", 400, space},
		{"tab before the colon", get + "X\t: y\r\n\r\n", 400, space},
		{"space in a name", get + "X Y: z\r\n\r\n", 400, space},
		{"folded", get + "X: y\r\n z\r\n\r\n", 400, "folded line"},
		{"folded with a tab", get + "X: y\r\n\tz\r\n\r\n", 400, "folded line"},
		{"space before the first field", "GET / HTTP/1.1\r\n Host: a\r\n\r\n", 400, "folded line"},
		{"line of a space", get + " \r\n\r\n", 400, "folded line"},
		{"bare LF after a value", get + "X: y\nZ: z\r\n\r\n", 400, "bare LF in a header value"},
		{"bare LF for the empty line", get + "X: y\r\n\n", 400, "bare LF instead of a header name"},
		{"bare CR in a value", get + "X: y\rz\r\n\r\n", 400, "bare CR in a header value"},
		{"two CRs", get + "X: y\r\r\n\r\n", 400, "bare CR in a header value"},
		{"bare CR for the empty line", get + "\rX: y\r\n\r\n", 400, "bare CR at the beginning of a header line"},
		{"NUL in a value", get + "X: y\x00z\r\n\r\n", 400, "NUL in a header value"},
		{"NUL in a name", get + "X\x00: y\r\n\r\n", 400, "character that is not allowed in a header name"},
		{"vertical tab", get + "X: \vy\r\n\r\n", 400, "control character in a header value"},
		{"DEL", get + "X: y\x7f\r\n\r\n", 400, "control character in a header value"},
		{"no name", get + ": y\r\n\r\n", 400, "header without a name"},
		{"no colon", get + "X\r\n\r\n", 400, "character that is not allowed in a header name"},
		{"not ASCII in a name", get + "X\xc3\xa4: y\r\n\r\n", 400, "character that is not allowed in a header name"},
		{"parenthesis in a name", get + "X(): y\r\n\r\n", 400, "character that is not allowed in a header name"},
		{"too many", get + strings.Repeat("X: y\r\n", 100) + "\r\n", 431, "too many headers"},
		{"large", get + "X: " + strings.Repeat("y", 32<<10) + "\r\n\r\n", 431, "the header section is too large"},
		{"large for a byte", get + "X: " + strings.Repeat("y", 32<<10-len(get+"X: \r\n\r\n")+1) + "\r\n\r\n", 431, "the header section is too large"},
		{"endless", get + "X: " + strings.Repeat("y", 64<<10), 431, "the header section is too large"},
	})
}

func TestAmbiguousRequestFramingIsRejected(t *testing.T) { // RFC 9112 6, RFC 9110 8.6, 10.1.1
	const (
		number  = "Content-Length is not a number"
		exactly = "Transfer-Encoding is not exactly chunked"
		both    = "Transfer-Encoding with Content-Length"
	)
	refuse(t, []refusal{
		{"CL.TE", post + "Content-Length: 6\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\nG", 400, both},
		{"TE.CL", post + "Transfer-Encoding: chunked\r\nContent-Length: 4\r\n\r\n5c\r\nGPOST", 400, both},
		{"CL.0 and TE", post + "Content-Length: 0\r\nTransfer-Encoding: chunked\r\n\r\n", 400, both},
		{"TE.TE", post + "Transfer-Encoding: chunked\r\nTransfer-Encoding: cow\r\n\r\n", 400, "Transfer-Encoding is repeated"},
		{"TE twice the same", post + "Transfer-Encoding: chunked\r\nTransfer-encoding: chunked\r\n\r\n", 400, "Transfer-Encoding is repeated"},
		{"TE xchunked", post + "Transfer-Encoding: xchunked\r\n\r\n", 400, exactly},
		{"TE chunked, chunked", post + "Transfer-Encoding: chunked, chunked\r\n\r\n", 400, exactly},
		{"TE chunked, identity", post + "Transfer-Encoding: chunked, identity\r\n\r\n", 400, exactly},
		{"TE gzip, chunked", post + "Transfer-Encoding: gzip, chunked\r\n\r\n", 501, "Transfer-Encoding is not supported"},
		{"TE chunked with a parameter", post + "Transfer-Encoding: chunked;q=1\r\n\r\n", 400, exactly},
		{"TE quoted", post + "Transfer-Encoding: \"chunked\"\r\n\r\n", 400, exactly},
		{"TE comma first", post + "Transfer-Encoding: ,chunked\r\n\r\n", 400, exactly},
		{"TE empty", post + "Transfer-Encoding:\r\n\r\n", 400, exactly},
		{"TE with a vertical tab", post + "Transfer-Encoding: \vchunked\r\n\r\n", 400, "control character in a header value"},
		{"TE with a high byte", post + "Transfer-Encoding: \xa0chunked\r\n\r\n", 400, exactly},
		{"TE folded", post + "Transfer-Encoding:\r\n chunked\r\n\r\n", 400, "folded line"},
		{"TE space before the colon", post + "Transfer-Encoding : chunked\r\n\r\n", 400, "white space in or after a header name"},
		{"TE identity", post + "Transfer-Encoding: identity\r\n\r\n", 400, "Transfer-Encoding is not exactly chunked"},
		{"TE gzip", post + "Transfer-Encoding: gzip\r\n\r\n", 400, "Transfer-Encoding is not exactly chunked"},
		{"TE in HTTP/1.0", "POST / HTTP/1.0\r\nTransfer-Encoding: chunked\r\n\r\n", 400, "Transfer-Encoding in HTTP/1.0"},
		{"CL twice", post + "Content-Length: 4\r\nContent-Length: 5\r\n\r\n", 400, "Content-Length is repeated"},
		{"CL twice the same", post + "Content-Length: 4\r\ncontent-length: 4\r\n\r\n", 400, "Content-Length is repeated"},
		{"CL list", post + "Content-Length: 4, 4\r\n\r\n", 400, number},
		{"CL plus", post + "Content-Length: +4\r\n\r\n", 400, number},
		{"CL minus", post + "Content-Length: -4\r\n\r\n", 400, number},
		{"CL hexadecimal", post + "Content-Length: 0x4\r\n\r\n", 400, number},
		{"CL with a dot", post + "Content-Length: 4.0\r\n\r\n", 400, number},
		{"CL with an exponent", post + "Content-Length: 1e3\r\n\r\n", 400, number},
		{"CL with an underscore", post + "Content-Length: 1_0\r\n\r\n", 400, number},
		{"CL with a space", post + "Content-Length: 4 2\r\n\r\n", 400, number},
		{"CL empty", post + "Content-Length:\r\n\r\n", 400, "Content-Length is empty"},
		{"CL of 2^63", post + "Content-Length: 9223372036854775808\r\n\r\n", 413, "Content-Length is too large"},
		{"CL of 2^64", post + "Content-Length: 18446744073709551616\r\n\r\n", 413, "Content-Length is too large"},
		{"CL of many digits", post + "Content-Length: " + strings.Repeat("9", 100) + "\r\n\r\n", 413, "Content-Length is too large"},
		{"CL of many digits and a letter", post + "Content-Length: " + strings.Repeat("9", 100) + "x\r\n\r\n", 400, number},
		{"Trailer of a length", post + "Transfer-Encoding: chunked\r\nTrailer: X, Content-Length\r\n\r\n", 400, "Trailer announces a framing header"},
		{"Trailer of a coding, in a second line", post + "Transfer-Encoding: chunked\r\nTrailer: X\r\nTrailer: transfer-encoding\r\n\r\n", 400, "Trailer announces a framing header"},
		{"Expect", post + "Content-Length: 4\r\nExpect: the worst\r\n\r\n", 417, "Expect is not 100-continue"},
		{"Expect more", post + "Content-Length: 4\r\nExpect: 100-continue\r\nExpect: more\r\n\r\n", 417, "Expect is not 100-continue"},
		{"Expect a list", post + "Content-Length: 4\r\nExpect: 100-continue, x\r\n\r\n", 417, "Expect is not 100-continue"},
	})
}

func TestValidRequestsAreParsedExactly(t *testing.T) {
	const host = "Host: a\r\n"
	plain := parsedRequest{Method: "GET", Target: "/", Path: "/", Host: "a", Minor: 1, Length: -1, KeepAlive: true}
	cases := []struct {
		name, in string
		change   func(*parsedRequest)
	}{
		{"plain", get + "\r\n", func(*parsedRequest) {}},
		{"empty line first", "\r\n" + get + "\r\n", func(*parsedRequest) {}},
		{"HTTP/1.0 without Host", "GET / HTTP/1.0\r\n\r\n", func(s *parsedRequest) { s.Minor, s.Host, s.KeepAlive = 0, "", false }},
		{"HTTP/1.0 that stays", "GET / HTTP/1.0\r\n" + host + "Connection: Keep-Alive\r\n\r\n", func(s *parsedRequest) { s.Minor = 0 }},
		{"HTTP/1.0 that contradicts itself", "GET / HTTP/1.0\r\n" + host + "Connection: keep-alive, close\r\n\r\n",
			func(s *parsedRequest) { s.Minor, s.KeepAlive = 0, false }},
		{"close", get + "Connection: x,\tClose ,y\r\n\r\n", func(s *parsedRequest) { s.KeepAlive = false }},
		{"close in a second line", get + "Connection: keep-alive\r\nConnection: close\r\n\r\n", func(s *parsedRequest) { s.KeepAlive = false }},
		{"closer", get + "Connection: closer\r\n\r\n", func(*parsedRequest) {}},
		{"method of a kind", "g!t / HTTP/1.1\r\n" + host + "\r\n", func(s *parsedRequest) { s.Method = "g!t" }},
		{"longest method", strings.Repeat("M", 32) + " / HTTP/1.1\r\n" + host + "\r\n",
			func(s *parsedRequest) { s.Method = strings.Repeat("M", 32) }},
		{"query", "GET /a%20b/..;/c?d=%&e|?f HTTP/1.1\r\n" + host + "\r\n", func(s *parsedRequest) {
			s.Path, s.Query, s.Q0, s.Target = "/a%20b/..;/c", "d=%&e|?f", true, "/a%20b/..;/c?d=%&e|?f"
		}},
		{"empty query", "GET /? HTTP/1.1\r\n" + host + "\r\n", func(s *parsedRequest) { s.Target, s.Q0 = "/?", true }},
		{"two slashes", "GET //b/ HTTP/1.1\r\n" + host + "\r\n", func(s *parsedRequest) { s.Path, s.Target = "//b/", "//b/" }},
		{"longest target", "GET /" + strings.Repeat("a", 8<<10-1) + " HTTP/1.1\r\n" + host + "\r\n", func(s *parsedRequest) {
			s.Path = "/" + strings.Repeat("a", 8<<10-1)
			s.Target = s.Path
		}},
		{"absolute-form", "GET HTTP://A:80/b?c HTTP/1.1\r\nHost: a:80\r\n\r\n", func(s *parsedRequest) {
			s.Path, s.Query, s.Q0, s.Target, s.Host, s.Scheme = "/b", "c", true, "/b?c", "a:80", "HTTP"
		}},
		{"absolute-form without a path", "GET https://a HTTP/1.1\r\n" + host + "\r\n", func(s *parsedRequest) { s.Scheme = "https" }},
		{"absolute-form with a query only", "GET http://a?b=/c HTTP/1.1\r\n" + host + "\r\n", func(s *parsedRequest) {
			s.Scheme, s.Query, s.Q0, s.Target = "http", "b=/c", true, "/?b=/c"
		}},
		{"IPv6", "GET / HTTP/1.1\r\nHost: [2001:DB8::1]:65535\r\n\r\n", func(s *parsedRequest) { s.Host = "[2001:DB8::1]:65535" }},
		{"name with all that may be in one", "GET / HTTP/1.1\r\nHost: \t a_b-C.~9: \r\n\r\n", func(s *parsedRequest) { s.Host = "a_b-C.~9:" }},
		{"length", post + "Content-Length: 0042\r\n\r\n", func(s *parsedRequest) { s.Method, s.Length = "POST", 42 }},
		{"largest length", post + "Content-Length: 9223372036854775807\r\n\r\n", func(s *parsedRequest) { s.Method, s.Length = "POST", 1<<63-1 }},
		{"length of zero with an expectation", post + "Content-Length: 0\r\nExpect: 100-continue\r\n\r\n",
			func(s *parsedRequest) { s.Method, s.Length = "POST", 0 }},
		{"chunked", post + "tRANSFER-eNCODING:CHUNKED \r\n\r\n", func(s *parsedRequest) { s.Method, s.Chunked = "POST", true }},
		{"expectation", post + "Content-Length: 1\r\nExpect: 100-Continue\r\n\r\n",
			func(s *parsedRequest) { s.Method, s.Length, s.Continue = "POST", 1, true }},
		{"expectation in HTTP/1.0", "POST / HTTP/1.0\r\n" + host + "Content-Length: 1\r\nExpect: 100-continue\r\n\r\n", func(s *parsedRequest) {
			s.Method, s.Length, s.Minor, s.KeepAlive = "POST", 1, 0, false
		}},
		{"websocket", get + "Connection: keep-alive, Upgrade\r\nUpgrade: h2c, WebSocket\r\n\r\n", func(s *parsedRequest) { s.WebSocket = true }},
		{"websocket that Connection does not name", get + "Upgrade: websocket\r\n\r\n", func(*parsedRequest) {}},
		{"websocket in HTTP/1.0", "GET / HTTP/1.0\r\n" + host + "Connection: upgrade, keep-alive\r\nUpgrade: websocket\r\n\r\n",
			func(s *parsedRequest) { s.Minor = 0 }},
		{"h2c", get + "Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAMAAABk\r\n\r\n", func(*parsedRequest) {}},
		{"as many fields as allowed", get + strings.Repeat("X: y\r\n", 99) + "\r\n", func(*parsedRequest) {}},
		{"largest head", get + "X: " + strings.Repeat("y", 32<<10-len(get+"X: \r\n\r\n")) + "\r\n\r\n", func(*parsedRequest) {}},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			got, err := parseRequest(t, c.in, Limits{})
			if err != nil {
				t.Fatal(err)
			}
			want := plain
			c.change(&want)
			want.N = len(c.in)
			if diff := cmp.Diff(want, got, cmpopts.IgnoreFields(parsedRequest{}, "Fields")); diff != "" {
				t.Errorf("-want +got:\n%s", diff)
			}
		})
	}
}

func TestHeadersAreTrimmedAndFoundIgnoringCase(t *testing.T) {
	const in = "GET / HTTP/1.1\r\nHost:a\r\nX-Empty:\r\nX-Blank: \t \r\nCOOKIE: \t a=b; c=\"d \te\" \t\r\ncookie: \xffz\r\nX:::\r\n\r\n"
	var r Request
	if n, err := r.Parse([]byte(in), Limits{}); n != len(in) || err != nil {
		t.Fatalf("Parse = %d, %v; want %d", n, err, len(in))
	}
	want := [][2]string{{"Host", "a"}, {"X-Empty", ""}, {"X-Blank", ""}, {"COOKIE", "a=b; c=\"d \te\""}, {"cookie", "\xffz"}, {"X", "::"}}
	if diff := cmp.Diff(want, pairs(&r.Fields)); diff != "" {
		t.Errorf("-want +got:\n%s", diff)
	}
	if v, ok := r.Get("cookie"); !ok || string(v) != "a=b; c=\"d \te\"" {
		t.Errorf("Get(cookie) = %q, %v; want the first value, trimmed", v, ok)
	}
	if i := r.Find("cookie", 4); i != 4 || r.Find("cookie", 5) != -1 {
		t.Errorf("Find(cookie, 4) = %d, want 4 and no match after it", i)
	}
	if v, ok := r.Get("x-empty"); !ok || len(v) != 0 {
		t.Errorf("Get(x-empty) = %q, %v; want an empty value", v, ok)
	}
	if _, ok := r.Get("cooki"); ok {
		t.Error("Get(cooki) found a header, want none")
	}
	if v := r.Value(0); cap(v) != len(v) || cap(r.Path) != len(r.Path) || cap(r.Name(0)) != 4 {
		t.Error("a returned slice has spare capacity, want none, so that append cannot overwrite the buffer")
	}
}

func TestHopByHopIncludesHeadersNamedInConnection(t *testing.T) {
	const in = get + "Connection: close, X-Named,,\r\nKeep-Alive: 3\r\nTE: trailers\r\nUpgrade: h2c\r\nProxy-Connection: x\r\n" +
		"Transfer-Encoding: chunked\r\nx-named: y\r\nx-name: y\r\nX-Second: y\r\nTrailer: x\r\nconnection: x-second\r\n\r\n"
	var r Request
	if _, err := r.Parse([]byte(in), Limits{}); err != nil {
		t.Fatal(err)
	}
	var kept []string
	for i := range r.Len() {
		if !r.HopByHop(i) {
			kept = append(kept, string(r.Name(i)))
		}
	}
	if diff := cmp.Diff([]string{"Host", "x-name", "Trailer"}, kept); diff != "" {
		t.Errorf("-want +got:\n%s", diff)
	}
}

func TestRequestIsAcceptedAtEachLimitAndRejectedAboveIt(t *testing.T) {
	head := "GET /12 HTTP/1.1\r\nHost: a\r\nX: y\r\n\r\n"
	for _, c := range []struct {
		name   string
		l      Limits
		status int
	}{
		{"head", Limits{Head: len(head) - 1}, 431},
		{"head that fits", Limits{Head: len(head)}, 0},
		{"target", Limits{Target: 2}, 414},
		{"target that fits", Limits{Target: 3}, 0},
		{"fields", Limits{Fields: 1}, 431},
		{"fields that fit", Limits{Fields: 2}, 0},
		{"more than can be", Limits{Head: 1 << 30, Target: 1 << 30, Fields: 1 << 30}, 0},
	} {
		_, err := parseRequest(t, head, c.l)
		if c.status == 0 && err != nil || c.status != 0 && (err == nil || err.Status != c.status) {
			t.Errorf("%s: Parse = %v, want status %d (0 for no error)", c.name, err, c.status)
		}
	}
	if _, err := parseRequest(t, get+"X: "+strings.Repeat("y", 1<<17), Limits{Head: 1 << 30}); err == nil || err.Status != 431 {
		t.Errorf("Parse of a head beyond 64 KiB = %v, want status 431", err)
	}
}

// parsedRequest is a copy of everything in a parsed request.
type parsedRequest struct {
	N                                           int
	Method, Target, Path, Query, Host, Scheme   string
	Minor                                       uint8
	Length                                      int64
	Chunked, KeepAlive, Continue, WebSocket, Q0 bool
	Fields                                      [][2]string
}

func pairs(f *Fields) (all [][2]string) {
	for i := range f.Len() {
		all = append(all, [2]string{string(f.Name(i)), string(f.Value(i))})
	}
	return all
}

func parsedFrom(r *Request, n int) parsedRequest {
	if n == 0 {
		return parsedRequest{}
	}
	return parsedRequest{
		N: n, Method: string(r.Method), Target: string(r.AppendTarget(nil)), Path: string(r.Path), Query: string(r.Query),
		Host: string(r.Host), Scheme: string(r.Scheme), Minor: r.Minor, Length: r.ContentLength, Chunked: r.Chunked,
		KeepAlive: r.KeepAlive, Continue: r.ExpectContinue, WebSocket: r.WebSocket, Q0: r.Query != nil, Fields: pairs(&r.Fields),
	}
}

// parseRequest parses all at once and byte by byte, each time in a new buffer, and checks that the
// results are equal.
func parseRequest(t testing.TB, in string, l Limits) (parsedRequest, *Error) {
	t.Helper()
	var whole, bytewise Request
	n, err := whole.Parse([]byte(in), l)
	want := parsedFrom(&whole, n)
	var got parsedRequest
	var err2 error
	still := []byte(in)
	for i := range len(in) + 1 {
		b := still[:i]
		if len(in) < 4096 { // Copying a long input for every byte would be slow.
			b = slices.Clone(b)
		}
		if n, err2 = bytewise.Parse(b, l); n > 0 || err2 != nil {
			got = parsedFrom(&bytewise, n)
			if n > 0 && i != n {
				t.Errorf("%q: complete after %d bytes, want its length of %d", in, i, n)
			}
			break
		}
	}
	if diff := cmp.Diff(want, got) + cmp.Diff(asError(t, err), asError(t, err2)); diff != "" {
		t.Errorf("%q: at once and byte by byte differ:\n%s", in, diff)
	}
	return want, asError(t, err)
}

func asError(t testing.TB, err error) *Error {
	t.Helper()
	var e *Error
	if err != nil && !errors.As(err, &e) {
		t.Fatalf("an error of type %T: %v, want an *Error", err, err)
	}
	return e
}

// The test erases the bytes that were already parsed, and the parser must not notice. It leaves them intact at a delimiter, where the
// parser may read the whole preceding part, and within the HTTP version, which is always parsed as a whole.
func TestParseResumesWithoutRereadingBytes(t *testing.T) {
	var r Request
	head := []byte(browserHead)
	for i := range len(head) + 1 {
		b := slices.Clone(head[:i])
		if i > 0 && isHostByte(b[i-1]) && r.phase != inVersion {
			clear(b[:max(0, r.pos-1)])
		}
		if n, err := r.Parse(b, Limits{}); err != nil || n > 0 != (i == len(head)) {
			t.Fatalf("Parse of %d bytes = %d, %v; want no error, and a length only at the end", i, n, err)
		}
	}
}

func TestResetRequestParsesLikeANewOne(t *testing.T) {
	var r, fresh Request
	all := "POST http://a/b?c HTTP/1.1\r\nHost: a\r\nConnection: upgrade, x\r\nUpgrade: websocket\r\nX: y\r\n" +
		"Expect: 100-continue\r\nTransfer-Encoding: chunked\r\n\r\n"
	plain := []byte("GET / HTTP/1.0\r\n\r\n")
	if n, err := r.Parse([]byte(all), Limits{}); n == 0 || err != nil {
		t.Fatalf("Parse = %d, %v; want a complete head", n, err)
	}
	if !r.HopByHop(r.Find("x", 0)) {
		t.Error("HopByHop(X) = false, want true, because Connection names it")
	}
	r.Reset()
	n, err := r.Parse(plain, Limits{})
	m, _ := fresh.Parse(plain, Limits{})
	if diff := cmp.Diff(parsedFrom(&fresh, m), parsedFrom(&r, n)); diff != "" || err != nil || r.named {
		t.Errorf("Parse after Reset = %v, named %v; want the result of a new Request (-want +got):\n%s", err, r.named, diff)
	}
}

func TestParseIgnoresBytesAfterTheHeaders(t *testing.T) {
	head := "GET / HTTP/1.1\r\nHost: a\r\n\r\n"
	got, err := parseRequest(t, head+"\x00\r\rGET", Limits{})
	if err != nil || got.N != len(head) {
		t.Fatalf("Parse = %d, %v; want %d", got.N, err, len(head))
	}
}

func TestCharacterClassesMatchRFC9110(t *testing.T) {
	for c := range 256 {
		b := byte(c)
		alpha := b >= 'a' && b <= 'z' || b >= 'A' && b <= 'Z'
		token := alpha || b >= '0' && b <= '9' || b != 0 && bytes.IndexByte([]byte("!#$%&'*+-.^_`|~"), b) >= 0
		want := byte(0)
		if token {
			want = bytes.ToLower([]byte{b})[0]
		}
		if lower[b] != want {
			t.Errorf("lower[%q] = %q, want %q", b, lower[b], want)
		}
		text := b == '\t' || b >= ' ' && b != 0x7f
		for at := range 20 { // Cover both the eight-byte loop and the remainder.
			s := bytes.Repeat([]byte{0xff}, 20)
			s[at] = b
			if got := skipValue(s, 0); (got == 20) != text || got < 20 && got != at {
				t.Errorf("skipValue stops at %d for %q at %d, want it to stop only at a control character", got, b, at)
			}
			s = bytes.Repeat([]byte{'!'}, 20)
			s[at] = b
			if got := skipVisible(s, 0); (got == 20) != (b > ' ' && b < 0x7f) || got < 20 && got != at {
				t.Errorf("skipVisible stops at %d for %q at %d, want it to stop only at an invisible byte", got, b, at)
			}
		}
	}
}
