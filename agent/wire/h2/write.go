package h2

import (
	"sync"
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
		_ = c.nc.Close() // The client keeps provoking replies without reading them.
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
			_ = c.put(c.controlQueue.take()) // The read loop notices a broken connection.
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
