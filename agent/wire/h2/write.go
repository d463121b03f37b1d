package h2

import (
	"sync"
	"time"
)

// asides are frames that no stream waits for: answers to settings and pings, windows, good-byes. Whoever writes next takes them
// along. So who reads never waits for a client that takes nothing, and which may itself wait until it is read from.
type asides struct {
	mu     sync.Mutex
	frames []byte
}

const maxAsides = 64 << 10

func (a *asides) take() []byte {
	a.mu.Lock()
	defer a.mu.Unlock()
	b := a.frames
	a.frames = nil
	return b
}

func (a *asides) any() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return len(a.frames) > 0
}

// aside has frames written, by whoever writes.
func (c *client) aside(frames []byte) {
	c.asides.mu.Lock()
	c.asides.frames = append(c.asides.frames, frames...)
	tooMany := len(c.asides.frames) > maxAsides
	c.asides.mu.Unlock()
	if tooMany {
		_ = c.nc.Close() // it asks on and on, and takes no answer
		return
	}
	c.writeAsides()
}

// writeAsides writes what is there, unless somebody writes already: they look for more when they are done.
func (c *client) writeAsides() {
	for c.asides.any() {
		select {
		case c.turn <- struct{}{}:
			_ = c.put(c.asides.take()) // who reads sees the end of the connection
			<-c.turn
		default:
			return
		}
	}
}

// write writes whole frames, and in between those of nobody else.
func (c *client) write(b []byte) error {
	c.turn <- struct{}{}
	err := c.put(b)
	<-c.turn
	c.writeAsides()
	return err
}

// put writes to the connection. The caller has the turn. The deadline moves coarsely: setting it costs more than a small write.
func (c *client) put(b []byte) error {
	if len(b) == 0 {
		return nil
	}
	now := c.s.cfg.Now()
	c.backlog.add(len(b), now)
	if limit := writeTimeout + time.Duration(c.extraTime.Load()); c.late.Sub(now) < limit {
		c.late = now.Add(limit + 5*time.Second)
		if err := c.nc.SetWriteDeadline(c.late); err != nil {
			return err
		}
	}
	_, err := c.nc.Write(b)
	if err != nil {
		_ = c.nc.Close() // half a frame may be out, behind which nothing can follow
	}
	return err
}
