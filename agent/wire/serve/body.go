package serve

import (
	"errors"
	"io"
	"maps"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/wire/http1"
	"github.com/ushercluster/usher/transport/rawio"
)

// body is the Body of an *http.Request that Conn.Handle builds. Only one goroutine may call Read at a time, but it need not be the
// Handler's.
type body struct {
	c       *Conn
	w       *writer
	early   []byte // the whole body, if it was read before Handle
	trailer http.Header

	mu     sync.Mutex // held during reads
	rest   []byte     // unread part of the current piece
	err    error
	closed atomic.Bool
	done   atomic.Bool // the whole body has been read from the connection
	timed  atomic.Bool // a read deadline is set

	completing sync.Mutex // held while the body completes or a read deadline is set, so that no deadline outlives the body
}

// Read implements io.Reader. It returns an *http1.Error for invalid framing.
func (b *body) Read(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed.Load() {
		return 0, http.ErrBodyReadAfterClose
	}
	if b.err != nil || len(p) == 0 {
		return 0, b.err
	}
	if len(b.rest) == 0 {
		b.w.sendContinue()
		if n, err := b.direct(p); n > 0 || err != nil {
			return n, err
		}
		if b.rest, b.err = b.piece(); b.err != nil {
			return 0, b.err
		}
	}
	n := copy(p, b.rest)
	if b.rest = b.rest[n:]; len(b.rest) == 0 && b.c.reader.BodyDone() {
		b.err = io.EOF // Detect the end without waiting for another Read.
		b.complete()
	}
	return n, nil
}

// minDirectRead is the minimum buffer size for which Read reads straight from the connection, without copying.
const minDirectRead = 16 << 10

// direct reads from the connection straight into p, if p is large and no body data is buffered. Otherwise it returns 0 and no
// error.
func (b *body) direct(p []byte) (int, error) {
	r := b.c.reader
	// If the body was read before Handle (b.early), watchClient may be using the connection's reader, so direct must not.
	if b.early != nil || len(p) < minDirectRead || r.Chunked() {
		return 0, nil
	}
	left := r.Remaining()
	if left == 0 {
		return 0, nil
	}
	n, err := b.c.direct.Read(p[:min(int64(len(p)), left)])
	r.Advance(int64(n))
	if r.BodyDone() {
		b.err = io.EOF
		b.complete()
		return n, nil
	}
	if err != nil && n == 0 {
		if errors.Is(err, io.EOF) {
			err = io.ErrUnexpectedEOF
		}
		b.err = err
		return 0, err
	}
	return n, nil
}

// ReadPipe is like Read but splices into a pipe, so that the data is not copied through user space. If ok is false, the caller must
// use Read.
func (b *body) ReadPipe(p *rawio.Pipe) (n int, ok bool, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	src, isSocket := rawio.AsSocket(b.c.direct)
	r := b.c.reader
	// Splicing needs a socket, and unframed data that is not buffered.
	if !isSocket || b.closed.Load() || b.err != nil || len(b.rest) > 0 || b.early != nil || r.Chunked() || r.Remaining() == 0 {
		return 0, false, nil
	}
	b.w.sendContinue()
	n, err = p.ReadFrom(src, r.Remaining())
	r.Advance(int64(n))
	if r.BodyDone() {
		b.err = io.EOF
		b.complete()
		return n, true, nil
	}
	if errors.Is(err, io.EOF) {
		err = io.ErrUnexpectedEOF
	}
	b.err = err
	return n, true, err
}

// piece returns the next piece of the body.
func (b *body) piece() ([]byte, error) {
	if b.early != nil {
		p := b.early
		b.early = nil
		return p, nil // The connection's reader is already at the end of the body.
	}
	p, err := b.c.reader.ReadBody()
	if errors.Is(err, io.EOF) {
		b.keepTrailer(b.c.reader.Trailer())
		b.complete()
		return nil, io.EOF
	}
	return p, err
}

func (b *body) keepTrailer(f *http1.Fields) {
	if b.trailer == nil || f == nil {
		return
	}
	maps.Copy(b.trailer, header(f))
}

// complete records that the whole body has been read. From then on, the connection is watched for a disconnect.
func (b *body) complete() {
	b.completing.Lock()
	b.resetDeadline()
	b.done.Store(true)
	b.completing.Unlock()
	// Change the stage from working to awaiting, unless the connection was aborted meanwhile.
	for {
		w := b.c.state.Load()
		if stageOf(w) != working || b.c.state.CompareAndSwap(w, w&^(1<<stageBits-1)|int64(awaiting)) {
			return
		}
	}
}

// resetDeadline clears the read deadline, which applies only to this body.
func (b *body) resetDeadline() {
	if b.timed.Swap(false) {
		_ = b.c.nc.SetReadDeadline(time.Time{}) // The error is ignored, because the next read detects a broken connection.
	}
}

// Close implements io.Closer. It does not read the rest of the body.
func (b *body) Close() error {
	b.closed.Store(true)
	return nil
}

// Limits for discarding a body that the Handler did not read. Beyond them, the connection is closed instead of reused.
const (
	maxUnread  = 256 << 10
	unreadTime = time.Second
)

// large reports whether the body is unfinished and too large to be worth discarding.
func (b *body) large(length int64) bool { return !b.done.Load() && length > maxUnread }

// drain discards the unread part of the body and reports whether it reached the end.
func (b *body) drain() bool {
	if b.done.Load() {
		return true
	}
	_ = b.c.nc.SetReadDeadline(b.c.s.cfg.Now().Add(unreadTime))
	b.timed.Store(true)
	for left := maxUnread; left > 0; {
		p, err := b.piece()
		if left -= len(p); err != nil {
			return b.done.Load()
		}
	}
	return false
}

// end interrupts any Read in progress, waits for it, and makes further reads fail.
func (b *body) end() {
	b.closed.Store(true)
	if b.done.Load() {
		return
	}
	b.timed.Store(true)
	_ = b.c.nc.SetReadDeadline(time.Unix(1, 0))
	b.mu.Lock()
	defer b.mu.Unlock()
}
