package circuit

import (
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"
)

// State is the state of a circuit breaker.
type State string

// The states of a circuit breaker. Closed is the healthy one, in which all requests pass.
const (
	Closed   State = "closed"
	Open     State = "open"
	HalfOpen State = "half-open" // the pause is over; one request at a time probes the engine
)

// Change is the state transition that a request caused.
type Change uint8

// The transitions that Circuit.Done reports.
const (
	None Change = iota
	Opened
	Reopened // a probe failed
	Recovered
	// Doubted means that enough requests have failed, but the requests may be at fault. The circuit stays closed, and the
	// caller should send a request of its own.
	Doubted
)

// Circuit is the circuit breaker of one engine. The zero value is closed and ready to use. It is safe for concurrent use. All times
// must come from one monotonic clock.
type Circuit struct {
	word    atomic.Uint64 // the epoch, shifted left by one bit; the lowest bit is set while the circuit is not closed
	failing atomic.Bool   // the circuit is closed, but the last requests failed

	mu    sync.Mutex
	m     machine
	opens uint64
}

// Status describes a circuit breaker for operators.
type Status struct {
	State State
	Wait  time.Duration // time until the next probe is allowed
	Holds bool          // requests of existing sessions are refused too
	Opens uint64        // how often it has opened, including after failed probes
}

// Closed returns a permit if the circuit is closed. It costs one atomic load.
func (c *Circuit) Closed() (Permit, bool) {
	w := c.word.Load()
	return Permit{epoch: w >> 1}, w&1 == 0
}

// Enter requests a permit. bound is true for a request of an open session and false for one that opens a session. A positive
// duration means that the request is refused for that long. Otherwise the caller must call Done once with the permit.
func (c *Circuit) Enter(bound bool, now time.Time, s Settings) (Permit, time.Duration) {
	if t, ok := c.Closed(); ok {
		return t, 0
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	m, t, wait := c.m.enter(bound, now, s)
	c.set(m)
	return t, wait
}

// Opens reports whether a session may open on the engine now. It takes no permit.
func (c *Circuit) Opens(now time.Time, s Settings) bool {
	if _, ok := c.Closed(); ok || s.Failures <= 0 {
		return true
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.m.wait(now, s) == 0
}

// UnchangedByAnswer reports whether the outcome Answered would change nothing, so that the caller can skip Done.
func (c *Circuit) UnchangedByAnswer(t Permit) bool {
	return c.word.Load() == t.epoch<<1 && !c.failing.Load()
}

// Done records how a request ended, and takes its permit back.
func (c *Circuit) Done(t Permit, o Outcome, who Source, now time.Time, s Settings) Change {
	// The outcome says nothing about the engine, and the request was not a probe, so nothing changes.
	if t.probe == 0 && o == Unclear {
		return None
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	was := c.m
	c.set(was.done(t, o, who, now, rand.Float64(), s))
	switch failed := c.m.streak.n; {
	case s.Failures > 0 && failed > was.streak.n && failed%s.Failures == 0:
		return Doubted
	case c.m.epoch == was.epoch:
		return None
	case !c.m.tripped:
		return Recovered
	}
	c.opens++
	if was.tripped {
		return Reopened
	}
	return Opened
}

// Reset closes the circuit. Call it when the engine's process is replaced.
func (c *Circuit) Reset() {
	if w := c.word.Load(); w&1 == 0 && !c.failing.Load() { // nothing to reset, so skip the lock
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.set(c.m.closed())
}

// Status returns the current status.
func (c *Circuit) Status(now time.Time, s Settings) Status {
	c.mu.Lock()
	defer c.mu.Unlock()
	st := Status{State: Closed, Opens: c.opens}
	if c.m.tripped && s.Failures > 0 {
		st.State, st.Holds, st.Wait = Open, c.m.holds, c.m.wait(now, s)
		if !now.Before(c.m.until) {
			st.State = HalfOpen
		}
	}
	return st
}

// set replaces the state. The caller must hold c.mu.
func (c *Circuit) set(m machine) {
	c.m = m
	w := m.epoch << 1
	if m.tripped {
		w |= 1
	}
	c.word.Store(w)
	c.failing.Store(!m.tripped && m.streak.n > 0)
}
