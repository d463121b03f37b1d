// Package cadence lets the chores of an agent share their wake-ups.
//
// Waking an idle process costs more than most chores do: three threads, and in a virtual machine a tenth of a millisecond or more.
// Tickers keep the phase of their making, so ten of them wake it ten times. Here each interval ends at a multiple of itself
// by the clock, and all that are due then run together.
//
// Machines whose clocks agree are in step, too. So this is not for what is sent to all nodes.
package cadence

import "time"

// Next delivers the time when the present interval of that length ends.
func Next(every time.Duration) <-chan time.Time { return time.After(left(time.Now(), every)) }

// left is how long that takes. An interval that is all but over counts as over: a timer may fire before the clock has come so far.
func left(now time.Time, every time.Duration) time.Duration {
	d := now.Truncate(every).Add(every).Sub(now)
	if d < every/10 {
		return d + every
	}
	return d
}
