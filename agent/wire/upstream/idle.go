package upstream

import "time"

// watch is a goroutine that reads from an idle connection that cannot be polled. No response is expected, so any result other than
// a timeout means that the connection is unusable.
type watch struct {
	done chan struct{}
	dead bool // valid after done
}

// becomeIdle prepares c to sit idle. If c needs a watch, spawn starts it. The watch calls gone, if that is not nil, when the
// connection dies.
func (c *conn) becomeIdle(spawn func(func()), gone func(*conn)) {
	c.dropReader()
	if c.peek != nil {
		return
	}
	c.read.set = time.Time{}
	w := &watch{done: make(chan struct{})}
	c.watch = w
	if err := c.nc.SetReadDeadline(time.Time{}); err != nil {
		w.dead = true
		close(w.done)
		return
	}
	spawn(func() {
		var one [1]byte
		n, err := c.nc.Read(one[:])
		w.dead = n > 0 || !isTimeout(err)
		close(w.done)
		if w.dead && gone != nil {
			gone(c)
		}
	})
}

// leaveIdle reports whether c can be reused: it is open and has no unexpected data to read.
func (c *conn) leaveIdle() bool {
	if c.peek != nil {
		return c.peek.quiet()
	}
	return c.stopWatch()
}

func (c *conn) stopWatch() bool {
	if c.watch == nil {
		return false
	}
	// The watcher is reading and owns nothing else; a deadline in the past ends that.
	c.read.set = time.Unix(1, 0)
	err := c.nc.SetReadDeadline(c.read.set)
	<-c.watch.done
	dead := c.watch.dead
	c.watch = nil
	return !dead && err == nil
}
