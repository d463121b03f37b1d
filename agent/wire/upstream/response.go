package upstream

import (
	"io"
	"net"
	"net/http"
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

	// Pinned, if not nil, says that the connection now carries one client's
	// authentication (NTLM or Negotiate): pass it as Request.Pin with all further
	// requests of the same client connection, and close it when that ends. It is
	// the Request's own Pin if it had one.
	Pinned *Pin

	// After a 101, Conn is the engine's connection, without deadlines, and Buffered holds any data that was read after the headers.
	// The caller owns both.
	Conn     net.Conn
	Buffered []byte
}
