package door

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/wire/http1"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/transport/rawio"
)

// maxReplay is the largest request body that is buffered so that the request can be retried.
const maxReplay = 64 << 10

// longestTurn is how long an owner waits for an upload that pauses while its client sends others by HTTP/2.
const longestTurn = time.Hour

// Errors for a request body that the client failed to send.
var (
	errBodyTooLarge = errors.New("request body is larger than allowed")
	errBodyStalled  = errors.New("request body made no progress")
	errBodyForm     = errors.New("request body has invalid framing")
)

// renewEvery is how often a deadline is extended while data flows. Setting one for each read costs more than parsing the headers.
const renewEvery = time.Second

// body is a request body. A small body of known length is buffered before forwarding, so that it can be sent again. Any other body
// is streamed and can be sent only once.
type body struct {
	src    io.Reader
	rc     *http.ResponseController
	length int64 // -1 if the body is chunked, 0 if there is no body
	limit  int64 // maximum size in bytes; 0 for no limit
	idle   time.Duration
	now    func() time.Time

	small   []byte // the buffered body; nil if it is streamed
	read    int64
	started bool         // reading has begun
	err     error        // the first read error, which all later reads return too
	endedAt atomic.Int64 // when the last byte was read, in Unix nanoseconds; 0 until then
	stopped atomic.Bool  // stop was called: the rest of the body is not needed

	mu      sync.Mutex // guards the read deadline, which the response's goroutine also extends
	renewed time.Time  // when the deadline was last set
}

// newBody wraps the body of a request. If keep is true, it buffers a small body. Any error is the client's fault.
func newBody(r *http.Request, rc *http.ResponseController, t TrafficSettings, now func() time.Time, keep bool) (*body, error) {
	b := &body{src: r.Body, rc: rc, length: r.ContentLength, limit: t.MaxBodyBytes, idle: t.BodyIdle, now: now}
	if b.limit > 0 && b.length > b.limit {
		return b, errBodyTooLarge
	}
	// A client that expects 100 Continue should get it from the engine, not from the door.
	if !keep || b.length <= 0 || b.length > maxReplay || r.Header["Expect"] != nil {
		return b, nil
	}
	return b, b.buffer()
}

// initialBodyBuffer is the initial size of a body's buffer.
const initialBodyBuffer = 4 << 10

// buffer buffers the whole body. The buffer grows as data arrives instead of trusting Content-Length, because one HTTP/2 connection
// can announce a hundred bodies and send none.
func (b *body) buffer() error {
	small := make([]byte, 0, min(b.length, initialBodyBuffer))
	for int64(len(small)) < b.length {
		small = slices.Grow(small, int(min(b.length-int64(len(small)), int64(max(len(small), initialBodyBuffer)))))
		n, err := io.ReadFull(b, small[len(small):min(cap(small), int(b.length))])
		small = small[:len(small)+n]
		if errors.Is(err, io.EOF) && len(small) > 0 {
			err = io.ErrUnexpectedEOF
		}
		if err != nil {
			return err
		}
	}
	b.small = small
	b.endedAt.Store(b.now().UnixNano())
	return nil
}

// Read implements io.Reader. It enforces the idle timeout and the size limit.
func (b *body) Read(p []byte) (int, error) {
	if b.err != nil {
		return 0, b.err
	}
	b.renew()
	n, err := b.src.Read(p)
	return b.checkRead(n, err)
}

// ReadPipe implements upstream.PipeReader with the same limits as Read.
func (b *body) ReadPipe(p *rawio.Pipe) (int, bool, error) {
	src, ok := b.src.(upstream.PipeReader)
	if !ok || b.err != nil {
		return 0, false, nil
	}
	b.renew()
	n, ok, err := src.ReadPipe(p)
	if !ok {
		return 0, false, nil
	}
	n, err = b.checkRead(n, err)
	return n, true, err
}

func (b *body) renew() {
	b.started = true
	b.mu.Lock()
	defer b.mu.Unlock()
	b.moveDeadline()
}

// keepAlive restarts the idle time because the response has made progress: a client that has subscribed to a stream has
// nothing more to send. b may be nil.
func (b *body) keepAlive() {
	if b == nil || !b.unread() {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.stopped.Load() && !b.renewed.IsZero() {
		b.moveDeadline()
	}
}

// idleFor returns the time since the deadline was last moved.
func (b *body) idleFor() time.Duration {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.now().Sub(b.renewed)
}

// moveDeadline extends the read deadline. The caller must hold b.mu.
func (b *body) moveDeadline() {
	if now := b.now(); b.idle > 0 && now.Sub(b.renewed) >= renewEvery {
		b.renewed = now
		_ = b.rc.SetReadDeadline(now.Add(b.idle + renewEvery))
	}
}

// checkRead applies the size limit to the result of a read and classifies its error.
func (b *body) checkRead(n int, err error) (int, error) {
	b.read += int64(n)
	switch {
	case b.limit > 0 && b.read > b.limit:
		b.err = errBodyTooLarge
		return 0, b.err
	case errors.Is(err, io.EOF):
		b.err = err
		b.endedAt.Store(b.now().UnixNano()) // no deadline needs to be cleared, because the server does that at EOF
	case err == nil && b.read == b.length:
		b.endedAt.Store(b.now().UnixNano()) // Record the end now, because a caller that knows the length never reads on until EOF.
	case err != nil:
		// A timeout means that the client has stalled only if the idle limit has been reached. An earlier one was caused by b.stop.
		// The check tolerates one second, because other code that waits for the same bytes may time out that much earlier.
		b.err = err
		switch {
		case errors.Is(err, os.ErrDeadlineExceeded):
			if b.idleFor() >= b.idle-renewEvery {
				b.err = errBodyStalled
			}
		case b.length < 0 && !connectionError(err): // the connection is intact, so the chunked encoding must be malformed
			b.err = fmt.Errorf("%w: %w", errBodyForm, err)
		}
	}
	return n, b.err
}

// clientProblem returns the error page for a client that failed to send its body, or nil. Check it before other errors, because the
// HTTP/2 server cancels the request when a read fails.
func (b *body) clientProblem() *page.Problem {
	switch {
	case errors.Is(b.err, errBodyTooLarge):
		return page.BodyTooLarge
	case errors.Is(b.err, errBodyStalled):
		return page.BodyStalled
	case errors.Is(b.err, errBodyForm):
		if bad, ok := errors.AsType[*http1.Error](b.err); ok { // HTTP/2 has other error types
			return page.Malformed(bad)
		}
		return page.BadRequest
	}
	return nil
}

// connectionError reports whether a read failed because either side closed the connection. Callers treat all other errors as
// malformed chunks, for which net/http has no error type.
func connectionError(err error) bool {
	var ne net.Error
	return errors.As(err, &ne) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, io.EOF) ||
		errors.Is(err, net.ErrClosed) || errors.Is(err, io.ErrClosedPipe) || errors.Is(err, http.ErrBodyReadAfterClose)
}

// stop interrupts a blocked Read.
func (b *body) stop() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.stopped.Store(true)
	_ = b.rc.SetReadDeadline(time.Unix(1, 0))
}

// context returns a context like ctx that stop does not cancel. net/http cancels ctx when a read fails, but after stop that does
// not mean that the client has disconnected.
func (b *body) context(ctx context.Context) (context.Context, context.CancelFunc) {
	if !b.unread() {
		return ctx, func() {}
	}
	own, cancel := context.WithCancel(context.WithoutCancel(ctx))
	release := context.AfterFunc(ctx, func() {
		if !b.stopped.Load() {
			cancel()
		}
	})
	return own, func() { release(); cancel() }
}

// streamed reports whether the body is forwarded as it arrives, and can therefore be sent only once.
func (b *body) streamed() bool { return b.length != 0 && b.small == nil }

// replayable reports whether the body can still be sent from its beginning.
func (b *body) replayable() bool { return !b.streamed() || !b.started }

// unread reports whether the client may still be sending. It is safe to call during a Read.
func (b *body) unread() bool { return b.length != 0 && b.endedAt.Load() == 0 }

// reader returns the body for one attempt, or nil if there is none. For a streamed body it also returns a function that stops it.
func (b *body) reader() (io.Reader, func()) {
	switch {
	case b.length == 0:
		return nil, nil
	case b.small != nil:
		return bytes.NewReader(b.small), nil
	}
	return b, b.stop
}
