package upstream

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/wire/http1"
	"github.com/ushercluster/usher/transport/rawio"
)

// BorrowedConn is a pooled connection on which the caller writes a request and reads the response itself, without allocating.
// Unlike RoundTrip, it has no deadlines, retries or goroutines, so the caller must call Cut on a timeout or if the client
// disconnects. The caller must finish with exactly one call of Return or Drop. Only Cut is safe for concurrent use.
type BorrowedConn struct {
	c      *conn
	reader *http1.Reader
	writer *rawio.Writer
	asks   bool // Send checks the connection, with http1.Reader.Ask
	wasCut atomic.Bool
}

// Borrow returns an idle connection or a trunk stream. It returns nil if there is none, and the caller should then use
// RoundTrip, which can dial. repeatable says that the request can be resent if the connection turns out to be closed.
func (p *Pool) Borrow(repeatable bool) *BorrowedConn {
	var c *conn
	if p.crowded() {
		c = p.takeStream()
	}
	if c == nil {
		c = p.takeIdle(repeatable, true)
	}
	if c == nil {
		return nil
	}
	if c.borrowed.c == nil { // the first use of this connection
		c.borrowed = BorrowedConn{c: c, reader: http1.NewReader(c.nc, p.cfg.Buffers.responseBuffers()), writer: rawio.NewWriter(c.nc)}
		c.borrowed.asks = c.borrowed.reader.CanAsk()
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

// clearDeadlines clears any deadlines that an earlier RoundTrip has left on the connection.
func (c *conn) clearDeadlines() error {
	c.read.mu.Lock()
	defer c.read.mu.Unlock()
	if c.read.set.IsZero() && c.write.IsZero() {
		return nil
	}
	c.read.set, c.write = time.Time{}, time.Time{}
	return c.nc.SetDeadline(time.Time{})
}

// Send writes a whole request, and may also wait for the first bytes of the response, which the Reader then holds. So an error with
// written == len(request) is one of reading. Nothing is written to a connection that was closed, or received data, while it was idle.
func (w *BorrowedConn) Send(request []byte) (written int, err error) {
	if w.asks {
		written, err = w.reader.Ask(request)
		if p := w.c.pool; err != nil && errors.Is(err, http1.ErrNotQuiet) {
			p.learnIdleTimeout(0, false)
			p.cfg.Metrics.countStale()
		}
		if err != nil || written == len(request) {
			return written, err
		}
	}
	n, err := w.writer.Write(request[written:])
	return written + n, err
}

// Net returns the underlying connection, for bodies that bypass the Reader.
func (w *BorrowedConn) Net() net.Conn { return w.c.nc }

// Reader returns the reader for the response.
func (w *BorrowedConn) Reader() *http1.Reader { return w.reader }

// For records the session that the exchange belongs to, like Request.Session.
func (w *BorrowedConn) For(session uint64) { w.c.session.Store(session) }

// Hold is the equivalent of setting Request.Hold and Request.Safe.
func (w *BorrowedConn) Hold(hold time.Duration, safe bool) { w.c.setHold(hold, safe) }

// Movable is the equivalent of setting Request.Movable.
func (w *BorrowedConn) Movable() { w.c.response.CompareAndSwap(awaited, awaitedMovable) }

// Streams marks the response as an event stream.
func (w *BorrowedConn) Streams() { w.c.stream.Store(true) }

// OpenEnded marks the response as one that may never end.
func (w *BorrowedConn) OpenEnded() { w.c.markOpenEnded() }

// Received counts bytes of the response body. Their rate distinguishes a download from a slow feed.
func (w *BorrowedConn) Received(n int) { w.c.received(n) }

// Answered must be called once the response headers have been read. If it returns ErrCut, the exchange has failed and no part of
// the response may be forwarded.
func (w *BorrowedConn) Answered() error {
	if err := w.c.beginResponse(); err != nil {
		return err
	}
	w.c.pool.cfg.Metrics.countAnswered()
	w.silent(true)
	return nil
}

// silent records that this exchange no longer waits for a response, so that it stops counting toward Pool.Silence. answered is true if
// the response headers have arrived.
func (w *BorrowedConn) silent(answered bool) {
	if p := w.c.pool; p.cfg.AnyByte {
		p.silence.done(p.cfg.Now, answered)
	}
}

// Cut aborts the exchange, so that reads and writes fail. Any goroutine may call it before Return or Drop.
func (w *BorrowedConn) Cut() {
	w.wasCut.Store(true)
	_ = w.c.nc.Close()
}

// WasEnded reports whether Cut or Pool.End has aborted the exchange, so that its errors are not the destination's fault.
func (w *BorrowedConn) WasEnded() bool { return w.wasCut.Load() || w.c.ended.Load() }

// Keep reserves the connection for the current client, and returns the Pin that the client's later requests must use (see
// Response.Pinned). If the connection is already reserved, Keep returns the existing Pin.
func (w *BorrowedConn) Keep() *Pin {
	if w.c.pin == nil {
		newPin(w.c)
	}
	return w.c.pin
}

// Return puts the connection back in the pool. The exchange must be complete, with no unread data.
func (w *BorrowedConn) Return() {
	w.reader.Release()
	w.c.pool.release(w.c)
}

// Drop closes the connection.
func (w *BorrowedConn) Drop() {
	w.reader.Release()
	w.c.close()
}

// AsClosed converts a reason from Failed as Request.ReportsClose does. mayResend means that the failure was stale, and the request is
// idempotent.
func (w *BorrowedConn) AsClosed(reason error, sentAt time.Time, mayResend bool) error {
	return w.c.asClosed(reason, sentAt, mayResend)
}

// Failed drops the connection after an exchange that produced no response headers, and converts err to one of RoundTrip's errors.
// stale means that the connection appears to have died while idle, so the request may be retried if it was not sent or is
// idempotent.
func (w *BorrowedConn) Failed(ctx context.Context, err error, sent bool) (reason error, stale bool) {
	wasCut, answered := w.c.response.Load() == cut, len(w.reader.Buffered()) > 0
	p := w.c.pool
	w.silent(false)
	w.c.noteUnread()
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
	case answered: // part of a response has arrived, so the connection was not stale
		reason = fmt.Errorf("read response headers: %w", err)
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
