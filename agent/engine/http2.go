package engine

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/net/http2"

	"github.com/ushercluster/usher/agent/base/egress"
	"github.com/ushercluster/usher/agent/wire/http1"
	"github.com/ushercluster/usher/transport"
)

// Engines that support only HTTP/2, such as gRPC servers, use the schemes h2c and h2. Dialing one returns an in-memory connection
// on which the caller speaks HTTP/1.1, as with any other engine. Each of these is bridged to its own HTTP/2 connection.
const (
	schemeH2C = "h2c" // without TLS
	schemeH2  = "h2"
)

func (c Config) speaksHTTP2() bool { return c.URL.Scheme == schemeH2C || c.URL.Scheme == schemeH2 }

// link is an in-memory HTTP/1.1 connection that is bridged to an HTTP/2 engine. It reconnects and resends if the engine did not
// process a request.
type link struct {
	net.Conn // the caller's end
	far      net.Conn
	engine   *Engine
	scheme   string
	cancel   context.CancelFunc // cancels the request in progress

	cc *http.ClientConn // Only the serve goroutine changes it.

	isBlameless atomic.Bool // the last request has failed, but not because the engine died on it

	mu     sync.Mutex
	busy   bool             // a request is in progress
	socket transport.Socket // of cc
}

// Watch implements transport.Socket.
func (l *link) Watch() transport.Acks {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.socket.Watch()
}

// overHTTP2 returns a connection whose requests are sent to the engine by HTTP/2.
func (e *Engine) overHTTP2(ctx context.Context) (net.Conn, error) {
	l := &link{engine: e, scheme: "http"}
	if l.Conn, l.far = net.Pipe(); e.tls != nil {
		l.scheme = "https"
	}
	if err := l.dial(ctx); err != nil {
		return nil, err
	}
	ctx, l.cancel = context.WithCancel(context.WithoutCancel(ctx))
	go l.serve(ctx)
	return l, nil
}

var errLinkLost = errors.New("the engine has declined the request, or its machine is silent")

// Read implements net.Conn. It reports the end of the connection as such only if the engine may have died on a request.
func (l *link) Read(p []byte) (int, error) {
	n, err := l.Conn.Read(p)
	if errors.Is(err, io.EOF) && l.isBlameless.Load() {
		err = errLinkLost
	}
	return n, err
}

// Close implements net.Conn.
func (l *link) Close() error {
	l.cancel()
	return l.Conn.Close()
}

// dial opens a new connection to the engine.
func (l *link) dial(ctx context.Context) error {
	e := l.engine
	conn, err := e.openSocket(ctx)
	if err != nil {
		return err
	}
	dial := func(context.Context, string, string) (net.Conn, error) { return conn, nil }
	t := &http.Transport{DialContext: dial, DialTLSContext: dial, Protocols: new(http.Protocols), DisableCompression: true}
	t.Protocols.SetUnencryptedHTTP2(e.tls == nil)
	t.Protocols.SetHTTP2(e.tls != nil)
	cc, err := t.NewClientConn(ctx, l.scheme, e.cfg.URL.Host)
	if err != nil {
		_ = conn.Close()
		return fmt.Errorf("speak HTTP/2 with engine %s: %w", e.cfg.Name, err)
	}
	l.cc = cc

	l.mu.Lock()
	l.socket = transport.SocketOf(conn)
	l.mu.Unlock()

	cc.SetStateHook(func(cc *http.ClientConn) {
		closed := cc.Err() != nil
		l.mu.Lock()
		defer l.mu.Unlock()
		if closed && !l.busy {
			// The expired deadline ends serve. Closing the connection instead would lose a request that serve has just read.
			_ = l.far.SetReadDeadline(time.Unix(1, 0))
		}
	})
	return nil
}

// serve relays requests until either side closes its connection.
func (l *link) serve(ctx context.Context) {
	defer func() { _, _ = l.far.Close(), l.cc.Close() }()
	for in := bufio.NewReader(l.far); l.cc.Err() == nil; l.setBusy(false) {
		if _, err := in.Peek(1); err != nil {
			return
		}
		l.setBusy(true)
		if l.relay(ctx, in) != nil {
			return
		}
	}
}

func (l *link) setBusy(busy bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.busy = busy
	_ = l.far.SetReadDeadline(time.Time{})
}

var errUnread = errors.New("the engine responded before reading the whole request")

// relay forwards one request and its response. After an error, the connection is unusable.
func (l *link) relay(ctx context.Context, in *bufio.Reader) error {
	r, err := http.ReadRequest(in)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	r = r.WithContext(ctx) // Work on a copy, because reading the body's trailers modifies the original request.
	body := newReplay(ctx, r.Body)
	r.RequestURI, r.URL.Scheme, r.URL.Host, r.Close = "", l.scheme, r.Host, false
	delete(r.Header, "Connection")
	if isGRPC(r.Header) {
		r.Header.Set("Te", "trailers") // gRPC servers require this hop-by-hop header, which the door does not forward
	}
	if _, ok := r.Header["User-Agent"]; !ok {
		r.Header["User-Agent"] = nil // otherwise net/http adds a default
	}
	resp, err := l.roundTrip(ctx, r, body)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if err := writeResponse(l.far, resp, r.Method == http.MethodHead); err != nil {
		return err
	}
	if !body.ended.Load() {
		return errUnread
	}
	return nil
}

func isGRPC(h http.Header) bool { return strings.HasPrefix(h.Get("Content-Type"), "application/grpc") }

// writeInterim writes an interim response as HTTP/1.1.
func (l *link) writeInterim(status int, h textproto.MIMEHeader) error {
	b, err := http1.AppendStatusLine(nil, status, http.StatusText(status))
	if err == nil {
		_, err = l.far.Write(http1.AppendEnd(appendHeader(b, http.Header(h))))
	}
	return err
}

// writeResponse streams a response as HTTP/1.1. bodiless is true for the response to a HEAD request.
func writeResponse(out io.Writer, resp *http.Response, bodiless bool) error {
	b, err := http1.AppendStatusLine(nil, resp.StatusCode, http.StatusText(resp.StatusCode))
	if err != nil {
		return err
	}
	bodiless = bodiless || resp.StatusCode == http.StatusNoContent || resp.StatusCode == http.StatusNotModified
	// Trailers require chunked encoding, and gRPC sends trailers without announcing them.
	chunked := resp.ContentLength < 0 || resp.ContentLength > 0 && (len(resp.Trailer) > 0 || isGRPC(resp.Header))
	if chunked && !bodiless {
		delete(resp.Header, "Content-Length")
	}
	b = appendHeader(b, resp.Header)
	switch {
	case bodiless:
	case chunked:
		b = append(b, "Transfer-Encoding: chunked\r\n"...)
	case resp.Header["Content-Length"] == nil: // the stream ended with the headers, as it does for a gRPC error
		b = http1.AppendLength(b, 0)
	}
	if _, err := out.Write(http1.AppendEnd(b)); err != nil || bodiless {
		return err
	}
	piece := make([]byte, 32<<10)
	for {
		n, err := resp.Body.Read(piece)
		b = piece[:n]
		if chunked {
			b = http1.AppendChunk(nil, b)
		}
		if len(b) > 0 {
			if _, werr := out.Write(b); werr != nil {
				return werr
			}
		}
		switch {
		case errors.Is(err, io.EOF) && !chunked:
			return nil
		case errors.Is(err, io.EOF):
			_, err = out.Write(http1.AppendEnd(appendHeader(http1.AppendLastChunk(nil), resp.Trailer)))
			return err
		case err != nil:
			return err
		}
	}
}

func appendHeader(b []byte, h http.Header) []byte {
	for name, values := range h {
		for _, v := range values {
			b, _ = http1.AppendField(b, name, v) // drop headers that are invalid in HTTP/1.1
		}
	}
	return b
}

// Limits for sending a request again.
const (
	maxResends = 3
	maxReplay  = 1 << 20 // the most body bytes that are kept for resending; a request that has sent more is not resent
)

// roundTrip sends a request. If it was never written, or the engine has not processed it, roundTrip sends it again on a new
// connection, whatever its method (RFC 9113 8.7). That is routine with servers that limit the age of connections.
func (l *link) roundTrip(ctx context.Context, r *http.Request, body *replay) (*http.Response, error) {
	defer body.final.Store(true)
	for resends := 0; ; resends++ {
		var written atomic.Bool
		attempt := r.WithContext(httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
			// This hook runs before a header is sent, so if written is false, nothing has reached the engine.
			WroteHeaderField: func(string, []string) { written.Store(true) },
			Got1xxResponse:   l.writeInterim,
		}))
		if r.Body != http.NoBody {
			attempt.Body = body.open()
		}
		resp, err := l.cc.RoundTrip(attempt)
		if err == nil || ctx.Err() != nil {
			l.isBlameless.Store(false)
			return resp, err
		}

		// The request is safe to resend if the connection stopped accepting requests before it was written.
		cameTooLate := !written.Load() && l.cc.Available() == 0
		mayResend := cameTooLate || unprocessed(err)
		l.isBlameless.Store(mayResend || os.IsTimeout(err) || egress.Unreachable(err))
		if !mayResend || resends == maxResends {
			return nil, err
		}
		_, _ = attempt.Body.Close(), l.cc.Close()
		dialing, cancel := context.WithTimeout(ctx, dialTimeout)
		ok := body.complete() && l.dial(dialing) == nil
		cancel()
		if !ok {
			return nil, err
		}
	}
}

// unprocessed reports whether the engine has said that it did not process a request. The retries of http.Transport cannot be
// used, because they include PROTOCOL_ERROR, which promises nothing.
func unprocessed(err error) bool {
	if reset, ok := errors.AsType[http2.StreamError](err); ok {
		return reset.Code == http2.ErrCodeRefusedStream
	}
	// Neither net/http nor x/net/http2 exports an error for a stream whose ID is above the last one in a GOAWAY frame, so the text is
	// compared. A test fails if it changes.
	return err.Error() == "http2: Transport received Server's graceful shutdown GOAWAY"
}

// replay streams a request body to successive attempts. It buffers what it has sent so that the next attempt can start over.
type replay struct {
	pieces chan []byte // closed after the last one
	err    error       // the read error or EOF; valid once pieces is closed
	ended  atomic.Bool // The source has been read to its end.
	final  atomic.Bool // No other attempt will follow.

	mu   sync.Mutex // held by a Read
	kept []byte
	lost bool // kept lacks part of what was sent, so the request cannot be resent
}

// newReplay reads from src in a goroutine, so that an attempt can end while the client sends nothing. The goroutine ends when
// src fails or ends, or when ctx ends.
func newReplay(ctx context.Context, src io.Reader) *replay {
	b := &replay{pieces: make(chan []byte)}
	if src == http.NoBody {
		b.ended.Store(true)
		return b
	}
	go func() {
		defer close(b.pieces)
		for buf := make([]byte, 16<<10); b.err == nil; {
			var n int
			n, b.err = src.Read(buf)
			b.ended.Store(errors.Is(b.err, io.EOF))
			select {
			case b.pieces <- bytes.Clone(buf[:n]):
			case <-ctx.Done():
				b.err = ctx.Err()
			}
		}
	}()
	return b
}

// complete reports whether another attempt can read the body from its beginning. The last attempt must have been closed.
func (b *replay) complete() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return !b.lost
}

// open returns the body for the next attempt.
func (b *replay) open() io.ReadCloser {
	b.mu.Lock()
	defer b.mu.Unlock()
	return &replayReader{body: b, rest: b.kept, closed: make(chan struct{})}
}

type replayReader struct {
	body   *replay
	rest   []byte
	closed chan struct{}
	once   sync.Once
}

// Read implements io.Reader.
func (r *replayReader) Read(p []byte) (int, error) {
	b := r.body
	b.mu.Lock()
	defer b.mu.Unlock()
	for len(r.rest) == 0 {
		select {
		case <-r.closed: // A closed reader must not consume data that the next attempt needs.
			return 0, http.ErrBodyReadAfterClose
		default:
		}
		select {
		case <-r.closed:
		case piece, ok := <-b.pieces:
			if !ok {
				return 0, b.err
			}
			if b.lost = b.lost || b.final.Load() || len(b.kept)+len(piece) > maxReplay; b.lost {
				b.kept = nil
			} else {
				b.kept = append(b.kept, piece...)
			}
			r.rest = piece
		}
	}
	n := copy(p, r.rest)
	r.rest = r.rest[n:]
	return n, nil
}

// Close makes a blocked Read return.
func (r *replayReader) Close() error {
	r.once.Do(func() { close(r.closed) })
	return nil
}
