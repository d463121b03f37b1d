package consensus

import (
	"slices"
	"sync"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// The election timeout follows the delays that a node observes: its own timers fire late, voters respond late, or the leader's
// requests arrive late. It decides only when a node stops waiting, so no guarantee depends on it.
const (
	// DefaultElection is the default election timeout while there are no delays.
	DefaultElection = 400 * time.Millisecond
	// MaxElection is the limit up to which delays lengthen the election timeout.
	MaxElection = 10 * time.Second

	// delayFactor is the timeout in multiples of the longest delay. A request and its response can each wait for both machines.
	delayFactor = 4
	// A single delay, such as the migration of a virtual machine, says little about the future, and is soon forgotten.
	singleDelayMemory   = 5 * time.Second
	repeatedDelayMemory = time.Minute
	// outageEcho is how long one outage of the network can go on causing delays, because each connection recovers at its own time.
	outageEcho = 3 * time.Second

	minStall      = 400 * time.Millisecond // shorter stalls are not reported to operators
	stallsHeldFor = 15 * time.Second       // how long another node's report of stalls shows that it is running
)

// delays summarizes recent delays. The zero value means that there were none.
type delays struct {
	longest  time.Duration
	first    time.Time // when the earliest one ended
	ended    time.Time // when the latest one ended
	repeated bool
}

// at returns the delays that are still remembered at a given time.
func (d delays) at(now time.Time) delays {
	memory := singleDelayMemory
	if d.repeated {
		memory = repeatedDelayMemory
	}
	if now.Sub(d.ended) >= memory {
		return delays{}
	}
	return d
}

// with returns the summary after a delay that has ended now. Delays that begin within echo after the first has ended have the same cause.
func (d delays) with(delay time.Duration, now time.Time, echo time.Duration) delays {
	began := now.Add(-delay)
	d = d.at(began)
	delay = min(delay, MaxElection/delayFactor)
	if delay < d.longest/delayFactor { // Short delays must not keep a long one in memory.
		return d
	}
	if d.longest == 0 {
		return delays{longest: delay, first: now, ended: now}
	}
	another := began.Sub(d.first) >= echo
	return delays{longest: max(d.longest, delay), first: d.first, ended: now, repeated: d.repeated || another}
}

// delayRecord holds delays, and is safe for concurrent use. The zero value is ready to use.
type delayRecord struct {
	mu   sync.Mutex
	last delays
}

func (r *delayRecord) add(delay, echo time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.last = r.last.with(delay, time.Now(), echo)
}

func (r *delayRecord) recent() delays {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.last.at(time.Now())
}

// electionTimeout returns the current election timeout.
func (s *Store) electionTimeout() time.Duration {
	if s.cfg.FixedElection {
		return s.cfg.Election
	}
	longest := s.pauses.recent().longest
	// One outage says nothing about the next, and waiting longer after it would only slow down a failover.
	if network := s.delays.recent(); network.repeated {
		longest = max(longest, network.longest)
	}
	return max(s.cfg.Election, delayFactor*longest)
}

// raftTimeout returns Raft's own heartbeat, election and lease timeout. Unless it is fixed, it is well beyond electionTimeout, so that
// Raft's elections do not compete with those of the electionTimer.
func (s *Store) raftTimeout() time.Duration {
	if s.cfg.FixedElection {
		return s.cfg.Election
	}
	return 3 * max(s.cfg.Election, MaxElection)
}

// ExtraTime returns by how much recent delays have lengthened the election timeout. Add it to time limits that wait for other nodes.
func (s *Store) ExtraTime() time.Duration { return s.electionTimeout() - s.cfg.Election }

// minDelay returns the shortest delay that matters, because it comes close to causing an election.
func (s *Store) minDelay() time.Duration { return s.cfg.Election / 2 }

// noteDelay records that a message has just arrived d later than it should have.
func (s *Store) noteDelay(d time.Duration) {
	if d >= s.minDelay() {
		s.delays.add(d, outageEcho)
	}
}

// noteLateTimer records that a timer has just fired late by d, which means that this process did not run.
func (s *Store) noteLateTimer(d time.Duration) {
	if d >= s.minDelay() {
		s.pauses.add(d, 0)
	}
	if d < minStall {
		return
	}
	if !s.stalls.recent().repeated {
		s.log.Warn().Dur("at_least", d).Msg("this agent stalled: its machine was paused, or is short of CPU time or memory")
	}
	s.stalls.add(d, 0)
}

// Stalling returns the nodes that are running but have stalled repeatedly within about a minute. It covers this node and those with
// which it exchanges pulses.
func (s *Store) Stalling() []peer.ID {
	out := slices.DeleteFunc(s.otherMembers(), func(id peer.ID) bool {
		beat, _ := s.pulse.Latest(id)
		running := s.pulse.Alive(id) && s.cfg.Now().Sub(beat.Received) < stallsHeldFor
		return !running || !beat.Stalls
	})
	if s.stalls.recent().repeated {
		out = append(out, s.cfg.Self)
	}
	return out
}

// Delayed reports whether a node still sends pulses, and delays on either side explain why it misses short deadlines.
func (s *Store) Delayed(id peer.ID) bool {
	beat, _ := s.pulse.Latest(id)
	return s.pulse.Alive(id) && (beat.Stalls || s.pauses.recent().repeated || s.delays.recent().repeated)
}
