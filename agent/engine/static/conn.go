package static

import (
	"cmp"
	"context"
	"iter"
	"net"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/wire/http1"
)

// Conn gives the door's pool a handler of files in the form of a connection. There is no server behind it: Read runs the handler, which
// writes straight into the reader's buffer, and is paused while that is full. See docs/adr/0182-a-library-needs-no-second-server.md.
//
// The first Write of a request must have its whole header section. A body is dropped.
type Conn struct {
	handler http.Handler
	fields  []string // the canonical names of the request headers that the handler gets
	ctx     context.Context
	cancel  context.CancelFunc

	mu       sync.Mutex
	deadline time.Time
	head     []byte // of the request in progress; empty if there is none
	room     []byte // the rest of the reader's buffer
	resume   func() (struct{}, bool)
}

// conditions are the request headers that http.ServeContent reads.
var conditions = []string{"Range", "If-Range", "If-Match", "If-None-Match", "If-Modified-Since", "If-Unmodified-Since"}

// NewConn returns a connection to h, whose requests have only the headers that a Site reads, and those with the canonical names more.
func NewConn(h http.Handler, more ...string) *Conn {
	c := &Conn{handler: h, fields: slices.Concat(conditions, more)}
	c.ctx, c.cancel = context.WithCancel(context.Background())

	resume, stop := iter.Pull(c.respond)
	c.resume = resume
	context.AfterFunc(c.ctx, func() { // Close must not wait for a handler that is stuck on a disk.
		c.mu.Lock()
		defer c.mu.Unlock()
		stop()
	})
	return c
}

// Write implements net.Conn. It never blocks for the reader.
func (c *Conn) Write(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.ctx.Err() != nil {
		return 0, net.ErrClosed
	}
	if len(c.head) == 0 {
		c.head = append(c.head, p...)
	}
	return len(p), nil
}

// Read implements net.Conn. It returns as much of the response as fits.
func (c *Conn) Read(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.room = p
	if len(c.head) > 0 && c.ctx.Err() == nil {
		c.resume()
	}

	switch n := len(p) - len(c.room); {
	case n > 0:
		return n, nil
	case c.ctx.Err() == nil, !c.deadline.IsZero() && !time.Now().Before(c.deadline):
		return 0, os.ErrDeadlineExceeded // Without a request, nothing will ever arrive.
	}
	return 0, net.ErrClosed
}

// respond serves one request after the other, until one leaves the connection unusable. pause returns to Read.
func (c *Conn) respond(pause func(struct{}) bool) {
	defer c.cancel()

	var q http1.Request
	w := &response{c: c, pause: pause, header: http.Header{}}
	for {
		q.Reset()
		n, err := q.Parse(c.head, headLimits)
		if n == 0 || err != nil {
			return
		}

		*w = response{c: c, pause: pause, header: w.header, out: w.out[:0], isHead: string(q.Method) == http.MethodHead}
		clear(w.header)
		hasBody := q.ContentLength > 0 || q.Chunked // Its rest would be taken for the next request.
		if !c.serve(w, &q) || hasBody {
			return
		}

		c.head = c.head[:0]
		if !pause(struct{}{}) {
			return
		}
	}
}

// headLimits exceed those of the door, which has added some headers since it applied its own.
var headLimits = http1.Limits{Head: 64 << 10, Fields: 1 << 10, Target: 64 << 10}

// serve calls the handler, and reports whether the response is whole.
func (c *Conn) serve(w *response, q *http1.Request) bool {
	target, err := url.ParseRequestURI(string(q.AppendTarget(w.out[:0])))
	if err != nil {
		http.Error(w, "This address is not valid.", http.StatusBadRequest)
		return w.finish()
	}

	r := &http.Request{Method: string(q.Method), URL: target, Header: http.Header{}}
	for i := range q.Len() {
		for _, name := range c.fields {
			if len(name) == len(q.Name(i)) && strings.EqualFold(name, string(q.Name(i))) {
				r.Header[name] = append(r.Header[name], string(q.Value(i)))
			}
		}
	}

	// The handler may have to download the file, or wait for its disk.
	ctx := c.ctx
	if !c.deadline.IsZero() {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, c.deadline)
		defer cancel()
	}
	c.handler.ServeHTTP(w, r.WithContext(ctx))
	return w.finish()
}

// IsQuiet reports whether the connection can take another request.
func (c *Conn) IsQuiet() bool { return c.ctx.Err() == nil }

// Close implements net.Conn. It cancels the request in progress.
func (c *Conn) Close() error {
	c.cancel()
	return nil
}

// SetReadDeadline implements net.Conn. The deadline applies to the start of the next response.
func (c *Conn) SetReadDeadline(t time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.deadline = t
	return nil
}

// SetDeadline implements net.Conn.
func (c *Conn) SetDeadline(t time.Time) error { return c.SetReadDeadline(t) }

// SetWriteDeadline implements net.Conn.
func (*Conn) SetWriteDeadline(time.Time) error { return nil }

// LocalAddr implements net.Conn.
func (*Conn) LocalAddr() net.Addr { return &net.UnixAddr{} }

// RemoteAddr implements net.Conn.
func (*Conn) RemoteAddr() net.Addr { return &net.UnixAddr{} }

// response is the http.ResponseWriter of a Conn.
type response struct {
	c      *Conn
	pause  func(struct{}) bool
	header http.Header
	out    []byte // a buffer

	isHead   bool
	status   int // 0 until the handler has chosen one
	hasBegun bool
	left     int64 // of the body
}

func (w *response) Header() http.Header { return w.header }

func (w *response) WriteHeader(status int) { w.status = status }

// begin sends the header section, unless that has been done. A body without a length is the text of an error or a redirect, which comes in
// one Write of size bytes.
func (w *response) begin(size int) {
	if w.hasBegun {
		return
	}
	w.hasBegun = true

	if w.header["Content-Length"] == nil && w.status != http.StatusNotModified {
		w.header.Set("Content-Length", strconv.Itoa(size))
	}
	if !w.isHead {
		w.left, _ = strconv.ParseInt(w.header.Get("Content-Length"), 10, 64) // A 304 has none.
	}

	w.out, _ = http1.AppendStatusLine(w.out[:0], cmp.Or(w.status, http.StatusOK), "") // Handlers use only valid codes.
	for name, values := range w.header {
		for _, v := range values {
			w.out, _ = http1.AppendField(w.out, name, v) // An invalid header is omitted.
		}
	}
	w.put(http1.AppendEnd(w.out))
}

func (w *response) Write(p []byte) (int, error) {
	w.begin(len(p))
	if int64(len(p)) > w.left { // That includes the body of a response to HEAD.
		return 0, http.ErrContentLength
	}

	w.left -= int64(len(p))
	if !w.put(p) {
		return 0, net.ErrClosed
	}
	return len(p), nil
}

// put gives p to the reader. It returns false if the connection has been closed.
func (w *response) put(p []byte) bool {
	for len(p) > 0 {
		if len(w.c.room) == 0 && !w.pause(struct{}{}) {
			return false
		}
		n := copy(w.c.room, p)
		w.c.room, p = w.c.room[n:], p[n:]
	}
	return true
}

// finish ends the response, and reports whether it is whole.
func (w *response) finish() bool {
	if w.status != 0 { // Otherwise the handler has given up.
		w.begin(0)
	}
	return w.hasBegun && w.left == 0
}
