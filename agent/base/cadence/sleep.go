package cadence

import (
	"context"
	"time"
)

// Sleep waits for d. If ctx ends first, it returns ctx.Err(). Unlike Next, it does not align the wakeup.
func Sleep(ctx context.Context, d time.Duration) error {
	if err := ctx.Err(); err != nil { // If d is zero too, select would choose at random.
		return err
	}
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
