package tunnel

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ushercluster/usher/transport"
	"github.com/ushercluster/usher/transport/rawio"
)

// The two ends of a polled tunnel.
const (
	atClient = 0
	atServer = 1
)

// maxQueued is more output than one read of the other end can leave. Only TLS's replies to a peer that keeps asking for new keys, and
// reads nothing, can exceed it.
const maxQueued = 4 * loopBuffer

// polledTunnel is a tunnel that an event loop serves. The loop's goroutine owns all fields except nudged.
type polledTunnel struct {
	t       *Tunnel
	loop    *loop
	slot    int32
	nudged  bool          // under loop.mu
	gone    bool          // only the loop changes it, under t.mu
	timeout time.Duration // how long buffered output may make no progress
	ends    [2]end
	wrapper io.Closer // wrapper of the client's connection, if any, to close at the end
}

// Watch implements transport.Socket for the connection to the server.
func (p *polledTunnel) Watch() transport.Acks {
	p.t.mu.Lock()
	defer p.t.mu.Unlock()
	if p.gone { // The descriptor's number may belong to another file.
		return transport.Acks{}
	}
	return transport.WatchDescriptor(int(p.ends[atServer].fd))
}

// end is one connection of a polled tunnel. It is the source of one lane and the destination of the other. Its Read and Write use the
// socket, below any TLS.
type end struct {
	p       *polledTunnel
	fd      int32
	mask    uint32 // events registered with epoll
	hung    bool   // the descriptor was removed from epoll after a hangup; a change of mask adds it again
	mayRead bool   // the socket has not been read for the current event yet
	secure  *tls.Conn
	from    *lane
	last    error  // the error that ended reading
	out     []byte // unwritten output; the other end is not read until this is empty
	since   int64  // when out last made progress, in Unix nanoseconds
}

// takeTLS makes a TLS connection read and write through e. It does nothing with a plain socket.
func (e *end) takeTLS(nc net.Conn) {
	if e.secure, _ = nc.(*tls.Conn); e.secure != nil {
		e.secure.NetConn().(rawio.Divertible).Divert(e)
	}
}

// stream returns the end's data without TLS.
func (e *end) stream() io.ReadWriter {
	if e.secure != nil {
		return e.secure
	}
	return e
}

// other returns the tunnel's opposite end.
func (e *end) other() *end {
	if e == &e.p.ends[atClient] {
		return &e.p.ends[atServer]
	}
	return &e.p.ends[atClient]
}

// arrival is a new tunnel for a loop, with the data that was already read from its ends.
type arrival struct {
	p     *polledTunnel
	first [2][]byte
}

// settle registers a new tunnel with its loop and forwards the data that was already read.
func (a *arrival) settle() {
	p := a.p
	p.slot = p.loop.place(p)
	p.t.begin(func() { p.loop.nudge(p) })
	for i := range p.ends {
		e := &p.ends[i]
		ev := unix.EpollEvent{Events: unix.EPOLLIN, Fd: p.slot, Pad: int32(i)}
		if err := unix.EpollCtl(p.loop.fd, unix.EPOLL_CTL_ADD, int(e.fd), &ev); err != nil {
			p.finish(fmt.Errorf("epoll_ctl: %w", err))
			return
		}
		e.mask = ev.Events
	}
	for i, first := range a.first {
		if len(first) > 0 && !p.gone {
			p.ends[i].pass(first)
		}
		p.ends[i].drain() // TLS may hold records that it has already read, and epoll reports nothing for those.
	}
	p.step()
}

// serve handles an epoll event for one end.
func (p *polledTunnel) serve(e *end, events uint32) {
	if events&unix.EPOLLOUT != 0 {
		e.flush()
	}
	switch {
	case p.gone:
		return
	case e.mask&unix.EPOLLIN != 0:
		e.mayRead = true
		e.drain()
	case events&(unix.EPOLLERR|unix.EPOLLHUP) != 0:
		e.dead()
	}
	if !p.gone {
		p.interest()
	}
}

// drain forwards all that the end's stream returns without waiting.
func (e *end) drain() {
	for !e.p.gone && e.last == nil {
		n, err := e.stream().Read(e.p.loop.buf)
		if n > 0 {
			e.pass(e.p.loop.buf[:n])
		}

		switch {
		case rawio.WouldBlock(err):
			return
		case err != nil:
			e.ended(err)
		}
	}
}

// Read reads the socket once for each event, so that a fast sender can neither keep the loop nor outrun the other end. Otherwise it
// returns EAGAIN, which package tls takes for temporary.
func (e *end) Read(b []byte) (int, error) {
	if !e.mayRead {
		return 0, unix.EAGAIN
	}
	e.mayRead = false

	n, err := rawio.Read(uintptr(e.fd), b)
	switch {
	case err == nil && n == 0:
		return 0, io.EOF
	case err == nil, rawio.WouldBlock(err):
		return n, err
	}
	return 0, os.NewSyscallError("read", err)
}

// pass forwards data from this end through its lane.
func (e *end) pass(b []byte) {
	if err := e.from.forward(b); err != nil {
		e.p.laneEnded(e.from, err)
	}
}

// ended records that reading from this end has finished. Its lane ends once the buffered output has been written.
func (e *end) ended(err error) {
	e.last = err
	if len(e.other().out) == 0 {
		e.p.laneEnded(e.from, e.from.sourceEnded(err))
	}
}

// dead notes that the connection of an end that is not being read has been reset, or is closed in both directions. What it has
// received can still be read.
func (e *end) dead() {
	// epoll reports a hangup whatever the mask is, so the descriptor must be removed from epoll.
	if err := unix.EpollCtl(e.p.loop.fd, unix.EPOLL_CTL_DEL, int(e.fd), nil); err != nil {
		e.p.finish(fmt.Errorf("epoll_ctl: %w", err))
		return
	}
	e.hung, e.mask = true, 0
	if code, _ := unix.GetsockoptInt(int(e.fd), unix.SOL_SOCKET, unix.SO_ERROR); code != 0 {
		e.failed(unix.Errno(code))
	}
}

// failed drops the buffered output of an end that cannot be written to.
func (e *end) failed(err error) {
	e.out = nil
	from := e.other()
	if err := from.from.writeFailed(err); err != nil {
		e.p.laneEnded(from.from, err)
	} else if from.last != nil {
		from.ended(from.last)
	}
}

// put implements sink for the lane whose destination is e.
func (e *end) put(b []byte) error {
	_, err := e.stream().Write(b)
	return err
}

// Write queues what the socket does not take at once. It never reports that it would block, because TLS could not continue after that.
func (e *end) Write(b []byte) (int, error) {
	if len(e.out) > 0 { // Earlier output is still waiting, so queue b behind it to keep the order.
		e.out = append(e.out, b...)
		return len(b), nil
	}

	n, err := write(e.fd, b)
	if err != nil {
		return 0, err
	}
	if n < len(b) {
		e.out = append([]byte(nil), b[n:]...)
		e.since = e.p.loop.group.now().UnixNano()
	}
	return len(b), nil
}

// closeWrite tells the end's peer that no more data follows. If that fails, the peer has gone.
func (e *end) closeWrite() {
	if e.secure != nil {
		_ = e.secure.CloseWrite()
		return
	}
	_ = unix.Shutdown(int(e.fd), unix.SHUT_WR)
}

// write writes as much as possible without blocking.
func write(fd int32, b []byte) (int, error) {
	n, err := rawio.Write(uintptr(fd), b)
	if err == nil || errors.Is(err, unix.EAGAIN) {
		return n, nil
	}
	return 0, os.NewSyscallError("write", err)
}

// flush writes buffered output.
func (e *end) flush() {
	n, err := write(e.fd, e.out)
	from := e.other()
	if err != nil {
		e.failed(err)
		return
	}
	if n > 0 {
		e.since = e.p.loop.group.now().UnixNano()
	}
	if e.out = e.out[n:]; len(e.out) > 0 {
		return
	}
	e.out = nil
	if from.last != nil { // The source had already ended. Now that its last output is written, its lane ends too.
		e.p.laneEnded(from.from, from.from.sourceEnded(from.last))
	}
}

// laneEnded ends a lane. It also ends the tunnel on an error, or if both lanes have ended.
func (p *polledTunnel) laneEnded(l *lane, err error) {
	if p.gone || l.over {
		return
	}
	switch err := p.t.laneEnded(l, err); {
	case err != nil:
		p.finish(err)
		return
	case p.t.bothEnded():
		p.finish(p.t.lifecycle.err)
		return
	}
	to := &p.ends[atServer]
	if l == &p.t.down {
		to = &p.ends[atClient]
	}
	to.closeWrite()
	p.step()
}

// step does what the tunnel's lifecycle asks for.
func (p *polledTunnel) step() {
	if p.gone {
		return
	}
	if _, over := p.t.step(); over {
		p.finish(p.t.lifecycle.err)
		return
	}
	for _, l := range [2]*lane{&p.t.up, &p.t.down} {
		if l.over || p.gone {
			continue
		}
		if err := l.serve(); err != nil {
			p.laneEnded(l, err)
		}
	}
	if !p.gone {
		p.interest()
	}
}

// check enforces the write timeout and advances the lifecycle. The loop calls it once a second.
func (p *polledTunnel) check(now time.Time) {
	for i := range p.ends {
		if e := &p.ends[i]; len(e.out) > 0 && now.UnixNano()-e.since > int64(p.timeout) {
			e.failed(os.ErrDeadlineExceeded)
		}
	}
	p.step()
}

// interest tells epoll which events the tunnel waits for now.
func (p *polledTunnel) interest() {
	for i := range p.ends {
		e := &p.ends[i]
		var want uint32
		isDestinationBehind := len(e.other().out) > 0
		isFlooding := len(e.out) > maxQueued
		if e.last == nil && !isDestinationBehind && !isFlooding {
			want = unix.EPOLLIN
		}
		if len(e.out) > 0 {
			want |= unix.EPOLLOUT
		}
		if want == e.mask {
			continue
		}
		ev, op := unix.EpollEvent{Events: want, Fd: p.slot, Pad: int32(i)}, unix.EPOLL_CTL_MOD
		if e.hung {
			e.hung, op = false, unix.EPOLL_CTL_ADD
		}
		if err := unix.EpollCtl(p.loop.fd, op, int(e.fd), &ev); err != nil {
			p.finish(fmt.Errorf("epoll_ctl: %w", err))
			return
		}
		e.mask = want
	}
}

// finish ends the tunnel.
func (p *polledTunnel) finish(err error) {
	p.t.mu.Lock()
	p.gone = true
	p.t.mu.Unlock()

	p.loop.vacate(p.slot)
	for i := range p.ends {
		e := &p.ends[i]
		if e.secure != nil { // Without TLS's own close, the peer would report that data is missing.
			e.closeWrite()
		}
		_ = unix.Close(int(e.fd)) // There is no one to report an error to.
	}

	wrapper, t, group := p.wrapper, p.t, p.loop.group
	go func() { // The calls below may block, so they must not run in the event loop's goroutine.
		if wrapper != nil {
			_ = wrapper.Close()
		}
		group.ended(t, err)
	}()
}
