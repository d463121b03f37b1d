//go:build linux

package abuse

import (
	"context"
	"fmt"
	"io"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ushercluster/usher/scripts/cluster"
)

// slice is the interval at which the CPU burner wakes up, which is about as often as the abusers do.
const slice = 5 * time.Millisecond

// burn uses the fraction of a core given in text until in is closed.
func burn(text string, in io.Reader) error {
	share, err := strconv.ParseFloat(text, 64)
	if err != nil {
		return fmt.Errorf("parse the CPU share: %w", err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go func() {
		_, _ = io.Copy(io.Discard, in)
		cancel()
	}()
	for began := time.Now(); ctx.Err() == nil; {
		until := ownTime() + time.Duration(share*float64(slice))
		for ownTime() < until {
		}
		wait := spared(time.Since(began), ownTime(), share)
		_ = cluster.Sleep(ctx, max(wait, time.Millisecond)) // the loop condition checks ctx
	}
	return nil
}

// ownTime returns the CPU time that this process has used.
func ownTime() time.Duration {
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_PROCESS_CPUTIME_ID, &ts); err != nil {
		return 0 // this clock always exists
	}
	return time.Duration(ts.Nano())
}
