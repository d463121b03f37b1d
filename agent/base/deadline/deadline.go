// Package deadline gives connections in memory the deadlines of a net.Conn.
package deadline

import (
	"sync"
	"time"
)

// Deadline ends the waits on a condition. Its methods are called with that one's lock.
type Deadline struct {
	Wake *sync.Cond

	at    time.Time // zero: never
	timer *time.Timer
}

// IsSet reports whether there is one.
func (d *Deadline) IsSet() bool { return !d.at.IsZero() }

// Passed reports whether waiting is over. It reads the clock only if there is a deadline.
func (d *Deadline) Passed(now func() time.Time) bool { return d.IsSet() && !now().Before(d.at) }

// Set replaces it; the zero time is never.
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

// Stop frees its timer, when nobody will wait again.
func (d *Deadline) Stop() {
	if d.timer != nil {
		d.timer.Stop()
		d.timer = nil
	}
}
