package upstream

import (
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"
)

// Request is a request to send to an engine. RoundTrip does not modify it, but uses it until the Response's Body has been read to
// its end or closed.
type Request struct {
	Method string // a token; not CONNECT
	Target string // origin-form as received: "/path?query", or "*"
	Host   string // may be empty
	// Header holds end-to-end fields. Host, Content-Length, Transfer-Encoding,
	// Connection, Keep-Alive, Proxy-Connection and Upgrade in it are not written;
	// they are made from the other members. TE is written when it says "trailers",
	// Trailer when the body is chunked. See RemoveHopByHop.
	Header http.Header

	// Content is an in-memory alternative to Body. It is sent in the same write as the headers.
	Content []byte
	// Once marks the request as not idempotent, whatever its method.
	Once bool
	// ReportsClose makes RoundTrip return a *ClosedError instead of resending a request that the destination may have died on.
	ReportsClose bool
	// Fresh means that the request takes no idle connection.
	Fresh bool
	// Background means that no user is waiting for the response, so the wait does not count toward Silence.
	Background bool
	// Probe marks a test of whether a destination is reachable. It avoids the trunk and skips Config.MaxDials, so that neither a
	// dead trunk nor the pool's own queue is mistaken for a silent destination.
	Probe bool
	// Movable means that another destination could serve the request just as well. See Pool.CutMovable.
	Movable bool
	// Hold is how long the exchange keeps waiting for a silent destination. Safe means that the request changes nothing at the
	// destination. See Outage.
	Hold time.Duration
	Safe bool

	// Body is read by another goroutine, at most ContentLength bytes of it, or to
	// io.EOF when ContentLength is -1 (chunked). Nil, or a length of 0, is no body.
	// It is never closed. It is not touched any more once RoundTrip has failed, or
	// once the Response's Body has ended or was closed: those calls wait for a Read
	// that is in progress, so give StopBody for a source that can block.
	Body          io.Reader
	ContentLength int64
	// StopBody, if not nil, makes a blocked Body.Read return soon (for a body of
	// net/http: ResponseController.SetReadDeadline with a time in the past). It is
	// called at most once, when the rest of the body is not wanted any more.
	StopBody func()
	// Trailer, if not nil, gives the trailer fields after a chunked Body's io.EOF.
	Trailer func() http.Header

	// Upgrade requests a WebSocket: "Connection: Upgrade" and "Upgrade: websocket" are sent, and a 101 response is accepted. There
	// must be no body.
	Upgrade bool

	// On1xx, if set, is called for each interim response except 101, in order, on the goroutine that called RoundTrip. It owns h,
	// which has no hop-by-hop headers.
	On1xx func(status int, h http.Header)

	// BeforeDial, if set, is called if the request needs a new connection. It may block.
	BeforeDial func()

	Session uint64 // the request's session, for Pool.End; 0 for none

	HeadTimeout time.Duration // 0 uses the pool's value; negative means no limit
	BodyIdle    time.Duration // 0 uses the pool's value; negative means no limit
	AnswerIdle  time.Duration // how long the response body may stall; 0 for no limit

	// Pin, if not nil, makes the request use the engine connection that is reserved for its client. The value comes from Response.Pinned
	// of an earlier request. A Pin of another Pool is ignored.
	Pin *Pin
}

func (r *Request) beforeDial() {
	if r.BeforeDial != nil {
		r.BeforeDial()
	}
}

func (r *Request) hasBody() bool {
	return r.Body != nil && r.Body != http.NoBody && r.ContentLength != 0
}

func (r *Request) chunked() bool { return r.hasBody() && r.ContentLength < 0 }

// idempotent reports whether the request may be sent twice (RFC 9110 9.2.2).
func (r *Request) idempotent() bool {
	switch r.Method {
	case "GET", "HEAD", "OPTIONS", "PUT", "DELETE", "TRACE":
		return !r.Once
	}
	return false
}

// expectsContinue reports whether the body waits for the engine's 100.
func (r *Request) expectsContinue() bool {
	return r.hasBody() && hasElement(r.Header["Expect"], "100-continue")
}

func (r *Request) check() error {
	switch {
	case !isToken(r.Method) || r.Method == "CONNECT":
		return badField("method")
	case !isTarget(r.Target):
		return badField("target")
	case !isHost(r.Host):
		return badField("host")
	case r.ContentLength < -1:
		return badField("content length is negative")
	case r.ContentLength > 0 && !r.hasBody():
		return badField("content length without a body")
	case len(r.Content) > 0 && r.ContentLength != 0:
		return badField("both Content and Body are set")
	case r.Upgrade && (r.hasBody() || len(r.Content) > 0):
		return badField("upgrade with a body")
	}
	return checkFields(r.Header)
}

func checkFields(h http.Header) error {
	for name, values := range h {
		if !isToken(name) {
			return badField("header name " + strconv.QuoteToASCII(name))
		}
		for _, v := range values {
			if !isFieldValue(v) {
				return badField("value of header " + name)
			}
		}
	}
	return nil
}

func isTarget(s string) bool {
	if s != "*" && !strings.HasPrefix(s, "/") {
		return false
	}
	for i := range len(s) {
		if s[i] <= ' ' || s[i] == 0x7f {
			return false
		}
	}
	return true
}

func isHost(s string) bool {
	for i := range len(s) {
		if c := s[i]; c <= ' ' || c >= 0x7f || strings.IndexByte(`/\@?#`, c) >= 0 {
			return false
		}
	}
	return true
}

// appendHead appends the request line and the headers. r must have passed r.check.
func (r *Request) appendHead(b []byte) []byte {
	b = append(b, r.Method...)
	b = append(b, ' ')
	b = append(b, r.Target...)
	b = append(b, " HTTP/1.1\r\nHost: "...)
	b = append(b, r.Host...)
	b = append(b, '\r', '\n')
	for name, values := range r.Header {
		if framingField(name) || !r.chunked() && strings.EqualFold(name, "Trailer") {
			continue
		}
		b = appendField(b, name, values)
	}
	switch {
	case r.Upgrade:
		b = append(b, "Connection: Upgrade\r\nUpgrade: websocket\r\n"...)
	case acceptsTrailers(r.Header["Te"]):
		b = append(b, "Connection: TE\r\nTE: trailers\r\n"...) // RFC 9110 10.1.4
	}
	return append(r.appendLength(b), '\r', '\n')
}

func (r *Request) appendLength(b []byte) []byte {
	switch {
	case r.chunked():
		return append(b, "Transfer-Encoding: chunked\r\n"...)
	case r.hasBody(), len(r.Content) > 0:
		b = append(b, "Content-Length: "...)
		// Content and Body are alternatives, so the sum is the length of whichever is set.
		b = strconv.AppendInt(b, r.ContentLength+int64(len(r.Content)), 10)
		return append(b, '\r', '\n')
	}
	switch r.Method { // These methods should declare an empty body (RFC 9110 8.6).
	case "POST", "PUT", "PATCH":
		return append(b, "Content-Length: 0\r\n"...)
	}
	return b
}

func appendField(b []byte, name string, values []string) []byte {
	for _, v := range values {
		b = append(b, name...)
		b = append(b, ':', ' ')
		b = append(b, v...)
		b = append(b, '\r', '\n')
	}
	return b
}
