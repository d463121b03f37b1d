package supervise

import (
	"sync"
	"time"
)

// Deadline is a time by which a program must have ended, and which its owner keeps moving. On Linux, the supervisor enforces it, so it
// holds even if the owner's process hangs. Other systems ignore it. A Deadline serves one program, and is safe for concurrent use.
type Deadline struct {
	mu     sync.Mutex
	at     time.Time
	notify func(time.Time)
}

// Set moves the deadline. When it returns, the supervisor no longer depends on this process to learn of that.
func (d *Deadline) Set(at time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.at = at
	if d.notify != nil {
		d.notify(at)
	}
}

// At returns the present deadline.
func (d *Deadline) At() time.Time {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.at
}

// Follow calls notify with the present deadline and with each later one. A nil Deadline reports the zero time, which means none.
func (d *Deadline) Follow(notify func(time.Time)) {
	if d == nil {
		notify(time.Time{})
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.notify = notify
	notify(d.at)
}
