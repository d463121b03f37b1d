package cadence

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestWaitEndsAtAMultipleOfTheInterval(t *testing.T) {
	const ms = time.Millisecond
	whole := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	for _, c := range []struct{ past, every, want time.Duration }{
		{0, time.Second, time.Second},
		{ms, time.Second, 999 * ms},
		{730 * ms, time.Second, 270 * ms},
		{730 * ms, 200 * ms, 70 * ms},
		{999 * ms, time.Second, 1001 * ms},
	} {
		if got := left(whole.Add(c.past), c.every); got != c.want {
			t.Errorf("every %s, %s past a second: %s are left, want %s", c.every, c.past, got, c.want)
		}
	}
}

func TestJobsStartedApartWakeUpTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(130 * time.Millisecond)
		slow := Next(time.Second)
		time.Sleep(700 * time.Millisecond)
		if a, b := <-Next(500*time.Millisecond), <-slow; !a.Equal(b) {
			t.Errorf("one job is due at %s and the other at %s, want the same time", a, b)
		}
	})
}
