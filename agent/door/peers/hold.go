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
	// excusePatience is how long a failed network or a slow agent can postpone the holds of its sessions; see check.excusedAt.
	excusePatience = time.Minute
	// forever exceeds every hold.
	forever = time.Duration(math.MaxInt64)
	// ShortestHold is the hold of a session that moves as soon as its node has been silent for node.fail_after. A hold of 0 is reserved
	// for calls that belong to no session, which do not wait even that long.
	ShortestHold = time.Nanosecond
	// maxLateness is how late the door's own timers may fire before it distrusts its timeouts.
	maxLateness = 250 * time.Millisecond
)

// Hold says how long a session waits for its owner.
type Hold struct {
	For time.Duration // positive
	// Restart means that the session also waits for an agent that has stopped or crashed, because its engine may keep running.
	// Otherwise it waits only for a silent one.
	Restart bool
}

// Hold returns the hold of a session on an engine whose application has the given session.hold. dir may be nil.
func (dir *Directory) Hold(e peer.EngineID, setting time.Duration) Hold {
	keepsWork := dir.KeepsWork(e)
	if keepsWork && dir.Nodes[e.Node()].Restarting {
		return Hold{For: max(setting, plannedHold), Restart: true}
	}
	return Hold{For: max(setting, ShortestHold), Restart: setting > 0 && keepsWork}
}

// plannedHold is the shortest hold during usher node restart, when the agent is known to come back.
const plannedHold = 25 * time.Second

// StopPatience is how long an agent may say that it is stopping before the holds of its sessions begin. It finishes other users' slow
// requests for up to its stop.timeout, which the doors do not know, so this only guards against an agent that never exits.
const StopPatience = 15 * time.Minute

// Outage is what the failed checks of an agent have established. During an outage, each session waits for the agent up to a time limit,
// called its hold, because moving the session would lose the user's work. A hold expires only at a failed check. Neither the clock nor
// gossip ends it, because the agent may be back already, and gossip notices that late.
type Outage struct {
	Reach Reachability
	// For is how long the agent has been unreachable for all agents or, with Relayed, for this door. It is 0 until node.fail_after has
	// passed.
	For time.Duration
	// Stopped means that the agent is not merely silent: it refuses connections or says that it stops.
	Stopped bool
}

// outlasts reports whether the outage has lasted for a hold.
func (o Outage) outlasts(h Hold) bool { return o.For >= h.For || o.Stopped && !h.Restart }

// EndsSession reports whether a session with the given hold must move.
func (o Outage) EndsSession(h Hold) bool { return o.Reach == Unreachable && o.outlasts(h) }

// EndsWebSocket reports whether a WebSocket of a session with the given hold must be closed. No WebSocket survives a restart.
func (o Outage) EndsWebSocket(hold time.Duration) bool {
	return o.EndsSession(Hold{For: hold}) || o.Reach == Relayed && o.For >= max(hold, relayedGrace)
}

// forRequests returns the length of the outage for the requests that have been sent, none of which survives a restart.
func (o Outage) forRequests() time.Duration {
	if o.Stopped {
		return forever
	}
	return o.For
}

// outage is an Outage with the details that the next check needs. The zero value describes an agent that responds.
type outage struct {
	Outage
	via       peer.ID       // with Relayed: the witness that can reach the agent
	since     time.Time     // when the first failed check began; holds are measured from this time
	stopping  time.Time     // when the agent first said that it stops
	first     time.Time     // like since, but never postponed
	excused   time.Time     // see check.excusedAt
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
	hasWitness   bool // a witness should have responded; see expectsWitness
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
	stopping := transport.IsAlert(c.err) || errors.Is(c.err, ErrAgentStopping)
	stopped := o.Stopped || upstream.Refused(c.err) || stopping
	// The outage starts over when no witness reaches the agent any more, because its sessions were served through the witness until
	// then.
	if !o.exists() || o.Reach == Relayed && reach != Relayed {
		quiet, _, _ := checkTimeouts(c.failAfter)
		o = outage{since: c.began, first: c.began, silentFor: min(c.waited, quiet)}
	}
	// If gossip declared the agent failed before this door's first check, the outage counts from then, or from the agent's last data.
	if from := later(c.failedSince, c.heard); c.failed && reach == Unreachable && from.Before(o.since) {
		o.since, o.silentFor = from, 0
	}
	if stopping && reach == Unreachable {
		if o.stopping = cmp.Or(o.stopping, c.began); c.began.Sub(o.stopping) < StopPatience {
			o.since = c.began
		}
	}
	// While the agent is excused, the outage grows no further than node.fail_after, which still lets new users and sessions without a
	// hold go elsewhere.
	if at := c.excusedAt(); !stopped && at.Sub(o.first) < excusePatience {
		o.excused = later(o.excused, at)
	}
	o.since = later(o.since, o.excused.Add(-c.failAfter))
	// The agent still sends data over open connections, so count the outage only from its last data.
	if reach == Relayed && c.heard.After(o.since) {
		o.since, o.silentFor = c.heard, 0
	}
	o.Reach, o.via, o.For = reach, via, c.ended.Sub(o.since)
	if o.Stopped = stopped && reach == Unreachable; o.For < c.failAfter-o.silentFor {
		o.For = 0
	}
	return o
}

// excusedAt returns the last time at which the failure of a check did not suggest that the agent is lost.
func (c check) excusedAt() time.Time {
	// If the witnesses are silent too, the network has probably failed, and gossip only repeats this door's own observation.
	if c.hasWitness && len(c.reports) == 0 {
		return c.ended
	}
	return c.heard // An agent that still sends data is only slow.
}

// expectsWitness reports whether a third node was running until recently, and so could have probed the agent id for the door self.
func (dir *Directory) expectsWitness(self, id peer.ID, now time.Time) bool {
	for other, n := range dir.Nodes {
		recent := n.Status == peer.StatusFailed && now.Sub(n.Since) < excusePatience
		running := n.Status.Running() || recent
		if running && other != self && other != id {
			return true
		}
	}
	return false
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// Expired reports whether a session with the given hold must leave a node.
func (ps *Set) Expired(dir *Directory, node peer.ID, h Hold) bool {
	// A node that has announced its stop is not checked, because it also announces its return.
	if n, known := dir.Nodes[node]; dir.Departed(node) {
		return !known || !h.Restart || ps.cfg.Wall().Sub(n.Since) >= h.For
	}
	return ps.state(node).EndsSession(h)
}

// Lapsed is like Expired, but also gives up on a node that gossip has never seen and that no witness can confirm as lost.
func (ps *Set) Lapsed(dir *Directory, node peer.ID, h Hold) bool {
	w := ps.state(node)
	return ps.Expired(dir, node, h) || dir.Nodes[node].Status == peer.StatusUnknown && w.Reach == Reachable && w.outlasts(h)
}

// Holds reports whether a request of a session with the given hold must wait for the next Check of its node.
func (ps *Set) Holds(dir *Directory, node peer.ID, h Hold) bool {
	switch w := ps.state(node); {
	case dir.Departed(node):
		return !ps.Expired(dir, node, h)
	case w.Reach == Relayed, w.Stopped && !h.Restart:
		return false
	// The last check is old and the agent may be back by now, so wait for a new check.
	case w.exists() && ps.cfg.Now().Sub(w.checked) > firstCheckDelay:
		return true
	case w.exists():
		return w.For < h.For || w.Reach == Reachable && dir.failed(node)
	}
	return dir.failed(node) && ps.cfg.Now().Sub(ps.To(node).Heard()) >= ps.cfg.FailAfter()
}

// Stopping reports whether a node has said during its present outage that it stops.
func (ps *Set) Stopping(node peer.ID) bool { return !ps.state(node).stopping.IsZero() }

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
