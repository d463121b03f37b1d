package h2

import (
	"crypto/rand"
	"encoding/base64"
	"strconv"
	"strings"

	"golang.org/x/net/http2/hpack"

	"github.com/ushercluster/usher/agent/wire/http1"
)

// head collects the headers or trailers of a request and formats them as HTTP/1.1. The zero value is ready to use.
type head struct {
	method, scheme, authority, path, protocol string

	host    string // the Host header
	cookie  []byte // all cookie headers, joined (RFC 9113 8.2.3)
	lines   []byte // the other headers
	length  int64  // Content-Length; -1 if absent
	regular bool   // a regular header was seen, so no pseudo-header may follow
	trailer bool   // this block holds trailers
	most    int    // size limit; slightly more is kept, so that the HTTP/1.1 parser rejects an oversized request
	problem string // the first reason why the request is malformed (RFC 9113 8.1.1)
}

func (h *head) reset(trailer bool) {
	if cap(h.cookie)+cap(h.lines) > maxFrame {
		h.cookie, h.lines = nil, nil // Free large buffers, because connections are long-lived and most requests are small.
	}
	*h = head{cookie: h.cookie[:0], lines: h.lines[:0], length: -1, trailer: trailer, most: h.most}
}

func (h *head) bad(problem string) {
	if h.problem == "" {
		h.problem = problem
	}
}

// field adds a decoded header. It cannot abort decoding, because the HPACK state must be updated even for a rejected request.
func (h *head) field(f hpack.HeaderField) {
	if len(f.Value) > h.most {
		f.Value = f.Value[:h.most] + "." // The shortened value still exceeds the limit, so the request is rejected.
	}
	switch {
	// Drop further headers once the request is invalid or too large. One encoded byte can expand to 4 KiB (CVE-2016-6581).
	case h.problem != "", len(h.lines)+len(h.cookie) > h.most:
	case strings.HasPrefix(f.Name, ":"):
		h.pseudo(f)
	case !isLowerToken(f.Name):
		h.bad("header name is not a lowercase token")
	case !isValue(f.Value):
		h.bad("header value has a line break, NUL, or leading or trailing space")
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
		h.bad("pseudo-header in trailers")
	case h.regular:
		h.bad("pseudo-header after a regular header")
	case to == nil:
		h.bad("unknown pseudo-header")
	case *to != "":
		h.bad("pseudo-header is repeated")
	case f.Value == "" || !isVisible(f.Value):
		h.bad("pseudo-header is empty or has invisible characters")
	default:
		*to = f.Value
	}
}

// plain adds a header that is not a pseudo-header.
func (h *head) plain(f hpack.HeaderField) {
	switch f.Name {
	case "connection", "keep-alive", "proxy-connection", "transfer-encoding", "upgrade":
		h.bad("connection-specific header")
		return
	case "te":
		if f.Value != "trailers" {
			h.bad("TE has a value other than trailers")
			return
		}
	case "host":
		if h.host != "" {
			h.bad("Host is repeated")
		}
		h.host = f.Value
		return
	case "sec-websocket-key":
		if h.isConnect() { // RFC 8441 5 has no key, but Node.js sends one, and appendRequest adds its own.
			return
		}
	case "cookie":
		if len(h.cookie) > 0 {
			h.cookie = append(h.cookie, "; "...)
		}
		h.cookie = append(h.cookie, f.Value...)
		return
	case "content-length":
		n, err := strconv.ParseUint(f.Value, 10, 63)
		if err != nil || f.Value[0] == '+' || h.length >= 0 || h.trailer {
			h.bad("Content-Length is not a number, is repeated, or is in the trailers")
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

// check returns the reason why the request is malformed, or "". ended is true if it has no body.
func (h *head) check(ended bool) string {
	switch {
	case h.problem != "":
	case h.method == "" || h.scheme == "" || h.path == "":
		return "pseudo-header is missing"
	case !http1.IsToken(h.method):
		return "method is not a token"
	case h.path[0] != '/' && (h.path != "*" || h.method != "OPTIONS"):
		return "path does not begin with a slash"
	case h.authority != "" && h.host != "" && !strings.EqualFold(h.authority, h.host):
		return "Host differs from :authority"
	case h.protocol != "" && h.method != "CONNECT", h.isConnect() && (ended || h.length >= 0):
		return "malformed extended CONNECT"
	case ended && h.length > 0:
		return "body is shorter than its Content-Length"
	}
	return h.problem
}

// appendRequest appends the HTTP/1.1 request line and headers, and reports whether the body will be chunked.
func (h *head) appendRequest(dst []byte, ended bool) ([]byte, bool) {
	method, chunked := h.method, !ended && h.length < 0
	if h.isConnect() {
		method, chunked = "GET", false
	}
	dst = append(append(append(append(append(dst, method...), ' '), h.path...), " HTTP/1.1"...), '\r', '\n')
	if host := h.authority + h.host; host != "" { // :authority takes precedence, and check has verified that the two agree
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
		// The key must be random (RFC 6455 4.1), and many servers tell their clients apart by it.
		var key [16]byte
		_, _ = rand.Read(key[:]) // It never fails.
		dst = append(dst, "Connection: Upgrade\r\nUpgrade: websocket\r\n"...)
		dst = appendLine(dst, "Sec-WebSocket-Key", base64.StdEncoding.EncodeToString(key[:]))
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

// isValue reports whether s is a valid header value (RFC 9113 8.2.1).
func isValue(s string) bool {
	for i := range len(s) {
		if c := s[i]; c <= '\r' && (c == '\r' || c == '\n' || c == 0) { // most bytes need only the first comparison
			return false
		}
	}
	return s == "" || !isBlank(s[0]) && !isBlank(s[len(s)-1])
}

func isBlank(c byte) bool { return c == ' ' || c == '\t' }

// isVisible reports whether s is free of spaces and control characters. It allows non-ASCII bytes, which the HTTP/1.1 server
// rejects with an explanation.
func isVisible(s string) bool {
	for i := range len(s) {
		if c := s[i]; c <= ' ' || c == 0x7f {
			return false
		}
	}
	return true
}
