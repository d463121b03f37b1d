package resume

import (
	"bufio"
	"context"
	"io"
	"net"
	"net/http"
	"sync/atomic"

	"github.com/coder/websocket"
)

// link is one of a page's WebSockets to the engine.
type link struct {
	*websocket.Conn
	wire     wire
	receipts receipts // the page's lock guards it
}

// wire is the connection below a link. It records a failed read, because the WebSocket library reports a connection that ends within a
// message as the end of that message.
type wire struct {
	net.Conn
	broken atomic.Bool
}

func (w *wire) Read(b []byte) (int, error) {
	n, err := w.Conn.Read(b)
	if err != nil {
		w.broken.Store(true)
	}
	return n, err
}

// hijacker hands a wire to the WebSocket library.
type hijacker struct {
	http.ResponseWriter
	wire *wire
}

func (h hijacker) Hijack() (_ net.Conn, buffers *bufio.ReadWriter, err error) {
	h.wire.Conn, buffers, err = http.NewResponseController(h.ResponseWriter).Hijack()
	return h.wire, buffers, err
}

// accept completes the handshake. If it fails, it has sent a response.
func accept(w http.ResponseWriter, r *http.Request) (l *link, err error) {
	l = &link{}
	w.Header().Set(Header, "1")
	l.Conn, err = websocket.Accept(hijacker{w, &l.wire}, r, &websocket.AcceptOptions{
		InsecureSkipVerify: true, // The door has checked the origin.
		CompressionMode:    websocket.CompressionNoContextTakeover,
	})
	return l, err
}

// drop closes the connection without a close code, so that the script resumes.
func (l *link) drop() { _ = l.CloseNow() }

// readPieces passes the pieces of all messages to take, until that or the connection fails. Only a piece is in memory at a time, so
// messages need no size limit. A message is always split at the same offsets.
func readPieces(c *websocket.Conn, take func(piece) error) error {
	c.SetReadLimit(-1)
	for {
		kind, r, err := c.Reader(context.Background())
		for p := (piece{message: message{kind: kind}}); err == nil && !p.last; p.offset += pieceSize {
			p.data, err = io.ReadAll(io.LimitReader(r, pieceSize))
			p.last = len(p.data) < pieceSize
			if err == nil {
				err = take(p)
			}
		}
		if err != nil {
			return err
		}
	}
}

// appWriter passes a page's messages on to the app. It is not safe for concurrent use.
type appWriter struct {
	app     *websocket.Conn
	open    io.WriteCloser // the message in progress, or nil
	written int            // its bytes so far
}

// write reports whether p has completed a message. After a cut, the script repeats the whole message, so write skips what the app
// already has. It ignores errors, which the reader of the app's WebSocket notices too.
func (w *appWriter) write(p piece) (complete bool) {
	if p.offset < w.written {
		return false
	}
	if p.isWhole() {
		_ = w.app.Write(context.Background(), p.kind, p.data)
		return true
	}
	if w.open == nil {
		if w.open, _ = w.app.Writer(context.Background(), p.kind); w.open == nil {
			return p.last
		}
	}
	_, _ = w.open.Write(p.data)
	w.written += len(p.data)
	if p.last {
		_ = w.open.Close()
		*w = appWriter{app: w.app}
	}
	return p.last
}
