package upstream

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"

	"github.com/ushercluster/usher/agent/wire/http1"
)

// Response is a final response. The caller must close its Body or read it to io.EOF, which frees the connection for the next
// request.
type Response struct {
	Status int    // 101 only when the request asked for an upgrade, else 200 to 599
	Reason string // as sent, may be empty
	// Header has canonical names, no hop-by-hop headers, and at most one Content-Length. Before forwarding a 101, add "Connection:
	// Upgrade" and "Upgrade: websocket".
	Header http.Header
	// ContentLength is the length of Body, or -1 when it is not known beforehand. For
	// HEAD and 304 it is what the engine announced, and Body is empty.
	ContentLength int64
	// Body is never nil. If the response is incomplete, Read returns a TimeoutError, a BadAnswerError, io.ErrUnexpectedEOF or the
	// context's error. Read and Close are not safe for concurrent use, so cancel the context to interrupt a Read.
	Body io.ReadCloser
	// BeforeWait, if the caller sets it, is called by Body.Read before it reads from the connection, which may block.
	// An error ends the body.
	BeforeWait func() error
	// Trailer holds the trailers, without hop-by-hop ones, once Body has returned io.EOF.
	Trailer http.Header

	// Pinned is set if the connection to the engine is reserved for one client, because NTLM or Negotiate authentication applies to a
	// whole connection. The caller must set Request.Pin to this value in all later requests from that client's connection, and must
	// close the Pin when the client disconnects. If the request already had a Pin of this pool, Pinned is that Pin.
	Pinned *Pin

	// After a 101, Conn is the engine's connection, without deadlines, and Buffered holds any data that was read after the headers.
	// The caller owns both.
	Conn     net.Conn
	Buffered []byte
}

// Limits for an engine's headers, trailers and interim responses.
const (
	maxHead          = 64<<10 - 1
	maxFields        = 200
	maxTrailer       = readerSize
	maxInformational = 32
)

var responseLimits = http1.Limits{Head: maxHead, Fields: maxFields, Trailer: maxTrailer}

// responseHead is the parsed status line and header section of a response. Its header strings share one allocation.
type responseHead struct {
	status    int
	reason    string
	header    http.Header
	length    int64 // Content-Length or -1; 0 for a status that never has a body
	body      http1.Framing
	keep      bool // the connection may carry another exchange
	websocket bool // a 101 that switches to websocket
}

// readHead reads a status line and header section. It uses b as its buffer and returns it, possibly grown.
func readHead(br *bufio.Reader, b []byte, method string) (responseHead, []byte, error) {
	var r http1.Response
	for {
		if _, err := br.Peek(1); err != nil {
			if errors.Is(err, io.EOF) && len(b) > 0 {
				err = io.ErrUnexpectedEOF
			}
			return responseHead{}, b, err
		}
		before := len(b)
		piece, _ := br.Peek(br.Buffered()) // Peeking at buffered bytes cannot fail.
		b = append(b, piece...)
		n, err := r.Parse(b, responseLimits)
		if err != nil {
			return responseHead{}, b, notHTTP(err)
		}
		if n > 0 {
			_, _ = br.Discard(n - before)
			return headOf(&r, method), b, nil
		}
		_, _ = br.Discard(len(piece))
	}
}

// notHTTP converts an *http1.Error to a *BadAnswerError.
func notHTTP(err error) error {
	if e, ok := errors.AsType[*http1.Error](err); ok {
		return &BadAnswerError{Reason: e.Reason, TooLarge: e.Status == http.StatusRequestHeaderFieldsTooLarge}
	}
	return err
}

func headOf(r *http1.Response, method string) responseHead {
	h := responseHead{
		status: r.Status, reason: string(r.Reason), length: r.ContentLength, body: r.Framing([]byte(method)), websocket: r.WebSocket,
		header: headerOf(&r.Fields),
	}
	if h.keep = r.KeepAlive && h.body.Kind != http1.UntilClose; h.status < 200 || h.status == http.StatusNoContent {
		h.length = 0
	}
	switch lengths := h.header["Content-Length"]; {
	case r.Chunked:
		delete(h.header, "Content-Length") // Chunked encoding overrides it.
	case len(lengths) > 1:
		h.header["Content-Length"] = lengths[:1] // http1 has checked that repeated values are equal.
	}
	return h
}

// headerOf converts f to an http.Header with canonical names.
func headerOf(f *http1.Fields) http.Header {
	text := f.Text()
	h := make(http.Header, f.Len())
	values := make([]string, f.Len()) // One allocation covers the common case of one value per name.
	for i := range f.Len() {
		name, value := f.In(text, i)
		name = http.CanonicalHeaderKey(name)
		if old := h[name]; old != nil {
			h[name] = append(old, value)
			continue
		}
		values[0] = value
		h[name], values = values[:1:1], values[1:]
	}
	return h
}

// Read reads the response body.
func (x *exchange) Read(p []byte) (int, error) {
	if x.err != nil {
		return 0, x.err
	}
	if len(p) == 0 {
		return 0, nil
	}
	x.c.beforeRead = x.resp.BeforeWait
	n, err := x.readBody(p)
	x.c.beforeRead = nil
	x.c.received(n)
	switch {
	case err == nil:
		return n, nil
	case err == io.EOF: //nolint:errorlint // only an unwrapped io.EOF ends the body
		x.resp.Trailer = x.chunks.trailer
		if x.resp.Trailer != nil {
			RemoveHopByHop(x.resp.Trailer)
		}
		x.err = err
	default:
		x.err = x.explain(fmt.Errorf("read body: %w", err), PhaseBody)
	}
	x.finish(err == io.EOF) //nolint:errorlint // as above
	return n, x.err
}

func (x *exchange) readBody(p []byte) (int, error) {
	switch x.plan.Kind {
	case http1.Chunked:
		return x.chunks.read(x.c.br, p)
	case http1.UntilClose:
		return x.c.br.Read(p)
	}
	if int64(len(p)) > x.left {
		p = p[:x.left]
	}
	n, err := x.c.br.Read(p)
	x.left -= int64(n)
	if x.left == 0 {
		return n, io.EOF
	}
	return n, unexpected(err)
}

// Close ends the exchange. If the body was not read to its end, the connection is closed.
func (x *exchange) Close() error {
	if x.err == nil {
		x.err = errBodyClosed
	}
	x.finish(false)
	return nil
}

// finish waits for the sender and then releases or closes the connection. Only its first call has an effect.
func (x *exchange) finish(whole bool) {
	if x.finished {
		return
	}
	x.finished = true
	if !whole {
		x.c.nc.Close() // frees a sender that is blocked in a write
	}
	sent := x.send.settle()
	alive := x.stop()
	if whole && sent && alive && x.keep && x.c.br.Buffered() == 0 { // bytes left over would be read as the next user's response
		x.c.pool.release(x.c)
		return
	}
	x.c.close()
}

// chunkReader decodes a chunked body (RFC 9112 7.1) from a buffered connection.
type chunkReader struct {
	body    http1.Body
	ready   int // bytes at the beginning of the buffer that are data
	trailer http.Header
}

// read is io.Reader.Read; it returns io.EOF after the trailers.
func (c *chunkReader) read(br *bufio.Reader, p []byte) (int, error) {
	for need := 1; c.ready == 0; {
		// No data is buffered, so read the chunk's data directly. If p is large, bufio then saves a copy.
		if left := c.body.Remaining(); left > 0 && br.Buffered() == 0 {
			n, err := br.Read(p[:min(int64(len(p)), left)])
			c.body.Advance(int64(n))
			return n, unexpected(err)
		}
		if _, err := br.Peek(need); err != nil {
			return 0, unexpected(err)
		}
		b, _ := br.Peek(br.Buffered()) // Peeking at buffered bytes cannot fail.
		skip, data, err := c.body.Next(b)
		switch {
		case err != nil:
			return 0, notHTTP(err)
		case c.body.Done():
			if f := c.body.Trailer(); f.Len() > 0 {
				c.trailer = headerOf(f)
			}
			_, _ = br.Discard(skip)
			return 0, io.EOF
		}
		_, _ = br.Discard(skip)
		if c.ready, need = data, 1; skip+data == 0 { // the decoder needs more than is buffered
			need = len(b) + 1
		}
	}
	n, err := br.Read(p[:min(len(p), c.ready)])
	c.ready -= n
	return n, unexpected(err)
}

// unexpected converts io.EOF to io.ErrUnexpectedEOF.
func unexpected(err error) error {
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}
