//go:build linux

package door

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"time"

	"golang.org/x/sys/unix"
)

// socketLoad generates WebSocket load. A few messages are in flight at a time, and the sockets take turns.
type socketLoad struct {
	*loop
	message, echo []byte
	talkers       []*socketConn
	turn          int
	done          int
}

// socketConn is one WebSocket.
type socketConn struct {
	all  *socketLoad
	fd   int
	in   []byte // buffers an incomplete frame
	busy bool   // waiting for an echo
}

// talk runs a workload of WebSocket messages.
func (t *task) talk() error {
	l, err := openLoop()
	if err != nil {
		return err
	}
	all := &socketLoad{
		loop: l, message: appendFrame(nil, textFrame, pattern(messageBytes), true),
		echo: appendFrame(nil, textFrame, pattern(messageBytes), false),
	}
	for range t.Sockets {
		s, err := dial(t.Address)
		if err != nil {
			return err
		}
		cookie, err := t.introduce(s)
		if err != nil {
			return fmt.Errorf("open a session: %w", err)
		}
		if err := t.upgrade(s, cookie); err != nil {
			return err
		}
		one := &socketConn{all: all, fd: int(s)}
		all.talkers = append(all.talkers, one)
		if err := l.add(one.fd, one); err != nil {
			return err
		}
	}
	for range t.Flying {
		if err := all.next(); err != nil {
			return err
		}
	}
	return l.measure(t, func() float64 { return float64(all.done) })
}

// next sends a message on the socket that has been idle longest. One is always idle, because there are more sockets than messages
// in flight.
func (all *socketLoad) next() error {
	for {
		one := all.talkers[all.turn]
		all.turn = (all.turn + 1) % len(all.talkers)
		if !one.busy {
			one.busy = true
			return one.send(all.message)
		}
	}
}

// send writes a frame, which is small enough to always fit in the socket buffer.
func (o *socketConn) send(p []byte) error {
	n, err := unix.Write(o.fd, p)
	if err != nil || n < len(p) {
		return fmt.Errorf("send a message: %d of %d bytes: %w", n, len(p), errors.Join(err, errFrame))
	}
	return nil
}

func (o *socketConn) ready() error {
	n, err := unix.Read(o.fd, o.all.buf)
	switch {
	case errors.Is(err, unix.EAGAIN):
		return nil
	case err != nil:
		return fmt.Errorf("read a message: %w", err)
	case n == 0:
		return fmt.Errorf("the proxy closed a WebSocket after %d messages", o.all.done)
	}
	p := o.all.buf[:n]
	if len(o.in) == 0 && bytes.Equal(p, o.all.echo) {
		return o.heard()
	}
	o.in = append(o.in, p...)
	return o.frames()
}

func (o *socketConn) heard() error {
	if !o.busy {
		return errors.New("an echo came twice")
	}
	o.busy = false
	o.all.done++
	return o.all.next()
}

// frames handles buffered input: frames that arrived in pieces, and frames other than echoes.
func (o *socketConn) frames() error {
	for {
		f, n, err := nextFrame(o.in)
		if err != nil || n == 0 {
			return err
		}
		switch {
		case f.first == textFrame && bytes.Equal(f.payload, o.all.echo[2:]):
			err = o.heard()
		case f.first == pingFrame:
			err = o.send(appendFrame(nil, pongFrame, f.payload, true))
		default:
			err = fmt.Errorf("the proxy sent a frame %#x of %d bytes: %w", f.first, len(f.payload), errFrame)
		}
		if err != nil {
			return err
		}
		o.in = append(o.in[:0], o.in[n:]...)
	}
}

// firstSockets is the number of WebSockets that are opened before the baseline memory is read. This excludes one-time costs, such
// as pools and the garbage collector's headroom.
const firstSockets = 1000

// idle measures the proxy's memory per idle WebSocket, excluding kernel memory.
func (t *task) idle() (s sample, err error) {
	var all []io.Closer
	defer func() {
		for _, c := range all {
			_ = c.Close() // the process is about to exit
		}
	}()
	open := func(n int) error {
		for range n {
			c, err := t.connect()
			if err != nil {
				return err
			}
			all = append(all, c)
			cookie, err := t.introduce(c)
			if err != nil {
				return fmt.Errorf("open a session: %w", err)
			}
			if err := t.upgrade(c, cookie); err != nil {
				return err
			}
		}
		time.Sleep(t.Time)
		return nil
	}
	if err := open(firstSockets); err != nil {
		return s, err
	}
	before, err := resident(t.PIDs)
	if err != nil {
		return s, err
	}
	if err := open(t.Sockets); err != nil {
		return s, fmt.Errorf("with %d WebSockets open: %w", len(all), err)
	}
	after, err := resident(t.PIDs)
	if err != nil {
		return s, err
	}
	return sample{Requests: float64(t.Sockets), Bytes: float64(after - before)}, nil
}
