package alerts

import (
	"maps"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	beginAfter = 20 * time.Second // how long a warning must last to be reported; longer than an election or a restart
	// endAfter is how long a warning must be absent before its alert ends. It gives a new leader time to learn what the old one
	// knew.
	endAfter    = time.Minute
	maxRelapses = 5 // how often endAfter doubles for a warning that keeps returning
	forgetAfter = time.Hour
	repeatAfter = 4 * time.Hour // minimum time between alerts about an event that keeps happening
	// otherWorkAfter replaces repeatAfter if a task fails with values that no alert has covered yet.
	otherWorkAfter = 15 * time.Minute
	// causeEndAfter is how long a worse cause must be absent before its return is reported again. An engine that keeps crashing under
	// its load therefore pages once.
	causeEndAfter = 15 * time.Minute
)

// sighting is a warning that is currently being observed.
type sighting struct {
	fsm.Alert
	event bool // the warning reports an event that happened at Since, so beginAfter does not apply
	muted bool // it is silenced or acknowledged
	over  bool // the event was resolved so soon that the leader may never have seen its warning

	breaksSilence bool // it has a silence, but also a cause that the silence does not cover
	namesOneCause bool // see overview.HasOwnWarningsForCauses

	newWork fsm.Stamp // for a failed task, the latest time at which another set of values began to fail
}

// tracker decides when warnings begin and end. Losing its history only delays those decisions, so a new leader can start with an
// empty tracker.
type tracker map[string]*history

type history struct {
	since, until fsm.Stamp // when the warning appeared, and when it was last seen, by the wall clock
	// seen and absent are how long the warning has been present and absent. seen accumulates across short gaps, so that a flapping
	// warning starts an alert too.
	seen, absent time.Duration
	ends         int
	open         bool

	causes peer.Causes   // as last seen
	steady time.Duration // how long they have been the same
}

// step updates how long each warning has been present or absent, given the time elapsed since the previous step. It returns the
// alerts that begin or end as a result. An open alert stays open while hidden reports that its warning cannot be observed.
func (t tracker) step(
	now fsm.Stamp, elapsed time.Duration, seen map[string]sighting, open map[string]*fsm.Alert, hidden func(*fsm.Alert) bool,
) (changes []fsm.Alert) {
	for _, key := range slices.AppendSeq(slices.Collect(maps.Keys(seen)), maps.Keys(open)) {
		if t[key] == nil {
			t[key] = &history{until: now}
		}
	}
	for _, key := range slices.Sorted(maps.Keys(t)) {
		h, old := t[key], open[key]
		if h.open && old == nil {
			h.ends++
		}
		h.open = old != nil
		s, present := seen[key]
		switch {
		case present:
			if h.seen == 0 {
				h.since = now
			}
			h.seen += elapsed
			h.absent = 0
			if !s.over {
				h.until = now
			}

			if !slices.Equal(s.Causes, h.causes) {
				h.causes, h.steady = s.Causes, 0
			}
			h.steady += elapsed

			if !s.event {
				s.Since = h.since
			}

			// The time that has passed under a silence does not count for a new cause, or a quick restart would page.
			lasted := h.seen
			if s.breaksSilence {
				lasted = h.steady
			}
			hasBegun := s.event || lasted >= beginAfter

			switch {
			case !s.muted && hasBegun && s.isNews(old, now):
				changes = append(changes, s.replacing(old))
			case !s.muted && h.steady >= beginAfter && s.hasNewCause(old):
				s.Since = max(now.Add(-h.steady), old.Since+1) // A new date makes it a new episode.
				changes = append(changes, s.Alert)
			case s.correctsCauses(old, h.steady):
				corrected := *old
				corrected.Causes = s.Causes
				changes = append(changes, corrected)
			}
		case h.open && hidden(old):
			h.absent, h.until = 0, now
		default:
			if h.absent += elapsed; h.absent >= endAfter {
				h.seen = 0
			}
			// Each earlier end doubles the wait, so that a slowly flapping warning stays one alert.
			if h.open && h.absent >= endAfter<<min(h.ends, maxRelapses) {
				changes = append(changes, fsm.Alert{Key: key, Until: max(h.until, old.Since)})
			} else if h.absent >= forgetAfter {
				delete(t, key)
			}
		}
	}
	return changes
}

// isNews reports whether a sighting deserves a notification, given the open alert with its key, if any.
func (s sighting) isNews(old *fsm.Alert, now fsm.Stamp) bool {
	switch {
	case old == nil, s.Severity == api.SeverityCritical && old.Severity != s.Severity:
		return true
	case s.Code == api.WarnTest:
		return s.Since != old.Since
	case s.newWork > old.Since && now >= old.Since.Add(otherWorkAfter):
		return true
	}
	return s.event && s.Since >= old.Since.Add(repeatAfter)
}

// hasNewCause reports whether the open alert, if any, must be repeated for a cause that it does not have.
func (s sighting) hasNewCause(old *fsm.Alert) bool {
	knowsCauses := old != nil && len(old.Causes) > 0
	return knowsCauses && !s.namesOneCause && !old.Causes.Covers(s.Causes)
}

// correctsCauses reports whether the open alert, if any, should get the sighting's causes without a notification. They have been the
// same for steady.
func (s sighting) correctsCauses(old *fsm.Alert, steady time.Duration) bool {
	if old == nil || len(s.Causes) == 0 {
		return false
	}

	// The alert began below feature level 16. If it names one cause of several, that may not be the present one.
	if len(old.Causes) == 0 {
		return !s.namesOneCause || s.Text == old.Text
	}

	hasImproved := len(s.Causes) < len(old.Causes) && old.Causes.Covers(s.Causes)
	return hasImproved && steady >= causeEndAfter
}

// replacing returns the alert that follows old, which may be nil.
func (s sighting) replacing(old *fsm.Alert) fsm.Alert {
	// A failure that had to wait is dated at the end of its wait, because the next one counts from that date.
	if old != nil && s.newWork > old.Since {
		s.Since = max(s.Since, old.Since.Add(otherWorkAfter))
	}
	return s.Alert
}
