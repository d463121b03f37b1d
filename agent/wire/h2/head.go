package h2

import (
	"strconv"
	"strings"

	"golang.org/x/net/http2/hpack"

	"github.com/ushercluster/usher/agent/wire/http1"
)

// head collects the fields of a request or of its trailers, and writes them as HTTP/1.1 has them. The zero value is ready.
type head struct {
	method, scheme, authority, path, protocol string

	host    string // from the field of that name
	cookie  []byte // its pieces together (RFC 9113 8.2.3)
	lines   []byte // the other fields
	length  int64  // Content-Length; -1 without
	regular bool   // a field came that is no pseudo-field
	trailer bool   // of a stream whose head came before
	most    int    // bytes that are kept: a longer head is refused as one of HTTP/1.1, which takes some more
	problem string // what makes the request malformed (RFC 9113 8.1.1); the first that was found
}

func (h *head) reset(trailer bool) {
	if cap(h.cookie)+cap(h.lines) > maxFrame {
		h.cookie, h.lines = nil, nil // most heads are small, and connections stay
	}
	*h = head{cookie: h.cookie[:0], lines: h.lines[:0], length: -1, trailer: trailer, most: h.most}
}

func (h *head) bad(problem string) {
	if h.problem == "" {
		h.problem = problem
	}
}

// field takes the next one. The decoder has to see all, also of a head that is refused.
func (h *head) field(f hpack.HeaderField) {
	if len(f.Value) > h.most {
		f.Value = f.Value[:h.most] + "." // This is still too long, so the request is refused.
	}
	switch {
	case h.problem != "", len(h.lines)+len(h.cookie) > h.most: // one byte can bring a field of 4 KiB (CVE-2016-6581)
	case strings.HasPrefix(f.Name, ":"):
		h.pseudo(f)
	case !isLowerToken(f.Name):
		h.bad("name of a field is no token in lower case")
	case !isValue(f.Value):
		h.bad("line break, NUL or outer space in the value of a field")
	default:
		h.regular = true
		h.plain(f)
	}
}

func (h *head) pseudo(f hpack.HeaderField) {
	var to *string
	switch f.Name {
	case ":method":
		to = &h.method
	case ":scheme":
		to = &h.scheme
	case ":authority":
		to = &h.authority
	case ":path":
		to = &h.path
	case ":protocol":
		to = &h.protocol
	}
	switch {
	case h.trailer:
		h.bad("pseudo-field in trailers")
	case h.regular:
		h.bad("pseudo-field behind others")
	case to == nil:
		h.bad("unknown pseudo-field")
	case *to != "":
		h.bad("pseudo-field is repeated")
	case f.Value == "" || !isVisible(f.Value):
		h.bad("pseudo-field is empty, or has characters that are not visible")
	default:
		*to = f.Value
	}
}

// plain takes a field that is no pseudo-field.
func (h *head) plain(f hpack.HeaderField) {
	switch f.Name {
	case "connection", "keep-alive", "proxy-connection", "transfer-encoding", "upgrade":
		h.bad("field of a connection")
		return
	case "te":
		if f.Value != "trailers" {
			h.bad("TE is not trailers")
			return
		}
	case "host":
		if h.host != "" {
			h.bad("Host is repeated")
		}
		h.host = f.Value
		return
	case "cookie":
		if len(h.cookie) > 0 {
			h.cookie = append(h.cookie, "; "...)
		}
		h.cookie = append(h.cookie, f.Value...)
		return
	case "content-length":
		n, err := strconv.ParseUint(f.Value, 10, 63)
		if err != nil || f.Value[0] == '+' || h.length >= 0 || h.trailer {
			h.bad("Content-Length is no number, repeated or in trailers")
			return
		}
		h.length = int64(n) //nolint:gosec // of 63 bits
	}
	h.lines = appendLine(h.lines, f.Name, f.Value)
}

func appendLine[T http1.Text](dst []byte, name string, value T) []byte {
	return append(append(append(append(dst, name...), ':', ' '), value...), '\r', '\n')
}

// isConnect reports whether the request opens a WebSocket (RFC 8441 4).
func (h *head) isConnect() bool { return h.method == "CONNECT" && h.protocol == "websocket" }

// check says what makes the request malformed. ended says that it has no body.
func (h *head) check(ended bool) string {
	switch {
	case h.problem != "":
	case h.method == "" || h.scheme == "" || h.path == "":
		return "pseudo-field is missing"
	case !http1.IsToken(h.method):
		return "method is no token"
	case h.path[0] != '/' && (h.path != "*" || h.method != "OPTIONS"):
		return "path does not begin with a slash"
	case h.authority != "" && h.host != "" && !strings.EqualFold(h.authority, h.host):
		return "Host is not the authority"
	case h.protocol != "" && h.method != "CONNECT", h.isConnect() && (ended || h.length >= 0):
		return "CONNECT is not as it should be"
	case ended && h.length > 0:
		return "body is shorter than its length"
	}
	return h.problem
}

// appendRequest writes the request, and whether its body will be chunked.
func (h *head) appendRequest(dst []byte, ended bool) ([]byte, bool) {
	method, chunked := h.method, !ended && h.length < 0
	if h.isConnect() {
		method, chunked = "GET", false
	}
	dst = append(append(append(append(append(dst, method...), ' '), h.path...), " HTTP/1.1"...), '\r', '\n')
	if host := h.authority + h.host; host != "" {
		if h.authority != "" {
			host = h.authority
		}
		dst = appendLine(dst, "Host", host)
	}
	dst = append(dst, h.lines...)
	if len(h.cookie) > 0 {
		dst = appendLine(dst, "cookie", h.cookie)
	}
	if h.isConnect() {
		// The key only shows that somebody speaks WebSocket, which the frames did; the answer to it goes to nobody.
		dst = append(dst, "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Key: dXNoZXIgc2F5cyBoZWxsbw==\r\n"...)
	}
	if chunked {
		dst = append(dst, "Transfer-Encoding: chunked\r\n"...)
	}
	return http1.AppendEnd(dst), chunked
}

func isLowerToken(s string) bool {
	for i := range len(s) {
		if c := s[i]; 'A' <= c && c <= 'Z' {
			return false
		}
	}
	return http1.IsToken(s)
}

// isValue follows RFC 9113 8.2.1.
func isValue(s string) bool {
	for i := range len(s) {
		if c := s[i]; c == '\r' || c == '\n' || c == 0 {
			return false
		}
	}
	return s == "" || !isBlank(s[0]) && !isBlank(s[len(s)-1])
}

func isBlank(c byte) bool { return c == ' ' || c == '\t' }

// isVisible lets bytes above ASCII pass, because the server of HTTP/1.1 refuses them with a reason.
func isVisible(s string) bool {
	for i := range len(s) {
		if c := s[i]; c <= ' ' || c == 0x7f {
			return false
		}
	}
	return true
}
