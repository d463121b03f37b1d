package peer

// Usage is the load of an engine as its local agent measures it. It is zero if that agent is too old to measure it.
// Agents exchange it as JSON, so the names of its fields must not change.
type Usage struct {
	Work
	// Pressure is the highest load that a signal other than SignalRequests shows, from 0 to 1000.
	Pressure int
	// Signal is the cause of the saturation, or else the signal that shows the highest load.
	Signal Signal
	// Saturated means that the engine gets new sessions only if no other engine takes them.
	Saturated bool
	// Lasting means that the engine has been saturated for long enough to warn about it.
	Lasting bool
}

// Work describes the recent requests and sessions of an engine. All numbers are moving averages, in thousandths.
type Work struct {
	Busy        int // share of the time in which a recent request was waiting for its response
	Sustained   int // Busy over the last ten seconds
	Queue       int // number of waiting requests in addition to the one that Busy counts
	SessionCost int // load that one active session causes
	Fresh       int // number of sessions that are too new to show in Busy and Queue

	Failures Failures `json:",omitempty"` // never set by agents before feature level 11
}

// Failures says how strong the evidence is that an engine responds to its new users with errors.
type Failures uint8

// The levels of evidence, in ascending order.
const (
	FailuresNone      Failures = iota
	FailuresSuspected          // the last few new sessions failed, which a single user can cause
	FailuresConfirmed          // most of the recent users failed
)

// Measured reports whether the engine's agent has measured u.
func (u Usage) Measured() bool { return u.Signal != "" }

// Permille returns the engine's load as one figure from 0 to 1000.
func (u Usage) Permille() int {
	if u.Saturated {
		return 1000
	}
	return max(u.Busy, u.Pressure)
}

// Signal names a source of information about an engine's load.
type Signal string

// The signals. Their values appear in the API.
const (
	SignalRequests Signal = "requests" // the share of the time with a request in progress
	SignalProbe    Signal = "probe"    // the response time of health probes
	SignalProcess  Signal = "process"  // the CPU use of the engine's process
	SignalMetrics  Signal = "metrics"  // a series on the engine's Prometheus page
	SignalReport   Signal = "report"   // the engine's own report
	SignalCPU      Signal = "cpu"      // the CPU use of the machine
	SignalMemory   Signal = "memory"   // the free memory of the machine
)
