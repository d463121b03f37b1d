package cadence

import (
	"context"
	"time"
)

// Sleep waits for d, or until ctx ends. It returns ctx.Err(). Unlike Next, it does not align the wakeup.
func Sleep(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
	return ctx.Err()
}
