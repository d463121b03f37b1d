package upstream

import (
	"errors"
	"io"
	"net"
	"net/http"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/transport/rawio"
)

const (
	continueWait = time.Second            // how long to wait for a 100 before sending the body anyway (RFC 9110 10.1.1)
	lastWrite    = 100 * time.Millisecond // time for the final write once the response is complete
	afterBroken  = 5 * time.Second        // how long to wait for a response after a failed write
)

var errStopped = errors.New("sending was stopped")

// sender writes a request body while the exchange reads the response. A nil sender stands for a request without a body, and is safe
// to use.
type sender struct {
	c     *conn
	r     *Request
	idle  time.Duration // timeout for reads from the body
	limit time.Duration // timeout for writes to the engine

	go100 chan struct{} // closed when the engine sends a 100; nil if none is expected
	quit  chan struct{} // closed by end
	done  chan struct{}

	proceedOnce, endOnce sync.Once
	reading              atomic.Bool           // Body.Read has been called, or was about to be
	last                 atomic.Bool           // all of the body has been read
	cause                atomic.Pointer[error] // why the sender closed the connection
	sent                 bool                  // the whole body was sent; valid after done
}

func startSender(c *conn, r *Request) *sender {
	s := &sender{c: c, r: r, idle: pick(r.BodyIdle, c.pool.cfg.BodyIdle), limit: headTimeout(r, c.pool),
		quit: make(chan struct{}), done: make(chan struct{})}
	if r.expectsContinue() {
		s.go100 = make(chan struct{})
	}
	go s.run()
	return s
}

func (s *sender) run() {
	defer close(s.done)
	if s.go100 != nil && !s.await100() {
		return
	}
	bufs := s.c.pool.cfg.Buffers
	b := bufs.chunk()
	defer bufs.putChunk(b)
	var err error
	if s.r.chunked() {
		err = s.sendChunked(*b)
	} else {
		err = s.sendSized(*b)
	}
	s.conclude(err)
}

// conclude handles the end of sending the request body. After a success, it starts the timeout for the response headers. After an error,
// it fails the exchange, unless sending was stopped on purpose or the engine may still have sent a response.
func (s *sender) conclude(err error) {
	var body *BodyError
	switch {
	case err == nil:
		s.sent = true
		s.c.setHeadBy(headBy(s.r, s.c.pool))
	case s.stopped(): // the exchange no longer wants the body, so this is no failure
	case errors.As(err, &body), errors.Is(err, ErrBadField):
		s.fail(err)
	case isTimeout(err):
		s.fail(&TimeoutError{Phase: PhaseSend})
	default:
		// The engine has closed its side. It may have sent an error response first, so wait briefly for one.
		s.c.setHeadBy(s.c.pool.cfg.Now().Add(afterBroken))
	}
}

// fail records the cause and closes the connection, which interrupts the reader.
func (s *sender) fail(err error) {
	s.cause.Store(&err)
	s.c.nc.Close()
}

func (s *sender) await100() bool {
	t := time.NewTimer(continueWait)
	defer t.Stop()
	select {
	case <-s.go100:
		return true
	case <-t.C:
		return true
	case <-s.quit:
		return false
	}
}

// PipeReader is a Body that the kernel can splice. ReadPipe is like Read, into an empty pipe. If ok is false, the caller must use
// Read.
type PipeReader interface {
	ReadPipe(p *rawio.Pipe) (n int, ok bool, err error)
}

// minSplice is the minimum body size for which splicing pays off.
const minSplice = 128 << 10

// sendPiped splices as much of the body as possible and returns the number of bytes left.
func (s *sender) sendPiped(left int64) (int64, error) {
	body, ok := s.r.Body.(PipeReader)
	dst, isSocket := s.c.nc.(*net.TCPConn)
	if !ok || !isSocket || left < minSplice {
		return left, nil
	}
	p := rawio.GetPipe()
	if p == nil {
		return left, nil
	}
	defer rawio.PutPipe(p)
	for left > 0 {
		if err := s.beginRead(); err != nil {
			return left, err
		}
		n, ok, err := body.ReadPipe(p)
		if !ok {
			return left, nil
		}
		if left -= int64(n); left == 0 {
			s.last.Store(true)
		}
		if n > 0 {
			if err := s.beginWrite(); err != nil {
				return left, err
			}
			if err := p.WriteTo(dst); err != nil {
				return left, err
			}
		}
		if err != nil && left > 0 {
			return left, &BodyError{Err: err}
		}
	}
	return 0, nil
}

func (s *sender) sendSized(b []byte) error {
	for left := s.r.ContentLength; left > 0; {
		n, err := s.read(b[:min(int64(len(b)), left)])
		left -= int64(n)
		if left == 0 {
			s.last.Store(true)
		} else if err == io.EOF { //nolint:errorlint // only an unwrapped io.EOF ends the body
			return &BodyError{Err: errBodyShort}
		}
		if werr := s.write(b[:n]); werr != nil {
			return werr
		}
		if err != nil && left > 0 {
			return &BodyError{Err: err}
		}
		// Try to splice the rest of the body. That is possible only once the bytes that were buffered with the headers have been sent.
		if left, err = s.sendPiped(left); err != nil {
			return err
		}
	}
	return nil
}

// sendChunked writes each read as one chunk: the size goes in front of the data, in
// a margin that has room for it.
func (s *sender) sendChunked(b []byte) error {
	const margin, tail = 6, 2 // "7ff8\r\n", "\r\n"
	for {
		n, err := s.read(b[margin : len(b)-tail])
		if n > 0 {
			var digits [8]byte
			size := append(strconv.AppendUint(digits[:0], uint64(n), 16), '\r', '\n')
			start := margin - copy(b[margin-len(size):], size)
			copy(b[margin+n:], "\r\n")
			if werr := s.write(b[start : margin+n+tail]); werr != nil {
				return werr
			}
		}
		if err == io.EOF { //nolint:errorlint // only an unwrapped io.EOF ends the body
			break
		}
		if err != nil {
			return &BodyError{Err: err}
		}
	}
	end, err := s.appendEnd(b[:0])
	if err != nil {
		return err
	}
	s.last.Store(true)
	return s.write(end)
}

// appendEnd makes the last chunk and the trailer.
func (s *sender) appendEnd(b []byte) ([]byte, error) {
	b = append(b, "0\r\n"...)
	var trailer http.Header
	if s.r.Trailer != nil {
		trailer = s.r.Trailer()
	}
	if err := checkFields(trailer); err != nil {
		return nil, err
	}
	for name, values := range trailer {
		if !forbiddenTrailer(name) {
			b = appendField(b, name, values)
		}
	}
	return append(b, '\r', '\n'), nil
}

// read reads from the body. Meanwhile, the deadline for the response headers serves as the source's stall timeout.
func (s *sender) read(p []byte) (int, error) {
	if err := s.beginRead(); err != nil {
		return 0, err
	}
	return s.r.Body.Read(p)
}

func (s *sender) beginRead() error {
	s.reading.Store(true)
	if s.stopped() { // Check after setting s.reading, or sender.end could miss a Read that is about to block.
		return errStopped
	}
	s.c.setHeadBy(after(s.idle, s.c.pool))
	return nil
}

func (s *sender) write(p []byte) error {
	if len(p) == 0 {
		return nil
	}
	if err := s.beginWrite(); err != nil {
		return err
	}
	_, err := s.c.nc.Write(p)
	return err
}

func (s *sender) beginWrite() error {
	s.c.setHeadBy(after(s.limit, s.c.pool))
	if err := s.c.armWrite(s.limit); err != nil {
		return err
	}
	if s.stopped() { // Check after armWrite, which may have overwritten the deadline that sender.end has set.
		return errStopped
	}
	return nil
}

func (s *sender) stopped() bool {
	select {
	case <-s.quit:
		return true
	default:
		return false
	}
}

// proceed signals that the engine has sent a 100.
func (s *sender) proceed() {
	if s != nil && s.go100 != nil {
		s.proceedOnce.Do(func() { close(s.go100) })
	}
}

// end stops sending, unless the whole body has already been read. It does not wait.
func (s *sender) end() {
	if s == nil || s.last.Load() {
		return
	}
	s.endOnce.Do(func() {
		close(s.quit)
		_ = s.c.nc.SetWriteDeadline(time.Unix(1, 0)) // Interrupt a blocked write. This fails only on a closed socket.
		if s.r.StopBody != nil && s.reading.Load() {
			s.r.StopBody()
		}
	})
}

// settle stops the sender, waits for it, and reports whether the whole body was sent.
func (s *sender) settle() bool {
	if s == nil {
		return true
	}
	select {
	case <-s.done:
		return s.sent && !s.stopped() // Stopping leaves an expired write deadline, so the connection cannot be reused.
	default:
	}
	if s.last.Load() {
		// The response can arrive before the body's last Write has returned, so give that Write a moment to finish.
		_ = s.c.nc.SetWriteDeadline(s.c.pool.cfg.Now().Add(lastWrite))
	} else {
		s.end()
	}
	<-s.done
	s.c.write = time.Time{}
	return s.sent && !s.stopped() && s.c.nc.SetWriteDeadline(time.Time{}) == nil
}

func (s *sender) hasRead() bool { return s != nil && s.reading.Load() }

// isSent reports whether nothing is left to be sent.
func (s *sender) isSent() bool {
	if s == nil {
		return true
	}
	select {
	case <-s.done:
		return s.sent
	default:
		return false
	}
}

// failure is why the sender ended the exchange, or nil.
func (s *sender) failure() error {
	if s == nil {
		return nil
	}
	if p := s.cause.Load(); p != nil {
		return *p
	}
	return nil
}
