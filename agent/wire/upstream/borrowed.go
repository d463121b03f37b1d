package upstream

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/ushercluster/usher/agent/wire/http1"
	"github.com/ushercluster/usher/transport/rawio"
)

// BorrowedConn is a connection of a pool that the caller writes a request to, and reads the answer
// from, by itself and without allocations. It is an alternative to RoundTrip without its deadlines,
// retries and goroutines: the caller has Cut called when the exchange takes too long or the client
// has gone. It ends by Return or Drop, exactly once. All methods but Cut are for one goroutine.
type BorrowedConn struct {
	c      *conn
	reader *http1.Reader
	writer *rawio.Writer
}

// Borrow returns a connection that has been idle and is healthy, or a stream of the trunk; nil when there is none,
// for RoundTrip to open one. repeatable says that the request can be sent once more if the connection
// ends under it.
func (p *Pool) Borrow(repeatable bool) *BorrowedConn {
	var c *conn
	if p.crowded() {
		c = p.takeStream()
	}
	if c == nil {
		c = p.takeIdle(repeatable)
	}
	if c == nil {
		return nil
	}
	if c.borrowed.c == nil {
		c.borrowed = BorrowedConn{c: c, reader: http1.NewReader(c.nc, p.cfg.Buffers.responseBuffers()), writer: rawio.NewWriter(c.nc)}
	}
	c.beginExchange()
	if c.clearDeadlines() != nil {
		c.close()
		return nil
	}
	p.cfg.Metrics.countReused()
	if p.cfg.AnyByte {
		p.silence.await(p.cfg.Now)
	}
	return &c.borrowed
}

// clearDeadlines takes away what RoundTrip may have left: it arms coarsely.
func (c *conn) clearDeadlines() error {
	c.read.mu.Lock()
	defer c.read.mu.Unlock()
	if c.read.set.IsZero() && c.write.IsZero() {
		return nil
	}
	c.read.set, c.write = time.Time{}, time.Time{}
	return c.nc.SetDeadline(time.Time{})
}

// Write writes a request, or a piece of one.
func (w *BorrowedConn) Write(b []byte) (int, error) { return w.writer.Write(b) }

// Net is the connection itself, for bodies that are not read by the Reader.
func (w *BorrowedConn) Net() net.Conn { return w.c.nc }

// Reader reads the answer.
func (w *BorrowedConn) Reader() *http1.Reader { return w.reader }

// For says whom the exchange is for: Request.Session.
func (w *BorrowedConn) For(session uint64) { w.c.session.Store(session) }

// Streams says that the answer is an event stream.
func (w *BorrowedConn) Streams() { w.c.stream.Store(true) }

// OpenEnded says that the response may never end.
func (w *BorrowedConn) OpenEnded() { w.c.markOpenEnded() }

// Received counts bytes of the response's body, which tell a download from a feed.
func (w *BorrowedConn) Received(n int) { w.c.received(n) }

// Answered is to be called with the head of the answer. On an error, ErrCut, nothing of it may
// be passed on, and the exchange has failed.
func (w *BorrowedConn) Answered() error {
	if err := w.c.beginAnswer(); err != nil {
		return err
	}
	w.c.pool.cfg.Metrics.countAnswered()
	w.silent(true)
	return nil
}

func (w *BorrowedConn) silent(answered bool) {
	if p := w.c.pool; p.cfg.AnyByte {
		p.silence.done(p.cfg.Now, answered)
	}
}

// Cut ends the exchange: whoever reads or writes gets an error. It may be called by any
// goroutine, before Return or Drop.
func (w *BorrowedConn) Cut() { _ = w.c.nc.Close() }

// Keep makes the connection the client's own, as Response.Pinned; see Pin. What it already
// is stays.
func (w *BorrowedConn) Keep() *Pin {
	if w.c.pin == nil {
		newPin(w.c)
	}
	return w.c.pin
}

// Return gives the connection back, after an exchange that has left nothing behind.
func (w *BorrowedConn) Return() {
	w.reader.Release()
	w.c.pool.release(w.c)
}

// Drop closes the connection.
func (w *BorrowedConn) Drop() {
	w.reader.Release()
	w.c.close()
}

// Failed ends an exchange that came to no head of an answer. The error is of the kinds that
// RoundTrip returns; stale says that the connection had died while it was idle, so that
// nobody has seen the request, or nobody minds if it is idempotent.
func (w *BorrowedConn) Failed(ctx context.Context, err error, sent bool) (reason error, stale bool) {
	wasCut, answered := w.c.answer.Load() == cut, len(w.reader.Buffered()) > 0
	p := w.c.pool
	w.silent(false)
	w.Drop()
	var bad *http1.Error
	switch {
	case !sent:
		reason, stale = &NotSentError{Err: err}, true
	case w.c.ended.Load():
		reason = ErrEnded
	case wasCut:
		reason = ErrCut
	case errors.As(err, &bad):
		reason = &BadAnswerError{Reason: bad.Reason}
	case isTimeout(err):
		reason = &TimeoutError{Phase: PhaseHead}
	case answered:
		reason = fmt.Errorf("read head: %w", err)
	default:
		reason, stale = fmt.Errorf("%w: %w", ErrNoAnswer, err), true
	}
	if stale {
		p.cfg.Metrics.countRetry()
	} else {
		p.cfg.Metrics.countExchange(ctx, reason)
	}
	return reason, stale
}
