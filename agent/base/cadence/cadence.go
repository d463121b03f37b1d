// Package cadence aligns an agent's periodic jobs so that they share wakeups.
//
// Waking an idle process costs more than most such jobs do: it involves three threads, and takes 0.1 ms or more in a virtual
// machine. A ticker's phase depends on when it was created, so ten tickers cause ten wakeups. Here every interval ends at a
// wall-clock multiple of its length, so all jobs that are due run together.
//
// Machines with synchronized clocks are aligned too, so do not use this package for messages that go to all nodes.
package cadence

import "time"

// Next returns a channel that fires at the next wall-clock multiple of every.
func Next(every time.Duration) <-chan time.Time { return time.After(left(time.Now(), every)) }

// left returns the time until the next multiple of every. It skips one that is very close, because the previous timer may have
// fired slightly early by the wall clock.
func left(now time.Time, every time.Duration) time.Duration {
	d := now.Truncate(every).Add(every).Sub(now)
	if d < every/10 {
		return d + every
	}
	return d
}
