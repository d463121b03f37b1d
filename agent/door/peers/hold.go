package peers

import (
	"cmp"
	"errors"
	"maps"
	"math"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

const (
	// relayedGrace is the minimum time that a WebSocket stays open while this door cannot reach the session's node, but a witness can.
	relayedGrace = 30 * time.Second
	// forever is the value of Outage.For for an agent that is known to be gone. It exceeds every hold; see Outage.
	forever = time.Duration(math.MaxInt64)
	// maxLateness is how late the door's own timers may fire before it distrusts its timeouts.
	maxLateness = 250 * time.Millisecond
)

// Outage is what the failed checks of an agent have established. During an outage, each session waits for the agent up to a time limit,
// called its hold, because moving the session would lose the user's work. A hold expires only at a failed check. Neither the clock nor
// gossip ends it, because the agent may be back already, and gossip notices that late.
type Outage struct {
	Reach Reachability
	// For is how long the agent has been unreachable for all agents or, with Relayed, for this door. It is 0 until node.fail_after has
	// passed.
	For time.Duration
}

// EndsSession reports whether a session with the given hold, which is positive, must move.
func (o Outage) EndsSession(hold time.Duration) bool { return o.Reach == Unreachable && o.For >= hold }

// EndsWebSocket reports whether a WebSocket of a session with the given hold must be closed.
func (o Outage) EndsWebSocket(hold time.Duration) bool {
	return o.EndsSession(hold) || o.Reach == Relayed && o.For >= max(hold, relayedGrace)
}

// outage is an Outage with the details that the next check needs. The zero value describes an agent that responds.
type outage struct {
	Outage
	via       peer.ID       // with Relayed: the witness that can reach the agent
	since     time.Time     // when the first failed check began; holds are measured from this time
	silentFor time.Duration // how long users had already waited at that time, which counts toward node.fail_after
}

func (o outage) exists() bool { return !o.since.IsZero() }

// check holds the observations of one check.
type check struct {
	began, ended time.Time
	failAfter    time.Duration
	waited       time.Duration // how long the agent had been silent when the check began
	responded    bool
	err          error // the probe's error
	reports      []probeResult
	heard        time.Time // when data from the agent last arrived
	stalled      bool      // this door was paused or short of CPU time during the check
	failed       bool      // gossip considers the agent failed
	failedSince  time.Time
}

// after returns the outage after another check.
func (o outage) after(c check) outage {
	if c.stalled && !c.responded { // This door stalled, so the response may be waiting unread in its socket. Ignore the check.
		return o
	}
	reach, via := verdict(c.responded, c.reports)
	// If no witness has responded, gossip's verdict applies. A refused connection needs no witness, as for a request that is not held.
	if reach == Reachable && !c.responded && (c.failed || upstream.Refused(c.err)) {
		reach = Unreachable
	}
	// Without a verdict from witnesses, any data from the agent during the check shows that it is alive.
	if c.responded || reach == Reachable && c.heard.After(c.began) {
		return outage{}
	}
	// An agent that refuses connections or says that it stops is not merely silent, so there is nothing to wait for.
	gone := o.For == forever || upstream.Refused(c.err) || transport.IsAlert(c.err) || errors.Is(c.err, ErrAgentStopping)
	// The outage starts over when no witness reaches the agent any more, because its sessions were served through the witness until
	// then.
	if !o.exists() || o.Reach == Relayed && reach != Relayed {
		quiet, _, _ := checkTimeouts(c.failAfter)
		o = outage{since: c.began, silentFor: min(c.waited, quiet)}
	}
	// If gossip declared the agent failed before this door's first check, the outage counts from then, or from the agent's last data.
	if from := later(c.failedSince, c.heard); c.failed && reach == Unreachable && from.Before(o.since) {
		o.since, o.silentFor = from, 0
	}
	// The agent still sends data over open connections, so count the outage only from its last data.
	if reach == Relayed && c.heard.After(o.since) {
		o.since, o.silentFor = c.heard, 0
	}
	o.Reach, o.via, o.For = reach, via, c.ended.Sub(o.since)
	switch {
	case gone && reach == Unreachable:
		o.For = forever
	case o.For < c.failAfter-o.silentFor:
		o.For = 0
	}
	return o
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// Expired reports whether a session with the given hold must leave a node.
func (ps *Set) Expired(dir *Directory, node peer.ID, hold time.Duration) bool {
	return dir.Departed(node) || ps.state(node).EndsSession(hold)
}

// Holds reports whether a request of a session with the given hold must wait for the next Check of its node.
func (ps *Set) Holds(dir *Directory, node peer.ID, hold time.Duration) bool {
	switch w := ps.state(node); {
	case dir.Departed(node), w.Reach == Relayed:
		return false
	// The last check is old and the agent may be back by now, so wait for a new check.
	case w.exists() && w.For != forever && ps.cfg.Now().Sub(w.checked) > firstCheckDelay:
		return true
	case w.exists():
		return w.For < hold || w.Reach == Reachable && dir.failed(node)
	}
	return dir.failed(node) && ps.cfg.Now().Sub(ps.To(node).Heard()) >= ps.cfg.FailAfter()
}

// Absence returns the length of a node's last outage. The length is known while gossip does not consider the node alive, and afterward
// if the node was put on standby meanwhile.
func (ps *Set) Absence(node peer.ID) (d time.Duration, known bool) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	d, known = ps.absences[node]
	return d, known
}

// Sweep closes the connections to nodes that have left, and those to failed nodes if no session uses them. Call it periodically.
func (ps *Set) Sweep(dir *Directory) {
	pools, now := ps.All(), ps.cfg.Now()
	unused, absent := map[peer.ID]bool{}, map[peer.ID]time.Duration{}
	for id, n := range dir.Nodes {
		if n.Status == peer.StatusAlive {
			continue
		}
		d := ps.cfg.Wall().Sub(n.Since)
		if pool := pools[id]; pool != nil {
			unused[id] = dir.failed(id) && now.Sub(pool.Heard()) >= d && !pool.Busy() && !ps.cfg.HasWebSockets(id)
			d = min(d, now.Sub(pool.Heard()))
		}
		absent[id] = d
	}
	ps.Drop(func(id peer.ID) bool { return unused[id] || dir.Departed(id) })
	ps.mu.Lock()
	defer ps.mu.Unlock()
	maps.DeleteFunc(ps.absences, func(id peer.ID, _ time.Duration) bool {
		_, still := absent[id]
		return !still && dir.Nodes[id].State != peer.StateStandby
	})
	for id, d := range absent {
		if before, known := ps.absences[id]; known || dir.Nodes[id].State != peer.StateStandby {
			ps.absences[id] = max(before, d)
		}
	}
}

// stalls notices when this door has not run for a while, because it was paused or is short of CPU time. The zero value is ready to use.
type stalls struct {
	mu   sync.Mutex
	due  time.Time // when the next tick is due
	last time.Time // when the last late tick came
}

// tick records a tick of a periodic timer, whose next one is due within interval.
func (s *stalls) tick(now time.Time, interval time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.isLate(now) {
		s.last = now
	}
	s.due = now.Add(interval)
}

// since reports whether the door has stalled between began and now.
func (s *stalls) since(began, now time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	// Also test for an overdue tick, because after a pause the caller may run before that tick is recorded.
	return s.last.After(began) || s.isLate(now)
}

func (s *stalls) isLate(now time.Time) bool { return now.Sub(cmp.Or(s.due, now)) > maxLateness }
