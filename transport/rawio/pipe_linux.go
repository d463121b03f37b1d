package rawio

import (
	"errors"
	"io"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// Pipe moves bytes between sockets inside the kernel (splice(2)). Unlike io.Copy, it reveals which of the two failed or timed out.
// It is not safe for concurrent use. Release it with PutPipe.
type Pipe struct {
	r, w int
	held int // bytes that are in it

	want     int
	moved    int
	err      error
	from, to func(fd uintptr) bool // bound once to avoid allocations
}

// pipeSize is the capacity of a pipe. The kernel allows this size without privileges.
const pipeSize = 256 << 10

// pipes is a pool of empty pipes. Each holds two descriptors.
var pipes = make(chan *Pipe, 64)

// GetPipe returns an empty pipe, or nil if none can be created.
func GetPipe() *Pipe {
	select {
	case p := <-pipes:
		return p
	default:
	}
	var fds [2]int
	if unix.Pipe2(fds[:], unix.O_CLOEXEC|unix.O_NONBLOCK) != nil {
		return nil
	}
	_, _ = unix.FcntlInt(uintptr(fds[0]), unix.F_SETPIPE_SZ, pipeSize) // On failure the pipe is just smaller.
	p := &Pipe{r: fds[0], w: fds[1]}
	p.from, p.to = p.fill, p.drain
	return p
}

// PutPipe returns a pipe to the pool, or closes it.
func PutPipe(p *Pipe) {
	if p.held == 0 {
		select {
		case pipes <- p:
			return
		default:
		}
	}
	_ = unix.Close(p.r)
	_ = unix.Close(p.w)
}

// ReadFrom moves up to most bytes from a socket into the pipe, which must be empty. It waits for the first byte until the socket's
// read deadline.
func (p *Pipe) ReadFrom(c Socket, most int64) (int, error) {
	raw, err := c.SyscallConn()
	if err != nil {
		return 0, err
	}
	p.want, p.moved, p.err = int(min(most, pipeSize)), 0, nil
	err = raw.Read(p.from)
	p.held += p.moved
	switch {
	case err != nil:
		return 0, err
	case p.err != nil:
		return 0, os.NewSyscallError("splice", p.err)
	case p.moved == 0:
		return 0, io.EOF
	}
	return p.moved, nil
}

func (p *Pipe) fill(fd uintptr) (done bool) {
	p.moved, p.err = splice(int(fd), p.w, p.want)
	return !errors.Is(p.err, syscall.EAGAIN)
}

// WriteTo empties the pipe into a socket, under its write deadline.
func (p *Pipe) WriteTo(c Socket) error {
	raw, err := c.SyscallConn()
	if err != nil {
		return err
	}
	p.err = nil
	if err := raw.Write(p.to); err != nil {
		return err
	}
	if p.err != nil {
		return os.NewSyscallError("splice", p.err)
	}
	return nil
}

func (p *Pipe) drain(fd uintptr) (done bool) {
	for p.held > 0 {
		n, err := splice(p.r, int(fd), p.held)
		if p.held -= n; err != nil {
			p.err = err
			return !errors.Is(err, syscall.EAGAIN)
		}
	}
	p.err = nil
	return true
}

// splice never blocks, so it does not tell the runtime, whose monitor thread would wake up for each call.
func splice(from, to, n int) (int, error) {
	const flags = unix.SPLICE_F_NONBLOCK | unix.SPLICE_F_MOVE
	for {
		moved, _, e := syscall.RawSyscall6(unix.SYS_SPLICE, uintptr(from), 0, uintptr(to), 0, uintptr(n), flags)
		if e == 0 {
			return int(moved), nil
		}
		if e != syscall.EINTR {
			return 0, e
		}
	}
}
