package engine

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptrace"
	"sync"
	"sync/atomic"

	"golang.org/x/net/http2"
)

// Limits for sending a request again.
const (
	maxResends = 3
	maxReplay  = 1 << 20 // maximum body bytes that may already have been sent
)

// roundTrip sends a request. If it was never written, or the engine has not processed it, roundTrip sends it again on a new
// connection, whatever its method (RFC 9113 8.7). That is routine with servers that limit the age of connections.
func (l *link) roundTrip(ctx context.Context, r *http.Request, body *replay) (*http.Response, error) {
	defer body.final.Store(true)
	for resends := 0; ; resends++ {
		var written atomic.Bool
		attempt := r.WithContext(httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
			WroteHeaderField: func(string, []string) { written.Store(true) }, // called before the header is sent
			Got1xxResponse:   l.writeInterim,
		}))
		if r.Body != http.NoBody {
			attempt.Body = body.open()
		}
		resp, err := l.cc.RoundTrip(attempt)
		if err == nil || ctx.Err() != nil || resends == maxResends {
			return resp, err
		}
		if cameTooLate := !written.Load() && l.cc.Available() == 0; !cameTooLate && !unprocessed(err) {
			return nil, err
		}
		_, _ = attempt.Body.Close(), l.cc.Close()
		dialing, cancel := context.WithTimeout(ctx, dialTimeout)
		ok := body.complete() && l.dial(dialing) == nil
		if cancel(); !ok {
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
	// Neither net/http nor x/net/http2 has a type or an exported value for a stream above the last ID. A test pins the text.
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
	lost bool // kept is incomplete
}

// newReplay reads from src in a goroutine, so that an attempt can end while the client sends nothing. The goroutine ends when
// src fails or ends, or after ctx.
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
		case <-r.closed: // It must not take a piece from the next attempt.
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
