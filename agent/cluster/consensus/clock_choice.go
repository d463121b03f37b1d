package consensus

import (
	"slices"
	"sync"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// clocks holds the clock readings that a node knows. Each is an offset from the extrapolated time, which is the state's time plus
// the monotonic time that has elapsed since.
type clocks struct {
	own    time.Duration
	others []time.Duration // offsets of the other live voters
	steady bool            // the extrapolated time is reliable; otherwise more time may have passed than this node knows
	since  time.Duration   // time since the local clock last jumped
}

// chooseTime returns the best estimate of the true time, as an offset from the extrapolated time. An offset beyond clockTolerance
// means that the time has jumped.
func chooseTime(c clocks) time.Duration {
	// If a majority of the voters' clocks agree, use their time.
	if group := c.majority(); len(c.others) > 0 && group != nil {
		if slices.Contains(group, c.own) {
			return c.own
		}
		return group[len(group)/2]
	}
	// Without a majority, prefer any clock that has not jumped.
	all := c.all()
	least, found := time.Duration(0), false
	for _, d := range all {
		if d.Abs() <= clockTolerance {
			return d
		}
		if d > 0 && (!found || d < least) {
			least, found = d, true
		}
	}
	// A single node has no clock to compare with, so it accepts a jump that has lasted.
	if len(all) == 1 && c.since >= clockTrustAfter {
		return c.own
	}
	if c.steady {
		return 0 // ignore the jump
	}
	// The node has just started and cannot know how long it was down, so assume the smallest advance that any clock shows.
	return least
}

func (c clocks) all() []time.Duration { return append([]time.Duration{c.own}, c.others...) }

// majority returns the sorted offsets of the clocks that agree, or nil if they are not more than half of all clocks.
func (c clocks) majority() []time.Duration {
	all := c.all()
	if group := mostAgreeing(all); 2*len(group) > len(all) {
		return group
	}
	return nil
}

// mostAgreeing returns the largest set of offsets that are within clockTolerance of each other, sorted.
func mostAgreeing(all []time.Duration) []time.Duration {
	all = slices.Sorted(slices.Values(all))
	var most []time.Duration
	for first, last := 0, 0; first < len(all); first++ {
		for last < len(all) && all[last]-all[first] <= clockTolerance {
			last++
		}
		if last-first > len(most) {
			most = all[first:last]
		}
	}
	return most
}

// timekeeper extrapolates the state's time using the monotonic clock. The zero value is ready to use and safe for concurrent use.
type timekeeper struct {
	mu     sync.Mutex
	at     time.Time // the state's time, or a time that was chosen more recently
	seen   time.Time // monotonic time at which at was recorded
	steady bool      // at was current when it was recorded; false, for example, during log replay

	first, firstWall time.Time     // monotonic and wall time of the first reading
	jumped           time.Duration // how much further the wall clock has advanced since then than the monotonic clock
	since            time.Time     // monotonic time at which the last jump was noticed
}

// follow records the state's time after applying an entry that came from another node or from log replay.
func (k *timekeeper) follow(at, wall time.Time) {
	k.settle(at, time.Now(), wall.Round(0).Sub(at).Abs() <= clockTolerance)
}

// settle restarts the extrapolation from a pair of readings: at is the cluster's time, and seen is the monotonic time of that moment.
func (k *timekeeper) settle(at, seen time.Time, steady bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.at, k.seen, k.steady = at, seen, steady
}

// extrapolated returns the extrapolated time and the local clock's offset from it.
func (k *timekeeper) extrapolated(wall, now time.Time) (time.Time, clocks) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.at.IsZero() { // there is no state to extrapolate from yet, so start from the wall clock
		k.at, k.seen = wall.Round(0), now
	}
	at := k.at.Add(now.Sub(k.seen))
	if k.since.IsZero() {
		k.first, k.firstWall, k.since = now, wall.Round(0), now
	}
	if jumped := wall.Round(0).Sub(k.firstWall) - now.Sub(k.first); (jumped - k.jumped).Abs() > clockTolerance {
		k.jumped, k.since = jumped, now
	}
	return at, clocks{own: wall.Round(0).Sub(at), steady: k.steady, since: now.Sub(k.since)}
}

// clockCache caches the offsets of other nodes' clocks from ours, because many entries may be stamped each second. The zero value
// is ready to use and safe for concurrent use.
type clockCache struct {
	mu     sync.Mutex
	others map[peer.ID]time.Duration
	at     time.Time
}

// get returns the current offsets, measuring them again at most once per clockInterval. If the local clock was set since the
// measurement, the offsets are adjusted by that amount.
func (l *clockCache) get(now time.Time, measure func() map[peer.ID]time.Duration) map[peer.ID]time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	passed := now.Sub(l.at)
	if l.at.IsZero() || passed < 0 || passed >= clockInterval {
		l.others, l.at, passed = measure(), now, 0
	}
	out := make(map[peer.ID]time.Duration, len(l.others))
	for id, ahead := range l.others {
		out[id] = aheadAfter(ahead, passed, now.Round(0).Sub(l.at.Round(0)))
	}
	return out
}
