package door

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"time"

	"github.com/ushercluster/usher/agent/wire/http1"
	"github.com/ushercluster/usher/agent/wire/serve"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/transport"
	"github.com/ushercluster/usher/transport/rawio"
)

// copy sends the response body after the headers in x.out. It leaves the last bytes in x.out.
func (x *fastPath) copy(w *upstream.BorrowedConn) error {
	r, limit := w.Reader(), serve.Ticks(x.r.bodyIdle())
	isVerbatim := x.form != bodyChunked && x.gzip == nil
	for {
		// Hand a large body to x.large, because the reader's small buffer would split it into many system calls.
		if isVerbatim && r.Remaining() >= largeBody {
			w.Received(int(min(r.Remaining(), 1<<30)))
			if err := x.large(w); err != nil {
				return err
			}
		}

		p, err := r.TryBody()
		if p == nil && err == nil && r.ReadAvailable() { // more of the body has arrived, so read it before sending anything
			continue
		}
		if p == nil && err == nil { // the engine has paused: send what is buffered
			if err := cmp.Or(x.gzip.flush(), x.flush(limit)); err != nil {
				return err
			}
			if !x.awaitEngine() {
				return errCutShort
			}
			p, err = r.ReadBody()
			x.pausing = err != nil
		}

		switch {
		case errors.Is(err, io.EOF):
			return x.endBody(r.Trailer())
		case err != nil:
			_ = x.gzip.flush() // The client gets what has arrived; err is the cause to report.
			return fmt.Errorf("read body: %w", err)
		case x.gzip != nil:
			err = x.gzip.write(p)
		default:
			err = x.put(p, limit)
		}
		if err != nil {
			return err
		}
		w.Received(len(p))

		// Flush x.out once it holds gatherSize bytes. Two cases need no flush, because another write follows at once: at the end of the
		// body the caller sends x.out, and if a large verbatim rest remains, x.large sends x.out with the first piece of it.
		isLargeNext := isVerbatim && r.Remaining() >= largeBody
		if len(x.out) >= gatherSize && !r.BodyDone() && !isLargeNext {
			if err := x.flush(limit); err != nil {
				return err
			}
		}
		if isVerbatim && r.BodyDone() {
			return nil
		}
	}
}

// put adds a piece to the body that the client gets.
func (x *fastPath) put(p []byte, limit int64) error {
	switch {
	case x.form == bodyChunked:
		x.out = http1.AppendChunk(x.out, p)
	case len(p) >= largeBody: // write a large piece directly instead of copying it into x.out
		if !x.c.Await(limit) {
			return errCutShort
		}
		_, err := x.c.WriteBoth(x.out, p)
		x.out = x.out[:0] // even on error, so that no byte is sent twice
		if err != nil {
			return &clientError{err}
		}
	default:
		x.out = append(x.out, p...)
	}

	x.result.bytes += int64(len(p))
	return nil
}

// compressedBody is the fast path as the destination of its compressor.
type compressedBody fastPath

// Write implements io.Writer. A compressor writes up to 64 KiB in a row, which would outgrow x.out.
func (b *compressedBody) Write(p []byte) (int, error) {
	x := (*fastPath)(b)
	limit := serve.Ticks(x.r.bodyIdle())
	if len(x.out) >= gatherSize {
		if err := x.flush(limit); err != nil {
			return 0, err
		}
	}
	return len(p), x.put(p, limit)
}

// awaitEngine starts the idle timer for the next part of the engine's response.
func (x *fastPath) awaitEngine() bool {
	idle := x.r.set.Traffic.AnswerIdle
	if idle > 0 && x.row == nil { // Wait longer for a remote engine, so that its owner times out first and reports the stall.
		idle += ownerGrace
	}
	x.pausing = x.c.Await(serve.Ticks(idle))
	return x.pausing
}

// flush sends x.out to the client.
func (x *fastPath) flush(limit int64) error {
	if !x.c.Await(limit) {
		return errCutShort
	}
	if len(x.out) == 0 {
		return nil
	}
	err := x.write(x.out)
	x.out = x.out[:0]
	return err
}

func (x *fastPath) write(b []byte) error {
	if len(b) == 0 {
		return nil // avoid a useless system call
	}
	if _, err := x.c.Write(b); err != nil {
		return &clientError{err}
	}
	return nil
}

// writeEnd sends the rest of the response.
func (x *fastPath) writeEnd() error {
	if len(x.out) == 0 {
		return nil
	}
	if _, err := x.c.WriteEnd(x.out); err != nil {
		return &clientError{err}
	}
	return nil
}

// endBody appends what follows a whole body: the end of the gzip stream, the last chunk, and those trailers f that may be forwarded.
func (x *fastPath) endBody(f *http1.Fields) error {
	err := x.gzip.end(true)
	x.gzip = nil
	if err != nil || x.form != bodyChunked {
		return err
	}

	x.out = http1.AppendLastChunk(x.out)
	for i := range f.Len() {
		if name := f.Name(i); !f.HopByHop(i) && !proxyAuth(name) && !foldedPrefix(name, "x-usher-") {
			x.out = f.AppendTo(x.out, i)
		}
	}
	x.out = http1.AppendEnd(x.out)
	return nil
}

// largeBody is the size from which a body is copied in pieces larger than the Reader's buffer.
const largeBody = 16 << 10

// large copies the rest of a body of known length in large pieces. It also copies a large chunk for a client that does not support
// chunked encoding. x.out is sent with the first piece.
func (x *fastPath) large(w *upstream.BorrowedConn) error {
	limit := serve.Ticks(x.r.bodyIdle())
	if done, err := x.splice(w, limit); done || err != nil {
		return err
	}
	buf := x.d.copyBuffers.take(int64(len(x.out)) + w.Reader().Remaining())
	defer x.d.copyBuffers.give(buf)
	have, err := x.gather(w, *buf, limit)
	if err != nil {
		return err
	}
	r, nc := w.Reader(), w.Net()
	for left := r.Remaining(); left > 0 || have > 0; {
		n := have
		if have = 0; n == 0 {
			if !x.awaitEngine() {
				return errCutShort
			}
			n, err = nc.Read((*buf)[:min(int64(len(*buf)), left)])
			r.Advance(int64(n))
			left -= int64(n)
			x.result.bytes += int64(n)
			x.pausing = err != nil
		}
		if !x.c.Await(limit) {
			return errCutShort
		}
		if werr := x.write((*buf)[:n]); werr != nil {
			return werr
		}
		if err != nil && left > 0 {
			return fmt.Errorf("read body: %w", unexpectedEnd(err))
		}
	}
	return nil
}

// gather moves x.out into buf, followed by the body bytes that are already available, and returns the total length. It returns 0 if
// it has flushed x.out on its own instead.
func (x *fastPath) gather(w *upstream.BorrowedConn, buf []byte, limit int64) (int, error) {
	if len(x.out) > len(buf)/2 {
		return 0, x.flush(limit)
	}
	r := w.Reader()
	room := min(int64(len(buf)-len(x.out)), r.Remaining())
	n, err := r.TryRead(buf[len(x.out):][:room])
	if n == 0 {
		// EOF need not be reported here, because the next read returns it again.
		if ferr := x.flush(limit); ferr != nil || err == nil || errors.Is(err, io.EOF) {
			return 0, ferr
		}
		return 0, fmt.Errorf("read body: %w", err)
	}
	r.Advance(int64(n))
	x.result.bytes += int64(n)
	n += copy(buf, x.out)
	x.out = x.out[:0]
	return n, nil
}

// Bodies of at least splicedBody bytes are spliced in pieces. Each piece must complete within the client's idle timeout, and the
// pieces grow while they complete quickly. Reads from the engine are interrupted after pieceTime, so that a slow engine does not
// trigger the client's timeout.
const (
	splicedBody = 256 << 10
	firstPiece  = 64 << 10
	lastPiece   = 4 << 20
	pieceTime   = time.Second
)

// splice copies a large body between the sockets inside the kernel (splice(2)). It returns false if that is impossible or not
// worthwhile.
func (x *fastPath) splice(w *upstream.BorrowedConn, limit int64) (bool, error) {
	r := w.Reader()
	src, from := w.Net().(*net.TCPConn)
	dst, to := rawio.AsSocket(x.c.Direct())
	if !from || !to || r.Remaining() < splicedBody {
		return false, nil
	}
	if err := x.flush(limit); err != nil {
		return false, err
	}
	part := io.LimitedReader{R: src}
	for piece := int64(firstPiece); r.Remaining() > 0; {
		if !x.c.Await(limit) {
			return false, errCutShort
		}
		began, want := x.d.cfg.Now(), min(piece, r.Remaining())
		part.N = want
		_ = src.SetReadDeadline(began.Add(pieceTime)) // if this fails, the connection is dead, and the read below reports that
		n, err := dst.ReadFrom(&part)
		r.Advance(n)
		x.result.bytes += n
		switch {
		case errors.Is(err, os.ErrDeadlineExceeded):
			if err := x.forwardNext(src, r, limit); err != nil {
				return false, err
			}
		case err != nil && transport.SocketOf(src).Watch().IsOpen: // The error does not say which of the two sockets has failed.
			return false, &clientError{err}
		case err != nil:
			return false, fmt.Errorf("forward body: %w", err)
		case n < want:
			return false, fmt.Errorf("read body: %w", io.ErrUnexpectedEOF)
		case x.d.cfg.Now().Sub(began) < time.Second:
			piece = min(2*piece, lastPiece)
		}
	}
	return true, src.SetReadDeadline(time.Time{})
}

// forwardNext waits for an engine that has paused and forwards its next bytes.
func (x *fastPath) forwardNext(src net.Conn, r *http1.Reader, limit int64) error {
	if err := src.SetReadDeadline(time.Time{}); err != nil {
		return fmt.Errorf("read body: %w", err)
	}
	if !x.awaitEngine() {
		return errCutShort
	}
	buf := x.d.copyBuffers.take(copySize)
	defer x.d.copyBuffers.give(buf)
	n, err := src.Read((*buf)[:min(int64(len(*buf)), r.Remaining())])
	r.Advance(int64(n))
	x.result.bytes += int64(n)
	if x.pausing = err != nil; x.pausing {
		return fmt.Errorf("read body: %w", unexpectedEnd(err))
	}
	if !x.c.Await(limit) {
		return errCutShort
	}
	return x.write((*buf)[:n])
}

func unexpectedEnd(err error) error {
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}
