//go:build unix

package http1

import (
	"errors"
	"io"
	"net"
	"os"
	"runtime"
	"syscall"

	"github.com/ushercluster/usher/transport/rawio"
)

// initDirect enables reads from the connection's descriptor. Only plain sockets qualify:
// others may transform what Read returns.
func (r *Reader) initDirect() {
	var err error
	if s, ok := rawio.AsSocket(r.conn); ok {
		r.direct.raw, err = s.SyscallConn()
	} else if c, ok := r.conn.(*net.UnixConn); ok {
		r.direct.raw, err = c.SyscallConn()
	}
	if err != nil {
		r.direct.raw = nil
	}
	r.direct.attempt, r.direct.fill = r.attempt, r.direct.read
}

// wait takes a buffer for each attempt to read and returns it when there was nothing, so that an
// idle connection holds none. That takes no more system calls than a Read.
func (r *Reader) wait() error {
	if r.direct.raw == nil {
		return r.waitByte()
	}
	yields := r.yield.ShouldYield()
	if yields {
		runtime.Gosched()
	}
	q := &r.direct
	q.got, q.err, q.tries = 0, nil, 0
	err := q.raw.Read(q.attempt)
	if yields {
		r.yield.Record(q.tries == 1)
	}
	switch {
	case err != nil:
		return err
	case q.err != nil:
		return os.NewSyscallError("read", q.err)
	case q.got == 0:
		return io.EOF
	}
	r.end = q.got
	r.full = r.end == len(r.b.buf)
	return nil
}

func (r *Reader) attempt(fd uintptr) (done bool) {
	r.direct.tries++
	b := r.pool.get()
	if r.expectLarge && r.pool.allowLarge(b) {
		r.pool.grow(b, 0, 0)
	}
	r.direct.got, r.direct.err = rawio.Read(fd, b.buf)
	if r.direct.err == nil && r.direct.got > 0 {
		r.b = b
		return true
	}
	r.pool.put(b)
	return r.direct.err == nil || !errors.Is(r.direct.err, syscall.EAGAIN)
}

// TryRead reads Remaining bytes into p without blocking. It returns 0 and no error when the
// system has received none, or when the connection cannot be read that way.
func (r *Reader) TryRead(p []byte) (int, error) {
	if r.direct.raw == nil || len(p) == 0 {
		return 0, nil
	}
	q := &r.direct
	q.into, q.got, q.err = p, 0, nil
	err := q.raw.Read(q.fill)
	q.into = nil
	switch {
	case err != nil:
		return 0, err
	case errors.Is(q.err, syscall.EAGAIN):
		return 0, nil
	case q.err != nil:
		return 0, os.NewSyscallError("read", q.err)
	case q.got == 0:
		return 0, io.EOF
	}
	return q.got, nil
}

func (q *directRead) read(fd uintptr) (done bool) {
	q.got, q.err = rawio.Read(fd, q.into)
	return true
}
