//go:build linux

package door

import (
	"errors"
	"fmt"
	"runtime/debug"
	"time"

	"golang.org/x/sys/unix"
)

// requestLoad generates HTTP/1.1 load. Each connection sends its next request when it has received a response. If there are more
// connections than requests in flight, the connection that has been idle longest goes next.
type requestLoad struct {
	*loop
	t      *task
	body   []byte
	askers []*requestConn
	turn   int
	done   int
	moved  int // bytes of bodies, both ways
}

// ask runs a workload of cleartext requests.
func (t *task) ask() error {
	l, err := openLoop()
	if err != nil {
		return err
	}
	a := &requestLoad{loop: l, t: t, body: pattern(t.Body)}
	for range t.Connections {
		if err := a.open(); err != nil {
			return fmt.Errorf("open a connection: %w", err)
		}
	}
	for range t.Flying {
		if err := a.next(); err != nil {
			return err
		}
	}
	return l.measure(t, a.progress)
}

// next sends a request over the connection whose turn it is.
func (a *requestLoad) next() error {
	for {
		c := a.askers[a.turn]
		a.turn = (a.turn + 1) % len(a.askers)
		if !c.busy {
			return c.send()
		}
	}
}

// progress returns the number of requests so far. Only a few large requests fit in a turn, so they are counted fractionally, by
// bytes.
func (a *requestLoad) progress() float64 {
	if a.t.large() {
		return float64(a.moved) / float64(a.t.Body+a.t.Size)
	}
	return float64(a.done)
}

// measure runs the event loop whenever the driver gives this load a turn.
func (l *loop) measure(t *task, progress func() float64) error {
	debug.SetGCPercent(-1) // turn off garbage collection, which the loop does not need because it makes no garbage
	return t.inTurns(func(d time.Duration) error {
		end := time.Now().Add(d)
		return l.run(func(now time.Time) (bool, error) { return !now.Before(end), nil })
	}, func() sample { return sample{Requests: progress()} })
}

// requestConn is one client connection.
type requestConn struct {
	a        *requestLoad
	fd       int
	head     []byte // the header section, the same for every request
	out      []byte // unsent part of the header section
	bodyOut  []byte // unsent part of the body
	response response
	busy     bool // waiting for a response
	ending   bool // response received; waiting for the connection to close
}

// open adds a connection and opens a session on it.
func (a *requestLoad) open() error {
	s, err := dial(a.t.Address)
	if err != nil {
		return err
	}
	cookie, err := a.t.introduce(s)
	if err != nil {
		return errors.Join(err, s.Close())
	}
	if a.t.Users == newUsers {
		cookie = ""
	}
	c := &requestConn{a: a, fd: int(s), head: a.t.requestHead(a.t.Path, cookie)}
	// Each request closes its connection. The first one still uses the connection that was opened above.
	if a.t.Kind == connections {
		c.head = a.t.requestHead(a.t.Path, cookie, "Connection: close")
	}
	a.askers = append(a.askers, c)
	return a.add(c.fd, c)
}

// again sends the request over a new connection.
func (c *requestConn) again() error {
	s, err := dial(c.a.t.Address)
	if err != nil {
		return err
	}
	c.fd = int(s)
	if err := c.a.add(c.fd, c); err != nil {
		return err
	}
	return c.send()
}

func (c *requestConn) send() error {
	c.busy, c.ending, c.out, c.bodyOut = true, false, c.head, c.a.body
	c.response.reset()
	return c.flush()
}

func (c *requestConn) flush() error {
	for len(c.out)+len(c.bodyOut) > 0 {
		piece := &c.out
		if len(c.out) == 0 {
			piece = &c.bodyOut
		}
		n, err := unix.Write(c.fd, *piece)
		if errors.Is(err, unix.EAGAIN) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("send a request: %w", err)
		}
		if piece == &c.bodyOut {
			c.a.moved += n
		}
		*piece = (*piece)[n:]
	}
	return nil
}

// ready writes pending data and reads until the socket is drained. A short read means that it is drained, and that new data will
// trigger another event.
func (c *requestConn) ready() error {
	if err := c.flush(); err != nil {
		return err
	}
	for {
		n, room, err := c.read()
		switch {
		case errors.Is(err, unix.EAGAIN):
			return nil
		case c.ending && (n == 0 || errors.Is(err, unix.ECONNRESET)):
			c.a.drop(c.fd)
			return c.again()
		case err != nil:
			return fmt.Errorf("read a response: %w", err)
		case n == 0:
			return fmt.Errorf("the proxy closed a connection after %d requests, before it answered", c.a.done)
		case c.ending:
			return errSurplus
		}
		if c.response.done {
			if err := c.finish(); err != nil {
				return err
			}
		}
		if n < room && !c.ending {
			return nil
		}
	}
}

// read reads once from the socket. Body bytes are discarded without copying where possible.
func (c *requestConn) read() (n, room int, err error) {
	before := c.response.got
	if room = min(c.response.missing(), mib); room > 0 {
		if n, err = discard(c.fd, c.a.buf, room); err == nil {
			c.response.skip(n)
		}
	} else if room = len(c.a.buf); true {
		if n, err = unix.Read(c.fd, c.a.buf); err == nil && n > 0 && !c.ending {
			err = c.response.feed(c.a.buf[:n])
		}
	}
	c.a.moved += c.response.got - before
	return n, room, err
}

func (c *requestConn) finish() error {
	if err := c.response.check(c.a.t.Size); err != nil {
		return err
	}
	c.busy = false
	c.a.done++
	if c.a.t.Kind == connections || c.response.close {
		c.ending = true
		return nil
	}
	if c.a.t.Flying < len(c.a.askers) {
		return c.a.next()
	}
	return c.send()
}
