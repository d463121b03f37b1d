package consensus

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/cluster/consensus/pulse"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// The leader's wall clock provides the state's time as long as it advances normally. docs/adr/0031 describes how clock jumps are
// handled.
const (
	clockTolerance  = 2 * time.Second  // clocks that differ by no more than this agree
	clockStepDown   = 30 * time.Second // a new leader whose clock is off by more than this steps down
	clockTrustAfter = time.Minute      // without other voters, a clock jump is trusted after this long
	clockFresh      = 5 * time.Second  // clock readings from older pulses are ignored
	clockInterval   = time.Second      // matches the interval between pulses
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

// otherClocks returns how far the clocks of the other live voters are ahead of ours.
func (s *Store) otherClocks() map[peer.ID]time.Duration {
	out := map[peer.ID]time.Duration{}
	now, fresh := s.cfg.Now(), clockFresh
	if s.pace.patient.Load() {
		fresh += SlowBeat
	}
	for _, id := range s.voters() {
		if b, ok := s.pulse.Latest(id); ok && id != s.cfg.Self && now.Sub(b.Received).Abs() < fresh {
			out[id] = aheadNow(b, now)
		}
	}
	return out
}

// aheadNow returns how far the clock reported in b is ahead of ours now. This differs from b.Ahead if our clock has been set since
// then, which is detected if now has a monotonic reading.
func aheadNow(b pulse.Beat, now time.Time) time.Duration {
	return aheadAfter(b.Ahead, now.Sub(b.Received), now.Round(0).Sub(b.Received.Round(0)))
}

// aheadAfter corrects the measured offset of another node's clock for changes to our wall clock. passed is the time that has really
// elapsed since the measurement, and byWall is how far our wall clock has advanced meanwhile.
func aheadAfter(ahead, passed, byWall time.Duration) time.Duration { return ahead + passed - byWall }

// followTime restarts the extrapolation from the current state's time, unless this node is the leader and so sets that time.
func (s *Store) followTime() {
	if t := s.term.now(); t.ctx == nil || !t.isReady() {
		s.time.follow(s.cfg.FSM.View().At(), s.cfg.Now())
	}
}

// clockReading is one reading of all clocks.
type clockReading struct {
	seen         time.Time // monotonic time of the reading
	extrapolated time.Time // the extrapolated time
	time         time.Time // the best estimate of the true time
	clocks       clocks
}

// jumped reports whether the time has jumped forward or backward relative to the monotonic clock.
func (n clockReading) jumped() bool { return n.time.Sub(n.extrapolated).Abs() > clockTolerance }

// readClocks compares the local clock and the other voters' clocks with the extrapolated time.
func (s *Store) readClocks() clockReading {
	now, wall := time.Now(), s.cfg.Now()
	at, c := s.time.extrapolated(wall, now)
	for _, ahead := range s.clock.get(wall, s.otherClocks) {
		c.others = append(c.others, c.own+ahead)
	}
	return clockReading{now, at, at.Add(chooseTime(c)), c}
}

// stamped returns the timestamp for a new entry. Once all nodes support SetClock, the time jumps only through that command. The
// exception is a forward jump on a node that has just started, because it cannot know how long it was down.
func (s *Store) stamped(n clockReading) time.Time {
	if n.jumped() && s.setsClock() && (n.clocks.steady || n.time.Before(n.extrapolated)) {
		return n.extrapolated
	}
	return n.time
}

// setsClock reports whether the cluster's feature level allows the SetClock command.
func (s *Store) setsClock() bool {
	return s.View().FeatureLevel() >= fsm.KindSetClock.Level()
}

// Now returns the cluster's time. The leader schedules its work by this time, whatever its own clock shows.
func (s *Store) Now() time.Time { return s.stamped(s.readClocks()) }

// stamp returns the timestamp for an entry that is being created, and updates the extrapolation if necessary.
func (s *Store) stamp() fsm.Stamp {
	n := s.readClocks()
	at := s.stamped(n)
	if !n.clocks.steady || !at.Equal(n.extrapolated) && n.jumped() {
		s.time.settle(at, n.seen, true)
	}
	return fsm.StampOf(at)
}

// keepTime corrects the state's clock whenever necessary, until the term ends.
func (s *Store) keepTime(t term) {
	for t.ctx.Err() == nil {
		s.setClock(t.ctx)
		select {
		case <-cadence.Next(clockInterval):
		case <-t.ctx.Done():
		}
	}
}

// setClock sets the state's clock if the nodes' clocks have jumped, or if the state's clock is ahead of them.
func (s *Store) setClock(ctx context.Context) {
	n, state := s.readClocks(), s.View().At()
	ahead := state.Sub(n.time) > clockTolerance
	if n.clocks.steady && !ahead && !n.jumped() && n.clocks.majority() != nil {
		s.time.settle(n.time, n.seen, true) // keep the drift between wall and monotonic clocks from adding up to a jump
		return
	}
	// A jump right after a start needs no command, because Store.stamped already puts the new time on the next entry.
	if !s.setsClock() || !ahead && !(n.jumped() && n.clocks.steady) {
		return
	}
	s.log.Warn().Time("from", state).Time("to", n.time).
		Msg("setting the cluster's clock, because the voters' clocks have jumped or the cluster's clock was ahead of them")
		// Adopt the earlier time locally first. Otherwise the next entry would carry the old time and undo SetClock.
	if ahead {
		s.time.settle(n.time, n.seen, true)
	}
	actor := fsm.Actor{Kind: fsm.ActorNode, ID: string(s.cfg.Self), Via: s.cfg.Self}
	_, err := s.Apply(ctx, fsm.Proposal{Actor: actor, Command: &fsm.SetClock{To: fsm.StampOf(n.time)}})
	switch {
	case err == nil:
		s.time.settle(n.time, n.seen, true)
	case ctx.Err() == nil:
		s.log.Warn().Err(err).Msg("cannot set the cluster's clock yet")
	}
}

// WrongClocks returns the voters whose clocks differ from the cluster's time, and how far ahead each is.
func (s *Store) WrongClocks() map[peer.ID]time.Duration {
	n := s.readClocks()
	off := n.extrapolated.Add(n.clocks.own).Sub(n.time)
	all := s.clock.get(s.cfg.Now(), s.otherClocks)
	all[s.cfg.Self] = 0
	for id, ahead := range all {
		if all[id] = ahead + off; all[id].Abs() <= clockTolerance {
			delete(all, id)
		}
	}
	return all
}

// stepDownForClock transfers leadership to another voter if the local clock is far off. If no voter takes over, this node stays
// leader and uses the other voters' time.
func (s *Store) stepDownForClock(t term) {
	wrong := s.WrongClocks()
	off, ok := wrong[s.cfg.Self]
	if !ok || off.Abs() <= clockStepDown {
		return
	}
	s.log.Error().Dur("offset", off).
		Msg("this node's clock is far off, so it is giving up the central role: set the clock, preferably with NTP")
	defer s.holdProposals()()
	for _, id := range s.votersByLog() {
		if wrong[id].Abs() > clockStepDown {
			continue // this voter's clock is wrong too, so it would also step down
		}
		ctx, cancel := context.WithTimeout(t.ctx, handoverTimeout)
		err := s.transferTerm(ctx, t, id)
		cancel()
		if err == nil || t.ctx.Err() != nil {
			return
		}
		s.log.Warn().Err(err).Str(logs.Peer, string(id)).Msg("a voter did not take the central role")
	}
}

// votersByLog returns the other voters that have a pulse connection, longest log first.
func (s *Store) votersByLog() []peer.ID {
	var out []peer.ID
	for _, id := range s.voters() {
		if id != s.cfg.Self && s.pulse.Alive(id) {
			out = append(out, id)
		}
	}
	slices.SortStableFunc(out, func(a, b peer.ID) int {
		x, _ := s.pulse.Latest(a)
		y, _ := s.pulse.Latest(b)
		return int(min(max(int64(y.LastIndex)-int64(x.LastIndex), -1), 1))
	})
	return out
}
