package memnet

import (
	"bytes"
	"io"
	"net"
	"os"
	"syscall"
	"time"
)

// conn is one end of a link. It implements net.Conn, and CloseWrite as
// *net.TCPConn does.
type conn struct {
	link          *link
	side          int // this end writes to link.dirs[side] and reads from link.dirs[1-side]
	host          *Host
	network       string
	local, remote net.Addr

	// Guarded by link.mu.
	closed      bool
	killed      bool // the process on this end died
	writeClosed bool
	read, write deadline
}

// deadline wakes the link when it passes.
type deadline struct {
	at    time.Time
	timer *time.Timer
}

func (d *deadline) passed() bool { return !d.at.IsZero() && !time.Now().Before(d.at) }

func (d *deadline) stop() {
	if d.timer != nil {
		d.timer.Stop()
		d.timer = nil
	}
}

// orNil converts c to a net.Conn that is nil if c is nil.
func (c *conn) orNil() net.Conn {
	if c == nil {
		return nil
	}
	return c
}

// Read implements net.Conn.
func (c *conn) Read(p []byte) (int, error) {
	l := c.link
	l.mu.Lock()
	defer l.mu.Unlock()
	in := &l.dirs[1-c.side]
	for {
		switch {
		case c.closed:
			return 0, c.fail("read", net.ErrClosed)
		case c.killed || in.reset:
			return 0, c.fail("read", os.NewSyscallError("read", syscall.ECONNRESET))
		case c.read.passed():
			return 0, c.fail("read", os.ErrDeadlineExceeded)
		case len(p) == 0:
			return 0, nil
		case in.arrived.Len() > 0:
			n := copy(p, in.arrived.Next(len(p)))
			in.size -= n
			l.cond.Broadcast()
			return n, nil
		case in.fin:
			return 0, io.EOF
		}
		l.cond.Wait()
	}
}

// Write implements net.Conn.
func (c *conn) Write(p []byte) (int, error) {
	l := c.link
	l.mu.Lock()
	defer l.mu.Unlock()
	out, in := &l.dirs[c.side], &l.dirs[1-c.side]
	done := 0
	for {
		switch {
		case c.closed:
			return done, c.fail("write", net.ErrClosed)
		case c.killed || in.reset:
			return done, c.fail("write", os.NewSyscallError("write", syscall.ECONNRESET))
		case c.write.passed():
			return done, c.fail("write", os.ErrDeadlineExceeded)
		case c.writeClosed || in.gone:
			return done, c.fail("write", os.NewSyscallError("write", syscall.EPIPE))
		}
		if n := min(len(p)-done, window-out.size); n > 0 {
			l.send(c.side, segment{data: p[done : done+n]})
			done += n
			if l.ends[1-c.side].host != c.host {
				c.host.sentBytes.Add(int64(n))
				c.host.sentSegments.Add(1)
			}
		}
		if done == len(p) {
			return done, nil
		}
		l.cond.Wait()
	}
}

// CloseWrite ends our direction: the other side reads EOF after what was
// written, and may go on writing.
func (c *conn) CloseWrite() error {
	l := c.link
	l.mu.Lock()
	defer l.mu.Unlock()
	if c.closed {
		return c.fail("close", net.ErrClosed)
	}
	if !c.writeClosed && !c.killed {
		c.writeClosed = true
		l.send(c.side, segment{fin: true})
		l.cond.Broadcast()
	}
	return nil
}

// Close implements net.Conn. What was written is still delivered.
func (c *conn) Close() error {
	if err := c.shut(); err != nil {
		return err
	}
	c.link.net.forget(c.link)
	return nil
}

func (c *conn) shut() error {
	l := c.link
	l.mu.Lock()
	defer l.mu.Unlock()
	if c.closed {
		return c.fail("close", net.ErrClosed)
	}
	c.closed = true
	c.read.stop()
	c.write.stop()
	in := &l.dirs[1-c.side]
	in.size -= in.arrived.Len()
	in.arrived = bytes.Buffer{}
	if !c.killed {
		l.send(c.side, segment{fin: true, gone: true})
	}
	l.cond.Broadcast()
	return nil
}

// Delivers reports whether written data would be acknowledged, however late. See transport.Delivers.
func (c *conn) Delivers() bool {
	l := c.link
	l.mu.Lock()
	defer l.mu.Unlock()
	out, in := &l.dirs[c.side], &l.dirs[1-c.side]
	ended := c.closed || c.killed || in.reset
	return !ended && !out.cut && !in.cut
}

// Acknowledged reports whether the connection is open, and for how long a cut has kept acknowledgments away. See transport.Acks.
func (c *conn) Acknowledged() (isOpen bool, unansweredFor time.Duration) {
	l := c.link
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.cutAt.IsZero() {
		unansweredFor = time.Since(l.cutAt)
	}
	return !c.closed && !c.killed && !l.dirs[1-c.side].reset, unansweredFor
}

// LocalAddr implements net.Conn.
func (c *conn) LocalAddr() net.Addr { return c.local }

// RemoteAddr implements net.Conn.
func (c *conn) RemoteAddr() net.Addr { return c.remote }

// SetDeadline implements net.Conn.
func (c *conn) SetDeadline(t time.Time) error { return c.arm(t, &c.read, &c.write) }

// SetReadDeadline implements net.Conn.
func (c *conn) SetReadDeadline(t time.Time) error { return c.arm(t, &c.read) }

// SetWriteDeadline implements net.Conn.
func (c *conn) SetWriteDeadline(t time.Time) error { return c.arm(t, &c.write) }

func (c *conn) arm(t time.Time, deadlines ...*deadline) error {
	l := c.link
	l.mu.Lock()
	defer l.mu.Unlock()
	if c.closed {
		return c.fail("set", net.ErrClosed)
	}
	for _, d := range deadlines {
		d.stop()
		// An expired deadline needs no timer, because the broadcast below wakes all waiters. A timer that is due at once can also
		// crash the race detector in a synctest bubble.
		if d.at = t; !t.IsZero() && time.Until(t) > 0 {
			d.timer = time.AfterFunc(time.Until(t), func() {
				l.mu.Lock()
				defer l.mu.Unlock()
				l.cond.Broadcast()
			})
		}
	}
	l.cond.Broadcast()
	return nil
}

func (c *conn) fail(op string, err error) error {
	return opError(op, c.network, c.local, c.remote, err)
}
