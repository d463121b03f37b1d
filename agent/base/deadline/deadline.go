// Package deadline implements net.Conn deadlines for in-memory connections.
package deadline

import (
	"sync"
	"time"
)

// Deadline wakes the waiters on a condition variable at a given time. Its methods must be called with that variable's lock held.
type Deadline struct {
	Wake *sync.Cond

	at    time.Time // zero if not set
	timer *time.Timer
}

// IsSet reports whether a deadline is set.
func (d *Deadline) IsSet() bool { return !d.at.IsZero() }

// Passed reports whether the deadline has passed. It reads the clock only if one is set.
func (d *Deadline) Passed(now func() time.Time) bool { return d.IsSet() && !now().Before(d.at) }

// Set replaces the deadline. The zero time clears it.
func (d *Deadline) Set(t time.Time, now func() time.Time) {
	d.Stop()
	if d.at = t; t.IsZero() {
		return
	}
	if wait := t.Sub(now()); wait > 0 {
		d.timer = time.AfterFunc(wait, func() {
			d.Wake.L.Lock()
			defer d.Wake.L.Unlock()
			d.Wake.Broadcast()
		})
		return
	}
	d.Wake.Broadcast()
}

// Stop releases the timer. Call it when there will be no more waits.
func (d *Deadline) Stop() {
	if d.timer != nil {
		d.timer.Stop()
		d.timer = nil
	}
}
