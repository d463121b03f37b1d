package serve

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/wire/http1"
)

// holdBack is the number of response bytes that are buffered before a write.
const holdBack = 4 << 10

var buffers = sync.Pool{New: func() any { b := make([]byte, 0, holdBack+1<<10); return &b }}

// writer is the http.ResponseWriter that Conn.Handle passes to a Handler. It supports http.ResponseController.
type writer struct {
	c      *Conn
	r      *http.Request
	body   *body // nil when the request could not be read
	header http.Header

	mu        sync.Mutex // serializes writes, because the first read of the body may send a 100
	continues bool       // the client waits for a 100
	continued bool       // a 100 was sent

	status int // final status; 0 until WriteHeader
	headed bool
	length int64 // declared Content-Length, or -1
	sent   int64 // body bytes written or buffered
	form   form
	buf    *[]byte
	held   []byte // body bytes held until the framing is decided
	err    error  // first write error
	broken bool   // the response is incomplete
	timed  bool   // a write deadline is set
}

// form is the framing of a response body.
type form uint8

const (
	plain   form = iota // delimited by Content-Length or by closing the connection
	chunked             // chunked transfer coding
	none                // no body, because of HEAD or the status
)

func newWriter(c *Conn, r *http.Request) *writer {
	return &writer{c: c, r: r, header: http.Header{}, length: -1, buf: buffers.Get().(*[]byte)}
}

// release returns the buffer to the pool. Later writes are lost.
func (w *writer) release() {
	*w.buf = (*w.buf)[:0]
	buffers.Put(w.buf)
	w.buf = new([]byte)
}

// Header implements http.ResponseWriter.
func (w *writer) Header() http.Header { return w.header }

// WriteHeader implements http.ResponseWriter, including interim responses.
func (w *writer) WriteHeader(status int) {
	if w.status != 0 || w.c.taken {
		return
	}
	if status < 200 {
		w.interim(status)
		return
	}
	w.status = status
	if v := w.header["Content-Length"]; len(v) > 0 {
		if n, err := strconv.ParseInt(v[0], 10, 64); err == nil && n >= 0 {
			w.length = n
		}
	}
	b := appendStatus((*w.buf)[:0], status)
	*w.buf = appendFields(b, w.header, false)
}

// interim sends a 1xx response at once.
func (w *writer) interim(status int) {
	if w.r.ProtoMinor == 0 { // HTTP/1.0 has no interim responses
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if status == http.StatusContinue {
		if w.continued {
			return
		}
		w.continues, w.continued = false, true
	}
	b := appendFields(appendStatus(nil, status), w.header, true)
	w.push(http1.AppendEnd(b))
}

// sendContinue sends a 100 to a client that waits for it before it sends the body.
func (w *writer) sendContinue() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.continues {
		w.continues, w.continued = false, true
		w.push([]byte("HTTP/1.1 100 Continue\r\n\r\n"))
	}
}

// forgoContinue reports whether the client is still waiting for a 100, and prevents one from being sent, because it would land in
// the middle of the response.
func (w *writer) forgoContinue() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	waits := w.continues
	w.continues = false
	return waits
}

func appendStatus(b []byte, status int) []byte {
	b, err := http1.AppendStatusLine(b, status, http.StatusText(status))
	if err != nil { // invalid status code
		b, _ = http1.AppendStatusLine(b, http.StatusInternalServerError, "")
	}
	return b
}

// appendFields appends the Handler's headers, except for the framing headers, which the writer sets itself. It omits invalid
// headers.
func appendFields(b []byte, h http.Header, interim bool) []byte {
	for name, values := range h {
		switch name {
		case "Connection", "Content-Length", "Transfer-Encoding", "Keep-Alive", "Upgrade":
			// Upgrade is kept in a final response, where it may name a required protocol, as with status 426.
			if name != "Upgrade" || interim {
				continue
			}
		}
		if strings.HasPrefix(name, http.TrailerPrefix) {
			continue
		}
		for _, v := range values {
			b, _ = http1.AppendField(b, name, v)
		}
	}
	return b
}

// head chooses the framing and completes the header section. whole is true if the Handler has written the entire body.
func (w *writer) head(whole bool) {
	if w.headed {
		return
	}
	w.headed = true
	b := *w.buf
	bodiless := w.status == http.StatusNoContent || w.status == http.StatusNotModified
	switch {
	case bodiless || w.r.Method == http.MethodHead:
		w.form = none
		if w.length >= 0 && w.status != http.StatusNoContent {
			b = http1.AppendLength(b, w.length)
		}
	case w.length >= 0:
		b = http1.AppendLength(b, w.length)
	// The whole body is known, so it gets a Content-Length, unless the Handler has set Transfer-Encoding because trailers may follow.
	case whole && w.header["Transfer-Encoding"] == nil:
		w.length = w.sent
		b = http1.AppendLength(b, w.length)
	case w.r.ProtoMinor > 0:
		w.form = chunked
		b = append(b, "Transfer-Encoding: chunked\r\n"...)
	default: // HTTP/1.0 has no chunks, so closing the connection ends the body
		w.c.keep = false
	}
	if _, ok := w.header["Date"]; !ok {
		b = w.c.s.date.Append(b, w.c.s.cfg.Now())
	}
	*w.buf = http1.AppendEnd(w.connection(b))
}

// connection decides whether to keep the connection open, and appends the Connection header.
func (w *writer) connection(b []byte) []byte {
	for _, v := range w.header["Connection"] {
		if http1.HasToken([]byte(strings.ToLower(v)), "close") {
			w.c.keep = false
		}
	}
	// The connection cannot be reused if the rest of the request's body may never come, or is too large to discard.
	if w.forgoContinue() || w.body != nil && w.body.large(w.r.ContentLength) {
		w.c.keep = false
	}
	upgrade := w.header["Upgrade"] != nil // A 426 response names the required protocol.
	switch last := w.c.LastAnswer(); {
	case last && upgrade:
		return append(b, "Connection: close, Upgrade\r\n"...)
	case last:
		return append(b, "Connection: close\r\n"...)
	case upgrade:
		return append(b, "Connection: Upgrade\r\n"...)
	case w.r.ProtoMinor == 0:
		return append(b, "Connection: keep-alive\r\n"...)
	}
	return b
}

// Write implements http.ResponseWriter.
func (w *writer) Write(p []byte) (int, error) {
	if w.c.taken {
		return 0, http.ErrHijacked
	}
	if w.status == 0 {
		w.WriteHeader(http.StatusOK)
	}
	if w.err != nil || len(p) == 0 {
		return 0, w.err
	}
	if w.status == http.StatusNoContent || w.status == http.StatusNotModified {
		return 0, http.ErrBodyNotAllowed
	}
	if w.length >= 0 && w.sent+int64(len(p)) > w.length {
		return 0, http.ErrContentLength
	}
	w.sent += int64(len(p))
	if !w.headed && w.length < 0 && w.sent <= holdBack/2 { // hold back a small body, so that it can get a Content-Length
		w.held = append(w.held, p...)
		return len(p), nil
	}
	w.finishHead(false)
	w.put(p)
	if w.err != nil {
		return 0, w.err
	}
	return len(p), nil
}

// finishHead completes the header section and appends the body bytes that were held back.
func (w *writer) finishHead(whole bool) {
	if w.headed {
		return
	}
	w.head(whole)
	w.put(w.held)
	w.held = nil
}

// put buffers a piece of the body, or writes it if the buffer would overflow.
func (w *writer) put(p []byte) {
	if w.form == none || len(p) == 0 {
		return
	}
	b, end := *w.buf, ""
	if w.form == chunked {
		b, end = http1.AppendChunkSize(b, int64(len(p))), "\r\n"
	}
	if len(b)+len(p)+len(end) <= holdBack {
		*w.buf = append(append(b, p...), end...)
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.form == plain {
		w.push(b, p)
	} else {
		w.push(b, p, []byte(end))
	}
	*w.buf = b[:0]
}

// push writes to the connection.
func (w *writer) push(pieces ...[]byte) {
	if w.err != nil {
		return
	}
	if len(pieces) == 1 {
		_, w.err = w.c.Write(pieces[0])
		return
	}
	all := net.Buffers(pieces)
	_, w.err = all.WriteTo(w.c.direct)
}

// FlushError is Flush for an http.ResponseController.
func (w *writer) FlushError() error {
	if w.c.taken {
		return http.ErrHijacked
	}
	if w.status == 0 {
		w.WriteHeader(http.StatusOK)
	}
	w.finishHead(false)
	w.flush()
	return w.err
}

// Flush implements http.Flusher.
func (w *writer) Flush() { _ = w.FlushError() } // The next Write returns the error.

func (w *writer) flush() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(*w.buf) > 0 {
		w.push(*w.buf)
	}
	*w.buf = (*w.buf)[:0]
}

// finish completes the response after the Handler has returned.
func (w *writer) finish() {
	if w.status == 0 {
		w.WriteHeader(http.StatusOK)
	}
	w.finishHead(true)
	if w.form == chunked {
		*w.buf = http1.AppendEnd(w.trailer(http1.AppendLastChunk(*w.buf)))
	}
	w.flush()
	// A body shorter than its Content-Length breaks the connection, because the client would read the next response as its rest.
	w.broken = w.err != nil || w.form == plain && w.length >= 0 && w.sent < w.length
	w.release()
}

// flushPartial sends the buffered part of an aborted response. A client that received nothing might assume that the connection died
// while idle, and repeat the request.
func (w *writer) flushPartial() {
	if w.status != 0 {
		w.finishHead(false)
		w.flush()
	}
}

// trailer appends the fields that the Handler has set with http.TrailerPrefix.
func (w *writer) trailer(b []byte) []byte {
	for name, values := range w.header {
		if name, ok := strings.CutPrefix(name, http.TrailerPrefix); ok {
			for _, v := range values {
				b, _ = http1.AppendField(b, name, v) // Invalid trailers are omitted.
			}
		}
	}
	return b
}

// SetReadDeadline supports http.ResponseController. The deadline is cleared at the end of the body.
func (w *writer) SetReadDeadline(t time.Time) error {
	if b, ok := w.r.Body.(*body); ok {
		b.completing.Lock()
		defer b.completing.Unlock()
		if b.done.Load() && !t.IsZero() {
			return nil // Nothing is left to read, and a deadline would interrupt watchClient.
		}
		b.timed.Store(!t.IsZero())
	}
	return w.c.nc.SetReadDeadline(t)
}

// SetWriteDeadline supports http.ResponseController. The deadline is cleared at the end of the response.
func (w *writer) SetWriteDeadline(t time.Time) error {
	w.timed = !t.IsZero()
	return w.c.nc.SetWriteDeadline(t)
}

func (w *writer) resetDeadline() {
	if w.timed {
		_ = w.c.nc.SetWriteDeadline(time.Time{}) // The error is ignored, because the next write detects a broken connection.
	}
}

// Hijack implements http.Hijacker. What the client has sent already is buffered in the
// Reader.
func (w *writer) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	c := w.c
	if c.taken {
		return nil, nil, http.ErrHijacked
	}
	c.endRequest()
	if c.over {
		return nil, nil, net.ErrClosed
	}
	c.leave()
	w.release()
	rest := append([]byte(nil), c.reader.Buffered()...)
	br := bufio.NewReaderSize(io.MultiReader(&oneRead{rest}, c.nc), max(len(rest), 16))
	if len(rest) > 0 {
		_, _ = br.Peek(len(rest)) // Reading from memory cannot fail.
	}
	// The buffer is tiny because callers write to the connection directly.
	return c.nc, bufio.NewReadWriter(br, bufio.NewWriterSize(c.nc, 16)), nil
}

// oneRead returns all of its data in one Read, so that a bufio.Reader buffers it completely.
type oneRead struct{ b []byte }

func (o *oneRead) Read(p []byte) (int, error) {
	n := copy(p, o.b)
	if o.b = o.b[n:]; n == 0 {
		return 0, io.EOF
	}
	return n, nil
}
