package placement

import (
	"slices"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

const (
	// suspectStreak is the number of consecutive failures after which an engine is suspected, which limits its share of new users. A
	// single user can cause such failures, so they must have no worse effect.
	suspectStreak = 3
	// An engine counts as failing once failingFrom of its last keptOutcomes sessions have failed. It recovers when no more than
	// failingUntil of them are failures.
	keptOutcomes, failingFrom, failingUntil = 8, 5, 2
	// outcomeLife is how long an outcome is kept, so that an engine that gets no new users does not stay suspected forever.
	outcomeLife = 5 * time.Minute
)

// outcome is how an engine served one new session.
type outcome struct {
	at     int64
	failed bool
	cause  string
}

// outcomes uses an engine's newest sessions to detect that it fails its users. Errors take no time, so such an engine looks idle.
type outcomes struct {
	recent  []outcome // oldest first
	streak  int
	failing bool
}

// Served records the outcome of a new session. cause names something other than the engine that may explain a failure, such as a user
// who requests missing pages, or is "". All failures with the same cause count as one.
func (m *Meter) Served(now int64, failed bool, cause string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	o := &m.outcomes
	o.assess(now) // called for its side effect: it resets a streak whose failures have expired
	if o.streak++; !failed {
		o.streak, cause = 0, ""
	}
	o.recent = slices.DeleteFunc(o.recent, func(old outcome) bool { return cause != "" && old.cause == cause })
	o.recent = append(o.recent[max(0, len(o.recent)+1-keptOutcomes):], outcome{now, failed, cause})
}

// assess drops expired outcomes and returns the engine's failure level.
func (o *outcomes) assess(now int64) peer.Failures {
	o.recent = slices.DeleteFunc(o.recent, func(old outcome) bool { return time.Duration(now-old.at).Abs() > outcomeLife })
	failures := 0
	for _, r := range o.recent {
		if r.failed {
			failures++
		}
	}
	if failures == 0 {
		o.streak = 0
	}
	switch o.failing = failures >= failingFrom || o.failing && failures > failingUntil; {
	case o.failing:
		return peer.FailuresConfirmed
	case o.streak >= suspectStreak:
		return peer.FailuresSuspected
	}
	return peer.FailuresNone
}
