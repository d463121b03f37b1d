package h2

import (
	"sync"
	"sync/atomic"
	"time"
)

// controlQueue queues the frames that no stream waits for: acknowledgments of settings and pings, window updates, resets and GOAWAY. The
// current or next writer sends them. The read loop thus never waits for a writer that is blocked on the client, which could
// deadlock if that client is itself blocked in a write.
type controlQueue struct {
	mu     sync.Mutex
	frames []byte
}

const maxControlBytes = 64 << 10

func (a *controlQueue) take() []byte {
	a.mu.Lock()
	defer a.mu.Unlock()
	b := a.frames
	a.frames = nil
	return b
}

func (a *controlQueue) any() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return len(a.frames) > 0
}

// sendControl queues control frames, and writes them unless another goroutine is writing.
func (c *client) sendControl(frames []byte) {
	c.controlQueue.mu.Lock()
	c.controlQueue.frames = append(c.controlQueue.frames, frames...)
	tooMany := len(c.controlQueue.frames) > maxControlBytes
	c.controlQueue.mu.Unlock()
	if tooMany {
		_ = c.nc.Close() // Disconnect a client that keeps provoking replies without reading them.
		return
	}
	c.flushControl()
}

// flushControl writes the queued control frames, unless another goroutine is writing. That goroutine checks the queue when it is
// done.
func (c *client) flushControl() {
	for c.controlQueue.any() {
		select {
		case c.writeToken <- struct{}{}:
			_ = c.put(c.controlQueue.take()) // The error is ignored, because the read loop notices a broken connection.
			<-c.writeToken
		default:
			return
		}
	}
}

// write writes complete frames without interleaving those of other goroutines.
func (c *client) write(b []byte) error {
	c.writeToken <- struct{}{}
	err := c.put(b)
	<-c.writeToken
	c.flushControl()
	return err
}

// put writes to the connection. The caller holds the write token. The deadline is extended in coarse steps, because setting it
// costs more than a small write.
func (c *client) put(b []byte) error {
	if len(b) == 0 {
		return nil
	}
	now := c.s.cfg.Now()
	c.backlog.add(len(b), now)
	if limit := writeTimeout + time.Duration(c.extraTime.Load()); c.writeDeadline.Sub(now) < limit {
		c.writeDeadline = now.Add(limit + 5*time.Second)
		if err := c.nc.SetWriteDeadline(c.writeDeadline); err != nil {
			return err
		}
	}
	_, err := c.nc.Write(b)
	if err != nil {
		_ = c.nc.Close() // A partial frame may have been sent, so the connection is unusable.
	}
	return err
}

// backlog estimates how much written data has not reached the client yet, because network buffers can hold megabytes. Until that
// data arrives, the client cannot respond to a ping. Unlike with HTTP/1.1, the connection cannot be closed either: the client's
// next frame, such as a window update, would make the kernel reset the connection and drop the remaining data.
//
// The real amount is unknown, so the estimate assumes a slow link. The methods are safe for concurrent use, except that add and end
// each allow only one caller at a time.
type backlog struct {
	until    atomic.Int64  // when a slow link would have delivered everything, in Unix nanoseconds
	pingSent atomic.Bool   // lastPing was sent
	taken    chan struct{} // closed when lastPing is acknowledged or the connection ends
}

const (
	slowLine    = 16 << 10 // the assumed speed of a slow link, in bytes per second
	longestRead = 2 * time.Minute
	lastPing    = "good-bye" // payload of the ping that follows the last response
)

// add counts n bytes that are written now.
func (b *backlog) add(n int, now time.Time) {
	left := max(0, time.Duration(b.until.Load()-now.UnixNano())) + time.Duration(n)*time.Second/slowLine
	b.until.Store(now.UnixNano() + int64(min(left, longestRead)))
}

// left returns how much longer the client may be reading. It is not positive once the client has everything.
func (b *backlog) left(now time.Time) time.Duration {
	select {
	case <-b.taken:
		return 0
	default:
		return min(time.Duration(b.until.Load()-now.UnixNano()), longestRead)
	}
}

// appendLastPing appends lastPing, unless it was sent before. Its acknowledgment proves that the client has received everything.
func (b *backlog) appendLastPing(dst []byte) []byte {
	if b.pingSent.Swap(true) {
		return dst
	}
	return append(appendHeader(dst, len(lastPing), framePing, 0, 0), lastPing...)
}

// end records that no more data is in transit.
func (b *backlog) end() {
	select {
	case <-b.taken:
	default:
		close(b.taken)
	}
}
