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

// The leader's clock becomes the state's time, if it goes on as time does. docs/adr/0031 says what is done when it does
// not.
const (
	clockTolerance = 2 * time.Second  // clocks that differ by less agree
	clockUnfit     = 30 * time.Second // so far off, the central role is given up before the first command
	clockBelieved  = time.Minute      // for so long a lone clock has to go on after a leap
	clockFresh     = 5 * time.Second  // a pulse that is older says nothing of its clock
	clockInterval  = time.Second      // pulses bring no news more often
)

// clocks is what a server knows of the time. Clocks are given by how far they are ahead of the state's time, as elapsed
// time continues it.
type clocks struct {
	own    time.Duration
	others []time.Duration // of the other living servers
	steady bool            // this server has stamped before; otherwise more time may have passed than it knows
	since  time.Duration   // for how long the own clock has been where it is
}

// chooseTime is how far ahead of the state's time, as elapsed time continues it, the time is. With more than
// clockTolerance it has leapt.
func chooseTime(c clocks) time.Duration {
	if group := c.majority(); len(c.others) > 0 && group != nil {
		if slices.Contains(group, c.own) {
			return c.own
		}
		return group[len(group)/2]
	}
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
	if len(all) == 1 && c.since >= clockBelieved {
		return c.own
	}
	if c.steady {
		return 0
	}
	return least
}

func (c clocks) all() []time.Duration { return append([]time.Duration{c.own}, c.others...) }

// majority are the clocks that agree, sorted, if they are more than half of all; else nil.
func (c clocks) majority() []time.Duration {
	all := c.all()
	if group := mostAgreeing(all); 2*len(group) > len(all) {
		return group
	}
	return nil
}

// mostAgreeing is the largest set of clocks that agree, sorted.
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

// timekeeper continues the state's time by elapsed time. Its zero value is ready; it is safe for concurrent use.
type timekeeper struct {
	mu     sync.Mutex
	at     time.Time // the state's time, or one that has been settled since
	seen   time.Time // when it was that, by the monotonic clock
	steady bool      // it was that then; otherwise, as when a log is read again, it had been

	first, firstWall time.Time     // the first look, by the monotonic clock and by the own one
	leapt            time.Duration // by how much more the own clock has gone on since
	since            time.Time     // when it was first seen to be that, by the monotonic clock
}

// follow notes the state's time behind an entry that another server made, or that is read again.
func (k *timekeeper) follow(at, wall time.Time) {
	k.settle(at, time.Now(), wall.Round(0).Sub(at).Abs() <= clockTolerance)
}

func (k *timekeeper) settle(at, seen time.Time, steady bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.at, k.seen, k.steady = at, seen, steady
}

// continued is the state's time as elapsed time continues it, and what that says of the own clock.
func (k *timekeeper) continued(wall, now time.Time) (time.Time, clocks) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.at.IsZero() { // there is no state yet
		k.at, k.seen = wall.Round(0), now
	}
	at := k.at.Add(now.Sub(k.seen))
	if k.since.IsZero() {
		k.first, k.firstWall, k.since = now, wall.Round(0), now
	}
	if leapt := wall.Round(0).Sub(k.firstWall) - now.Sub(k.first); (leapt - k.leapt).Abs() > clockTolerance {
		k.leapt, k.since = leapt, now
	}
	return at, clocks{own: wall.Round(0).Sub(at), steady: k.steady, since: now.Sub(k.since)}
}

// clockCache keeps how far other clocks are ahead of ours, because there may be many entries a second. It is safe for
// concurrent use; its zero value is ready.
type clockCache struct {
	mu     sync.Mutex
	others map[peer.ID]time.Duration
	at     time.Time
}

// get gives them as they are now, as look measured them within the last clockInterval. If our own clock was set in
// between, they have changed by as much.
func (l *clockCache) get(now time.Time, look func() map[peer.ID]time.Duration) map[peer.ID]time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	passed := now.Sub(l.at)
	if l.at.IsZero() || passed < 0 || passed >= clockInterval {
		l.others, l.at, passed = look(), now, 0
	}
	out := make(map[peer.ID]time.Duration, len(l.others))
	for id, ahead := range l.others {
		out[id] = aheadAfter(ahead, passed, now.Round(0).Sub(l.at.Round(0)))
	}
	return out
}

// otherClocks are how far the clocks of the other living voters are ahead of ours.
func (s *Store) otherClocks() map[peer.ID]time.Duration {
	out := map[peer.ID]time.Duration{}
	now := s.cfg.Now()
	for _, id := range s.voters() {
		if b, ok := s.pulse.Latest(id); ok && id != s.cfg.Self && now.Sub(b.Received).Abs() < clockFresh {
			out[id] = aheadNow(b, now)
		}
	}
	return out
}

// aheadNow is how far the clock that a pulse showed is ahead of ours now. That is not
// what it was then if our own clock was set in between: the time that has passed is
// taken from the monotonic clock, if now has it.
func aheadNow(b pulse.Beat, now time.Time) time.Duration {
	return aheadAfter(b.Ahead, now.Sub(b.Received), now.Round(0).Sub(b.Received.Round(0)))
}

// aheadAfter is what became of an offset while some time passed, by our wall clock another.
func aheadAfter(ahead, passed, byWall time.Duration) time.Duration { return ahead + passed - byWall }

// followTime goes on from the time of the present state, unless this node makes it.
func (s *Store) followTime() {
	if t := s.term.now(); t.ctx == nil || !t.isReady() {
		s.time.follow(s.cfg.FSM.View().At(), s.cfg.Now())
	}
}

// timeNow is a look at all clocks.
type timeNow struct {
	seen      time.Time // when, by the monotonic clock
	continued time.Time // the state's time, as elapsed time continues it
	time      time.Time // the time
	clocks    clocks
}

// leapt reports whether more time has passed than the monotonic clock says, or less.
func (n timeNow) leapt() bool { return n.time.Sub(n.continued).Abs() > clockTolerance }

func (s *Store) readClocks() timeNow {
	now, wall := time.Now(), s.cfg.Now()
	at, c := s.time.continued(wall, now)
	for _, ahead := range s.clock.get(wall, s.otherClocks) {
		c.others = append(c.others, c.own+ahead)
	}
	return timeNow{now, at, at.Add(chooseTime(c)), c}
}

// stamped is the time that an entry gets now. Leaps are commands, as soon as all servers know them; but a server that
// has just started does not know how long it was off.
func (s *Store) stamped(n timeNow) time.Time {
	if n.leapt() && s.setsClock() && (n.clocks.steady || n.time.Before(n.continued)) {
		return n.continued
	}
	return n.time
}

// setsClock reports whether all servers know how to set the state's clock.
func (s *Store) setsClock() bool {
	c := s.View().Cluster()
	return c != nil && c.FeatureLevel >= fsm.KindSetClock.Level()
}

// Now is the time. The leader's work is due by it, whatever its own clock shows.
func (s *Store) Now() time.Time { return s.stamped(s.readClocks()) }

// stamp is the time of an entry that is made now.
func (s *Store) stamp() fsm.Stamp {
	n := s.readClocks()
	at := s.stamped(n)
	if !n.clocks.steady || !at.Equal(n.continued) && n.leapt() {
		s.time.settle(at, n.seen, true)
	}
	return fsm.StampOf(at)
}

// keepTime sets the state's clock whenever it is needed, while a term lasts.
func (s *Store) keepTime(t term) {
	for t.ctx.Err() == nil {
		s.setClock(t.ctx)
		select {
		case <-cadence.Next(clockInterval):
		case <-t.ctx.Done():
		}
	}
}

// setClock sets the state's clock if the others have leapt, or if it is ahead of them.
func (s *Store) setClock(ctx context.Context) {
	n, state := s.readClocks(), s.View().At()
	ahead := state.Sub(n.time) > clockTolerance
	if n.clocks.steady && !ahead && !n.leapt() && n.clocks.majority() != nil {
		s.time.settle(n.time, n.seen, true) // wall clocks and the monotonic one drift apart: that must not add up to a leap
		return
	}
	if !s.setsClock() || !ahead && !(n.leapt() && n.clocks.steady) {
		return
	}
	s.log.Warn().Time("from", state).Time("to", n.time).Msg("the servers' clocks have leapt, or the cluster's was ahead of them: it is set")
	if ahead { // an entry with the old time behind the command would undo it
		s.time.settle(n.time, n.seen, true)
	}
	_, err := s.Apply(ctx, fsm.Proposal{Actor: fsm.Actor{Kind: fsm.ActorNode, ID: string(s.cfg.Self), Via: s.cfg.Self}, Command: &fsm.SetClock{To: fsm.StampOf(n.time)}})
	switch {
	case err == nil:
		s.time.settle(n.time, n.seen, true)
	case ctx.Err() == nil:
		s.log.Warn().Err(err).Msg("the cluster's clock is not set yet")
	}
}

// WrongClocks are the voters whose clocks are off, and how far ahead each is.
func (s *Store) WrongClocks() map[peer.ID]time.Duration {
	n := s.readClocks()
	off := n.continued.Add(n.clocks.own).Sub(n.time)
	all := s.clock.get(s.cfg.Now(), s.otherClocks)
	all[s.cfg.Self] = 0
	for id, ahead := range all {
		if all[id] = ahead + off; all[id].Abs() <= clockTolerance {
			delete(all, id)
		}
	}
	return all
}

// stepDownForClock hands a term over to another voter if our clock is far off. When nobody takes it, the role stays, and
// the time is that of the others.
func (s *Store) stepDownForClock(t term) {
	wrong := s.WrongClocks()
	off, ok := wrong[s.cfg.Self]
	if !ok || off.Abs() <= clockUnfit {
		return
	}
	s.log.Error().Dur("offset", off).Msg("this node's clock is far off; the central role is given up: set the clock, best by NTP")
	defer s.holdProposals()()
	for _, id := range s.votersByLog() {
		if wrong[id].Abs() > clockUnfit {
			continue // it would give the role back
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

// votersByLog are the other voters that the pulse reaches, the longest log first.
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
