package serve

import (
	"errors"
	"os"
	"time"
)

// stage is what a connection is currently doing.
type stage int64

const (
	idle     stage = iota // waiting for a request
	unused                // waiting for the first request
	inHead                // reading the request line and headers
	working               // handling a request whose body is not completely read
	awaiting              // handling a completely read request, and watching for a disconnect
	ended                 // timed out, aborted or disconnected; set by another goroutine
)

// Conn.state packs four values into one word, so that they change atomically: the stage, whether a Cutter is attached, the tick at
// which the request started, and the tick at which the stage times out (0 for never).
const (
	stageBits = 3
	attached  = 1 << stageBits
	tickShift = stageBits + 1
	tickBits  = 29
	tickMask  = 1<<tickBits - 1
)

func packState(st stage, since, due int64) int64 {
	return int64(st) | (since&tickMask)<<tickShift | (due&tickMask)<<(tickShift+tickBits)
}

func stageOf(w int64) stage { return stage(w & (1<<stageBits - 1)) }

func sinceOf(w int64) int64 { return w >> tickShift & tickMask }

func dueOf(w int64) int64 { return w >> (tickShift + tickBits) & tickMask }

// enter starts a stage with a timeout in ticks, or none if limit is 0. If another goroutine has aborted the connection, enter waits
// for the abort to finish and returns false.
func (c *Conn) enter(st stage, limit int64) bool {
	c.at = st
	due := int64(0)
	if limit > 0 {
		due = c.s.tick.Load() + limit
	}
	w := packState(st, c.began, due)
	if c.attached {
		w |= attached
	}
	if stageOf(c.state.Swap(w)) == ended {
		c.mu.Lock()
		c.over = true
		c.mu.Unlock()
	}
	return !c.over
}

// Work declares that the request body is being read or forwarded, and restarts the timeout at limit ticks. It returns false if the
// connection has been aborted, in which case any attached Cutter has been cut.
func (c *Conn) Work(limit int64) bool { return c.enter(working, limit) }

// Await declares that the request has been read and its response is in progress, and restarts the timeout at limit ticks. Its
// result is like that of Work.
func (c *Conn) Await(limit int64) bool { return c.enter(awaiting, limit) }

// Attach arranges for x.Cut to be called if the request is aborted by a timeout, a disconnect or Server.Close. It takes effect at
// the next call of Work or Await.
func (c *Conn) Attach(x Cutter) { c.attachment, c.attached = x, true }

// Detach undoes Attach. It returns false if the Cutter has been cut.
func (c *Conn) Detach(limit int64) bool {
	c.attached = false
	ok := c.enter(c.at, limit)
	c.attachment = nil
	return ok
}

// Revive makes a timed-out connection usable again, so that an error response can be sent. It returns false if the request was
// aborted for another reason.
func (c *Conn) Revive() bool {
	if !c.late || c.nc.SetDeadline(time.Time{}) != nil {
		return false
	}
	c.late, c.over = false, false
	return c.enter(c.at, 0)
}

// check aborts the connection if it has timed out, and starts watching a client that has been waiting for a response for a while.
// The server calls it on every tick.
func (c *Conn) check(now int64) {
	w := c.state.Load()
	switch due := dueOf(w); {
	case stageOf(w) == ended:
	case due > 0 && now > due:
		c.expire(w, true)
	case c.requestSource != nil: // An in-memory connection needs no watching, because its creator calls Gone when the client disconnects.
	case stageOf(w) == awaiting && now > sinceOf(w)+1 && c.watch.Load() == nil:
		c.watchClient(w)
	}
}

// expire aborts the connection if its state is still w, and reports whether it did. late is true for a timeout.
func (c *Conn) expire(w int64, late bool) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.state.CompareAndSwap(w, packState(ended, 0, 0)) {
		return false
	}
	c.late = late
	past := time.Unix(1, 0)
	// Only reading is interrupted, so that a farewell or an error page can still be written.
	if st := stageOf(w); st == idle || st == unused || st == inHead {
		_ = c.nc.SetReadDeadline(past)
		return true
	}
	_ = c.nc.SetDeadline(past)
	if w&attached != 0 {
		c.attachment.Cut()
	}
	return true
}

// firstRequestWithin is how long a stopping server waits for a connection's first request. Clients repeat a request only if its
// connection had been used before.
const firstRequestWithin = time.Second

// announcesClose reports whether a farewell, or HTTP/2's GOAWAY, tells the client that its request was not processed. Such a connection is
// never in the stage unused.
func (c *Conn) announcesClose() bool { return c.s.Farewell != "" || c.requestSource != nil }

// awaitFirstRequest enters the stage for that, and reports whether the connection may read one.
func (c *Conn) awaitFirstRequest() bool {
	if c.announcesClose() {
		return c.enter(idle, c.idleTicks) && !c.s.isClosing()
	}

	ok := c.enter(unused, c.idleTicks)
	if c.s.isClosing() {
		c.closeIfIdle()
	}
	return ok
}

// closeIfIdle ends the connection if it is idle. One that has not been used yet gets a moment to send its request.
func (c *Conn) closeIfIdle() {
	switch w := c.state.Load(); stageOf(w) {
	case idle:
		c.expire(w, false)
	case unused:
		c.state.CompareAndSwap(w, packState(unused, 0, c.s.tick.Load()+Ticks(firstRequestWithin)))
	default: // A request is in progress, or the connection has ended.
	}
}

// cut aborts and closes the connection, whatever its stage.
func (c *Conn) cut() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.state.Swap(packState(ended, 0, 0))&attached != 0 {
		c.attachment.Cut()
	}
	_ = c.nc.Close()
}

// watch is a goroutine that reads from a waiting client to detect a disconnect.
type watch struct{ done chan struct{} }

// watchClient starts to read from a client, to notice when it has gone.
func (c *Conn) watchClient(w int64) {
	o := &watch{done: make(chan struct{})}
	c.watch.Store(o)
	if now := c.state.Load(); stageOf(now) != awaiting || sinceOf(now) != sinceOf(w) {
		// The request has ended meanwhile, so withdraw the watch. Close o.done too, because endRequest may already be waiting for it.
		c.watch.CompareAndSwap(o, nil)
		close(o.done)
		return
	}
	c.s.running.Go(func() {
		defer close(o.done)
		err := c.reader.ReadAhead()
		if err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
			return // The client is still connected: it has sent its next request, or endRequest has interrupted the read.
		}
		for {
			w := c.state.Load()
			if stageOf(w) != awaiting {
				return
			}
			if c.expire(w, false) {
				return
			}
		}
	})
}

// endRequest finishes a request and stops watching its client.
func (c *Conn) endRequest() {
	c.attached = false
	c.enter(idle, c.idleTicks) // No new watch can start after this.
	c.attachment = nil
	o := c.watch.Load()
	if o == nil {
		return
	}
	_ = c.nc.SetReadDeadline(time.Unix(1, 0))
	<-o.done
	c.watch.Store(nil)
	if c.nc.SetReadDeadline(time.Time{}) != nil || stageOf(c.state.Load()) == ended {
		c.over = true // The call above may have cleared the deadline that a concurrent abort has set.
	}
}
