package tunnel

import (
	"fmt"
	"os"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

const (
	loopBuffer = 64 << 10
	batch      = 128 // maximum events per wait
	noSlot     = -1  // slot number of the wakeup event
)

// loop is an event loop: it serves polled tunnels in one goroutine. It waits by means of Go's own
// poller, which watches the loop's epoll instance, so that it blocks no thread.
type loop struct {
	group  *Group
	ep     *os.File
	raw    syscall.RawConn
	fd     int // descriptor of ep
	wakeFD int // eventfd(2) that signals new work
	buf    []byte

	mu       sync.Mutex
	work     loopWork
	woken    bool // wakeFD was written to, and not read yet
	closedFD bool // wakeFD is closed

	// Only the loop's goroutine uses the fields below.
	events [batch]unix.EpollEvent
	slots  []*polledTunnel // indexed by the Fd field of an event
	free   []int32
	left   []int32 // slots that become free after the current batch of events
	closed bool
}

// loopWork holds requests from other goroutines, which the loop handles between two waits.
type loopWork struct {
	arrivals          []arrival
	nudged            []*polledTunnel
	checkAll, closing bool
}

func newLoop(l *Group) (*loop, error) {
	fd, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("epoll_create: %w", err)
	}
	wake, err := unix.Eventfd(0, unix.EFD_NONBLOCK|unix.EFD_CLOEXEC)
	if err != nil {
		_ = unix.Close(fd)
		return nil, fmt.Errorf("eventfd: %w", err)
	}
	lp := &loop{group: l, fd: fd, wakeFD: wake, buf: make([]byte, loopBuffer)}
	err = unix.EpollCtl(fd, unix.EPOLL_CTL_ADD, wake, &unix.EpollEvent{Events: unix.EPOLLIN, Fd: noSlot})
	if err == nil {
		err = unix.SetNonblock(fd, true) // Go's poller accepts only non-blocking descriptors.
	}
	if err == nil {
		lp.ep = os.NewFile(uintptr(fd), "epoll")
		lp.raw, err = lp.ep.SyscallConn()
	}
	if err != nil {
		_ = unix.Close(wake)
		_ = unix.Close(fd)
		return nil, fmt.Errorf("create an event loop: %w", err)
	}
	return lp, nil
}

// run serves until close.
func (lp *loop) run() {
	for !lp.closed {
		n, err := lp.wait()
		if err != nil {
			lp.closeAll(fmt.Errorf("epoll_wait: %w", err))
			break
		}
		for _, ev := range lp.events[:n] {
			if ev.Fd == noSlot {
				lp.drainWake()
				continue
			}
			if p := lp.slots[ev.Fd]; p != nil && !p.gone {
				p.serve(&p.ends[ev.Pad], ev.Events)
			}
		}
		lp.do(lp.takeWork())
		lp.free = append(lp.free, lp.left...)
		lp.left = lp.left[:0]
	}
	lp.mu.Lock()
	defer lp.mu.Unlock()
	lp.closedFD = true // Stop wake from writing to wakeFD, whose number may soon belong to another file.
	_ = lp.ep.Close()
	_ = unix.Close(lp.wakeFD)
}

// wait waits for at least one event and returns the number of events.
func (lp *loop) wait() (n int, err error) {
	if rerr := lp.raw.Read(func(uintptr) bool {
		for {
			n, err = unix.EpollWait(lp.fd, lp.events[:], 0)
			if err != unix.EINTR {
				return n != 0 || err != nil
			}
		}
	}); rerr != nil {
		return 0, rerr
	}
	return n, err
}

// wake wakes the loop. It is called with the lock held.
func (lp *loop) wake() {
	if lp.woken || lp.closedFD {
		return
	}
	lp.woken = true
	// The write cannot fail, because woken keeps the eventfd's counter from overflowing.
	_, _ = unix.Write(lp.wakeFD, []byte{1, 0, 0, 0, 0, 0, 0, 0})
}

// drainWake reads wakeFD, so that it is not reported again.
func (lp *loop) drainWake() {
	var count [8]byte
	_, _ = unix.Read(lp.wakeFD, count[:])
}

func (lp *loop) takeWork() loopWork {
	lp.mu.Lock()
	defer lp.mu.Unlock()
	e := lp.work
	lp.work, lp.woken = loopWork{}, false
	for _, p := range e.nudged {
		p.nudged = false
	}
	return e
}

func (lp *loop) do(e loopWork) {
	for _, a := range e.arrivals {
		a.settle()
	}
	for _, p := range e.nudged {
		if !p.gone {
			p.step()
		}
	}
	if e.checkAll {
		for _, p := range lp.slots {
			if p != nil && !p.gone {
				p.check(lp.group.now())
			}
		}
	}
	if e.closing {
		lp.closeAll(ErrClosed)
	}
}

func (lp *loop) closeAll(err error) {
	for _, p := range lp.slots {
		if p != nil && !p.gone {
			p.finish(err)
		}
	}
	lp.closed = true
}

// arrive gives the loop a tunnel.
func (lp *loop) arrive(a arrival) {
	lp.mu.Lock()
	defer lp.mu.Unlock()
	lp.work.arrivals = append(lp.work.arrivals, a)
	lp.wake()
}

// nudge makes the loop call step for one tunnel.
func (lp *loop) nudge(p *polledTunnel) {
	lp.mu.Lock()
	defer lp.mu.Unlock()
	if !p.nudged {
		p.nudged = true
		lp.work.nudged = append(lp.work.nudged, p)
		lp.wake()
	}
}

// checkAll makes the loop check all of its tunnels.
func (lp *loop) checkAll() {
	lp.mu.Lock()
	defer lp.mu.Unlock()
	lp.work.checkAll = true
	lp.wake()
}

func (lp *loop) close() {
	lp.mu.Lock()
	defer lp.mu.Unlock()
	lp.work.closing = true
	lp.wake()
}

// place finds a slot for a tunnel.
func (lp *loop) place(p *polledTunnel) int32 {
	if n := len(lp.free); n > 0 {
		slot := lp.free[n-1]
		lp.free = lp.free[:n-1]
		lp.slots[slot] = p
		return slot
	}
	lp.slots = append(lp.slots, p)
	return int32(len(lp.slots) - 1)
}

// vacate frees a slot. It is reused only after the current batch of events, which may still refer to it.
func (lp *loop) vacate(slot int32) {
	lp.slots[slot] = nil
	lp.left = append(lp.left, slot)
}
