package circuit

import "time"

// Settings say when a circuit opens and for how long.
type Settings struct {
	Failures int           // consecutive failures that open the circuit; 0 disables the breaker
	Pause    time.Duration // delay before a probe, doubled after each failed probe
}

// maxPause limits the doubling of the pause. A longer Settings.Pause is used as it is.
const maxPause = time.Minute

// Outcome is what a request reveals about its engine.
type Outcome uint8

// The ways in which a request can end. Lost and Late are failures of the engine.
const (
	Unclear  Outcome = iota // the client or this agent ended the request
	Answered                // the response headers arrived, with any status
	Lost                    // the connection closed before the headers
	Late                    // the connection or the headers timed out
)

// Source says who sent a request, and for what. The zero value stands for the agent's own request; see Doubted.
type Source struct {
	Client string // the user or, for an anonymous one, the address
	Path   string // without the query
}

// Permit allows one request to the engine. Return it to Circuit.Done with the outcome.
type Permit struct {
	epoch uint64
	probe uint64 // number of the probe; 0 for an ordinary request
}

// machine is the state of a circuit. It is a value: enter and done return the next state.
type machine struct {
	tripped bool   // open or half-open
	holds   bool   // while tripped: requests of existing sessions are refused too
	epoch   uint64 // incremented on opening and closing; outcomes from earlier epochs are ignored
	until   time.Time
	pause   int // number of consecutive pauses

	probes uint64    // probes permitted in this epoch
	probed time.Time // start of the running probe; zero if there is none
	streak failures
}

// failures counts the consecutive failures since the last response.
type failures struct {
	n, late        int
	first          Source
	clients, paths bool // more than one of them was affected
}

func (f failures) add(o Outcome, who Source) failures {
	if f.n == 0 {
		f.first = who
	}
	f.clients = f.clients || who.Client != f.first.Client
	f.paths = f.paths || who.Path != f.first.Path
	f.n++
	if o == Late {
		f.late++
	}
	return f
}

// wait returns the time until the next probe is allowed. A running probe blocks others for only one pause, so that a long poll
// cannot block the engine.
func (m machine) wait(now time.Time, s Settings) time.Duration {
	if !m.tripped {
		return 0
	}
	w := m.until.Sub(now)
	if !m.probed.IsZero() {
		w = max(w, m.probed.Add(s.Pause).Sub(now))
	}
	return max(w, 0)
}

// enter asks for a permit; see Circuit.Enter.
func (m machine) enter(bound bool, now time.Time, s Settings) (machine, Permit, time.Duration) {
	if m.tripped && s.Failures <= 0 { // the breaker was disabled while it was open
		m = m.closed()
	}
	switch wait := m.wait(now, s); {
	// Allow the request if the circuit is closed. Also allow an existing session's request if the engine fails quickly instead of hanging,
	// because trying then costs the user nothing.
	case !m.tripped, bound && !m.holds:
		return m, Permit{epoch: m.epoch}, 0
	case wait > 0:
		return m, Permit{}, wait
	}
	// The pause is over, so this request becomes the probe.
	m.probes++
	m.probed = now
	return m, Permit{m.epoch, m.probes}, 0
}

// done records an outcome. r is a random number in [0, 1) for the jitter of the pause.
func (m machine) done(t Permit, o Outcome, who Source, now time.Time, r float64, s Settings) machine {
	failed := o == Lost || o == Late
	current := t.probe != 0 && t.probe == m.probes && !m.probed.IsZero() // this request is the running probe
	switch {
	// Ignore a request that began before the circuit last opened or closed. Many such requests may fail from one timeout.
	case t.epoch != m.epoch:
	case o == Answered && m.tripped:
		return m.closed()
	case o == Answered:
		m.streak = failures{}
	case failed && !m.tripped:
		m.streak = m.streak.add(o, who)
		mostlyLate := 2*m.streak.late > m.streak.n
		// Dropped connections for several paths prove nothing, because one crashing route, such as /report/ID, has many.
		proven := who == Source{} || mostlyLate && m.streak.clients && m.streak.paths
		if s.Failures > 0 && m.streak.n >= s.Failures && proven {
			return m.opened(mostlyLate, now, r, s) // refuse open sessions too if most failures were timeouts
		}
	case failed && current:
		return m.opened(o == Late, now, r, s)
	case current: // the probe ended without a verdict on the engine, so the next request may probe at once
		m.probed = time.Time{}
	}
	return m
}

// opened returns the state after the circuit has opened or reopened. Each consecutive pause is twice as long as the last.
func (m machine) opened(holds bool, now time.Time, r float64, s Settings) machine {
	d := s.Pause
	for range m.pause {
		if d >= maxPause {
			break
		}
		d = min(2*d, maxPause)
	}
	return machine{tripped: true, holds: holds, epoch: m.epoch + 1, pause: m.pause + 1, until: now.Add(jitter(d, r))}
}

func (m machine) closed() machine { return machine{epoch: m.epoch + 1} }

// jitter varies d by up to a fifth in either direction, so that agents that fail together do not retry together. r is in [0, 1).
func jitter(d time.Duration, r float64) time.Duration {
	return d - d/5 + time.Duration(r*float64(2*d/5))
}
