package door

import "time"

// monotonic returns a clock that starts at the wall time and then advances with elapsed time, so it does not jump when the system
// clock is set. The door measures all durations with it. Otherwise, setting the clock a day ahead would end all sessions.
//
// The wall clock is used only for times that other machines read, such as the start time in a session cookie.
func monotonic(wall func() time.Time) func() time.Time {
	began, since := wall(), time.Now()
	return func() time.Time { return began.Add(time.Since(since)) }
}

// age returns the age of a session that began at the wall time issued.
func (d *Door) age(issued time.Time) time.Duration {
	if issued.IsZero() {
		return 0
	}
	return max(d.wall().Sub(issued), 0)
}
