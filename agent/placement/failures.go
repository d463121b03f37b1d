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
	at      int64
	session uint64
	streak  int // the consecutive failures that end with this one; 0 for a success
	cause   string
}

// outcomes uses an engine's newest sessions to steer users away from it if it fails them. Errors take no time, so such an engine looks
// idle. No warning follows from them.
type outcomes struct {
	recent  []outcome // oldest first
	failing bool
}

// Served records the outcome of a new session, which replaces an earlier success of that session. cause names something other than the
// engine that may explain a failure, such as a user who requests missing pages. All failures with the same cause count as one.
func (m *Meter) Served(now int64, session uint64, failed bool, cause string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	o := &m.outcomes
	o.assess(now) // It drops the expired outcomes, and with them their streak.

	// A page that dies has first been served with 200, which must not end the streak.
	o.recent = slices.DeleteFunc(o.recent, func(old outcome) bool { return old.session == session && old.streak == 0 })

	next := outcome{at: now, session: session}
	if failed {
		next.streak, next.cause = o.streak()+1, cause
		o.recent = slices.DeleteFunc(o.recent, func(old outcome) bool { return old.cause == cause })
	}
	o.recent = append(o.recent[max(0, len(o.recent)+1-keptOutcomes):], next)
}

func (o *outcomes) streak() int {
	if len(o.recent) == 0 {
		return 0
	}
	return o.recent[len(o.recent)-1].streak
}

// assess drops expired outcomes and returns the engine's failure level.
func (o *outcomes) assess(now int64) peer.Failures {
	o.recent = slices.DeleteFunc(o.recent, func(old outcome) bool { return time.Duration(now-old.at).Abs() > outcomeLife })
	failures := 0
	for _, r := range o.recent {
		if r.streak > 0 {
			failures++
		}
	}
	switch o.failing = failures >= failingFrom || o.failing && failures > failingUntil; {
	case o.failing:
		return peer.FailuresConfirmed
	case o.streak() >= suspectStreak:
		return peer.FailuresSuspected
	}
	return peer.FailuresNone
}
