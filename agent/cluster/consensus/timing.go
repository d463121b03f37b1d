package consensus

import (
	"sync"
	"time"

	"github.com/rs/zerolog"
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

// timing computes the election timeout from recent delays. It has no goroutine; the parts that observe a delay report it here.
//
// The timeout is never shorter than election, and delays lengthen it to MaxElection at most.
type timing struct {
	election time.Duration // see Config.Election
	fixed    bool
	log      zerolog.Logger

	delays  delayRecord // late messages
	pauses  delayRecord // late timers of this process
	stalls  delayRecord // those of the pauses that are reported to operators
	changed broadcast   // the leader or the pace has changed, so another timeout may apply
}

// electionTimeout returns the current election timeout.
func (t *timing) electionTimeout() time.Duration {
	if t.fixed {
		return t.election
	}

	longest := t.pauses.recent().longest
	// One outage says nothing about the next, and waiting longer after it would only slow down a failover.
	if network := t.delays.recent(); network.repeated {
		longest = max(longest, network.longest)
	}
	return max(t.election, delayFactor*longest)
}

// raftTimeout returns Raft's own heartbeat, election and lease timeout. Unless it is fixed, it is well beyond electionTimeout, so that
// Raft's elections do not compete with those of the part elections.
func (t *timing) raftTimeout() time.Duration {
	if t.fixed {
		return t.election
	}
	return 3 * max(t.election, MaxElection)
}

// ExtraTime returns by how much recent delays have lengthened the election timeout. Add it to time limits that wait for other nodes.
func (t *timing) ExtraTime() time.Duration { return t.electionTimeout() - t.election }

// minDelay returns the shortest delay that matters, because it comes close to causing an election.
func (t *timing) minDelay() time.Duration { return t.election / 2 }

// noteDelay records that a message has just arrived d later than it should have.
func (t *timing) noteDelay(d time.Duration) {
	if d >= t.minDelay() {
		t.delays.add(d, outageEcho)
	}
}

// noteLateTimer records that a timer has just fired late by d, which means that this process did not run.
func (t *timing) noteLateTimer(d time.Duration) {
	if d >= t.minDelay() {
		t.pauses.add(d, 0)
	}

	if d < minStall {
		return
	}
	if !t.stallsRepeatedly() {
		t.log.Warn().Dur("at_least", d).Msg("this agent stalled: its machine was paused, or is short of CPU time or memory")
	}
	t.stalls.add(d, 0)
}

// stallsRepeatedly reports whether this process has stalled more than once within about a minute.
func (t *timing) stallsRepeatedly() bool { return t.stalls.recent().repeated }

// isDelayed reports whether this process or the network has been late more than once within about a minute.
func (t *timing) isDelayed() bool { return t.pauses.recent().repeated || t.delays.recent().repeated }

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
