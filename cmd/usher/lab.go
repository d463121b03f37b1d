//go:build lab

package main

import (
	"os"
	"strings"
	"sync"
	"time"
	"unsafe"
)

// labClockVariable names a file with the offset of this agent's wall clock: a Go duration, in whole
// seconds. It may change at any time.
const labClockVariable = "USHER_LAB_CLOCK"

// labClockLook is how soon a change is noticed.
const labClockLook = 100 * time.Millisecond

// wallClock is this machine's clock with the offset that the lab has set.
func wallClock(env func(string) (string, bool)) func() time.Time {
	file, ok := env(labClockVariable)
	if !ok || file == "" {
		return time.Now
	}
	return (&labClock{file: file}).now
}

// labClock reads the offset again from time to time. It is safe for concurrent use.
type labClock struct {
	file string

	mu     sync.Mutex
	looked time.Time
	ahead  time.Duration
}

func (c *labClock) now() time.Time {
	t := time.Now()
	return stepped(t, c.offset(t))
}

// offset keeps the last value if the file is missing or malformed.
func (c *labClock) offset(now time.Time) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.looked.IsZero() && now.Sub(c.looked) < labClockLook {
		return c.ahead
	}
	c.looked = now
	if text, err := os.ReadFile(c.file); err == nil {
		if d, err := time.ParseDuration(strings.TrimSpace(string(text))); err == nil {
			c.ahead = d.Truncate(time.Second)
		}
	}
	return c.ahead
}

// stepped returns a reading of a clock that was set forward by whole seconds: the wall time
// differs, but not the monotonic time. Package time cannot do that, as Add moves both. So the words
// of the reading are changed (a flag, 33 bits of seconds, 30 bits of nanoseconds; then the
// monotonic time); if they have another format, Add is used.
func stepped(t time.Time, by time.Duration) time.Time {
	if by == 0 {
		return t
	}
	want := t.Round(0).Add(by)
	words := (*struct {
		wall uint64
		ext  int64
		loc  uintptr
	})(unsafe.Pointer(&t))
	before := *words
	words.wall += uint64(int64(by/time.Second)) << 30
	if before.wall>>63 == 1 && t.Round(0).Equal(want) {
		return t
	}
	*words = before
	return t.Add(by)
}

// labReloadVariable, DOCUMENT=DURATION, makes reloads of that document by the built-in engine last
// at least that long, so that faults meet running tasks.
const labReloadVariable = "USHER_LAB_RELOAD"

// reloadDelay is nil if the variable is missing or malformed.
func reloadDelay(env func(string) (string, bool)) func(document string) time.Duration {
	text, _ := env(labReloadVariable)
	slow, lasts, _ := strings.Cut(text, "=")
	d, err := time.ParseDuration(lasts)
	if err != nil {
		return nil
	}
	return func(document string) time.Duration {
		if document == slow {
			return d
		}
		return 0
	}
}

// labDetectionVariable turns off the detection of crashed leaders if it is "off", to measure its
// effect.
const labDetectionVariable = "USHER_LAB_DETECTION"

func noDetection(env func(string) (string, bool)) bool {
	text, _ := env(labDetectionVariable)
	return text == "off"
}

// logBudget is small, so that the laboratory does not spend minutes on filling the log before a snapshot.
const logBudget = 8 << 20
