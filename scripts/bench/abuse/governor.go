//go:build linux

package abuse

import (
	"context"
	"sync"
	"time"
)

// behind limits how much lost time the governor makes up for with a burst.
const behind = 50 * time.Millisecond

// governor limits the abusers' total actions per second and their share of a core.
type governor struct {
	rate  float64
	share float64
	cpu   func() time.Duration // returns the process's CPU time so far
	began time.Time

	mu   sync.Mutex
	next time.Time // earliest time of the next action
}

// take waits until n more actions are allowed. It returns an error if ctx ends first.
func (g *governor) take(ctx context.Context, n int) error {
	now := time.Now()
	g.mu.Lock()
	at := g.schedule(now, n)
	g.mu.Unlock()
	wait := max(at.Sub(now), spared(now.Sub(g.began), g.cpu(), g.share))
	if wait <= 0 {
		return ctx.Err()
	}
	t := time.NewTimer(wait)
	defer t.Stop()
	select {
	case <-t.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// schedule reserves n actions and returns the time at which they may start. The caller must hold g.mu.
func (g *governor) schedule(now time.Time, n int) time.Time {
	if late := now.Add(-behind); g.next.Before(late) {
		g.next = late
	}
	at := g.next
	g.next = g.next.Add(time.Duration(float64(n) / g.rate * float64(time.Second)))
	return at
}

// spared returns how long a process must sleep to bring its average CPU use down to share.
func spared(elapsed, cpu time.Duration, share float64) time.Duration {
	return max(0, time.Duration(float64(cpu)/share)-elapsed)
}
