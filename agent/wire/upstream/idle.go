package upstream

import (
	"net/http"
	"strconv"
	"strings"
	"time"
)

// Quiet is a connection that needs no watching while it is idle.
type Quiet interface {
	// IsQuiet reports whether the connection is open and has nothing to read.
	IsQuiet() bool
}

// watch is a goroutine that reads from an idle connection that cannot be polled. No response is expected, so any result other than
// a timeout means that the connection is unusable.
type watch struct {
	done chan struct{}
	dead bool // valid after done
}

// becomeIdle releases the read buffer of c after an exchange. If the socket cannot be polled, it uses spawn to start a goroutine that
// detects the death of the idle connection and then calls gone, unless gone is nil.
func (c *conn) becomeIdle(spawn func(func()), gone func(*conn)) {
	c.dropReader()
	if c.peek != nil { // leaveIdle polls the socket, so no goroutine is needed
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
		return c.peek.IsQuiet()
	}
	return c.stopWatch()
}

// stopWatch ends the watch, and reports whether it found the connection healthy.
func (c *conn) stopWatch() bool {
	if c.watch == nil {
		return false
	}
	// A deadline in the past interrupts the watching goroutine's read.
	c.read.set = time.Unix(1, 0)
	err := c.nc.SetReadDeadline(c.read.set)
	<-c.watch.done
	dead := c.watch.dead
	c.watch = nil
	return !dead && err == nil
}

// Engines close idle connections: gunicorn after 2 s, Node and uvicorn after 5 s. A request that races with such a close is lost. A
// repeatable request is simply resent. Any other request uses only a connection that has been idle for less than the engine is
// known to allow.
const (
	idleMargin   = time.Second // safety margin before the engine's idle timeout
	safeIdleTime = time.Second // idle time that every engine is assumed to allow
)

// maxIdleTime returns the longest time that c may have been idle and still be reused.
func (p *Pool) maxIdleTime(c *conn, repeatable bool) time.Duration {
	most := p.cfg.IdleTimeout
	if c.keepAlive > 0 {
		most = min(most, c.keepAlive)
	}
	switch {
	case repeatable || p.cfg.KeepsIdle:
		return most
	case c.keepAlive > 0:
		return min(most, c.keepAlive-min(idleMargin, c.keepAlive/2))
	}
	return min(most, max(safeIdleTime, time.Duration(p.survivedIdle.Load())-idleMargin))
}

// learnIdleTimeout updates the estimate of the engine's idle timeout from a connection that was found alive or dead after idle. The
// estimate is the longest idle time survived so far, and is reset if a connection dies sooner.
func (p *Pool) learnIdleTimeout(idle time.Duration, alive bool) {
	switch known := p.survivedIdle.Load(); {
	case alive && int64(idle) > known:
		p.survivedIdle.Store(int64(idle))
	case !alive && int64(idle) <= known:
		p.survivedIdle.Store(0)
	}
}

// keepAliveOf returns the timeout in a response's Keep-Alive header, or 0 if there is none.
func keepAliveOf(h http.Header) (d time.Duration) {
	eachElement(h["Keep-Alive"], func(e string) bool {
		name, value, _ := strings.Cut(e, "=")
		if !strings.EqualFold(trimOWS(name), "timeout") {
			return true
		}
		if n, err := strconv.ParseUint(trimOWS(value), 10, 31); err == nil {
			d = time.Duration(n) * time.Second
		}
		return false
	})
	return d
}
