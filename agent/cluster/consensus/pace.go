package consensus

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/agent/cluster/consensus/pulse"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// No write waits for a non-voter, so the leader of a large cluster contacts non-voters at a slow pace. Both ends agree on it with a
// flag in their pulse frames, because they learn of a change in the cluster at different times:
//
//	leader                                  non-voter
//	sets its flag ------------------------> lengthens its timeout
//	delays heartbeats and entries <-------- sets its flag
//
// The fast pace returns as soon as either end clears its flag or the pulse connection ends.
const (
	largeLevel = 10
	// LargeFrom is the number of nodes from which a cluster counts as large.
	LargeFrom = 10

	// SlowBeat is the longest interval between heartbeats at the slow pace.
	SlowBeat = pulse.SlowBeat
	// SlowTimeout is how long a node at the slow pace waits for a silent leader.
	SlowTimeout = pulse.SlowSilence

	slowEntries = 500 * time.Millisecond // shortest interval between requests with entries, unless they are urgent
	maxAppend   = 64                     // entries in one request
	quickenFor  = time.Minute            // how long a candidate for promotion stays at the fast pace
)

// Large reports whether a cluster with the given state and number of nodes uses the protocols for large clusters.
func Large(v fsm.View, nodes int) bool {
	return nodes >= LargeFrom && v.FeatureLevel() >= largeLevel
}

// Awaited reports whether a node of a large cluster has joined, but has not reported its first start yet. Other nodes leave it to Raft,
// because further handshakes would only delay its first state.
func Awaited(v fsm.View, n *fsm.Node, nodes int) bool {
	return n != nil && n.Boot == 0 && Large(v, nodes)
}

// pace records with which nodes this node has agreed on the slow pace.
type pace struct {
	changed   chan struct{}             // signals that repace is due; capacity 1
	followers sync.Map                  // peer.ID -> *slowFollower; empty unless this node is the leader
	quickened sync.Map                  // peer.ID -> time.Time of the last call of quicken
	patient   atomic.Bool               // this node waits SlowTimeout for a silent leader
	switched  atomic.Pointer[time.Time] // when patient last changed; nil if it never has
	mu        sync.Mutex                // serializes repace
}

// slowFollower is the leader's state for a non-voter that has agreed to less frequent heartbeats and entries (the slow pace).
type slowFollower struct {
	ctx     context.Context // ends when the follower returns to the fast pace or the term ends
	release context.CancelFunc
	hurry   chan struct{} // ends the current or next pause in replication; capacity 1
	sent    atomic.Uint64 // the log index that the latest request reached
}

// follower returns the state of a slow follower, or nil if the node is at the fast pace.
func (p *pace) follower(id raft.ServerID) *slowFollower {
	v, _ := p.followers.Load(peer.ID(id))
	f, _ := v.(*slowFollower)
	return f
}

// review schedules a call of repace.
func (p *pace) review() { signal(p.changed) }

// quicken returns a node to the fast pace for quickenFor.
func (p *pace) quicken(id peer.ID) {
	p.quickened.Store(id, time.Now())
	p.review()
}

func (p *pace) isQuickened(id peer.ID) bool {
	at, ok := p.quickened.Load(id)
	return ok && time.Since(at.(time.Time)) < quickenFor
}

// keepPace reviews the agreements until the store closes, and then releases the delayed requests, which Raft's Shutdown waits for.
func (s *Store) keepPace() {
	for open := true; open; s.repace() {
		select {
		case <-s.pace.changed:
		case <-s.life.Done():
			open = false
		}
	}
}

// repace updates this node's timeout, its flags and its slow followers. A node without a leader clears all its flags, so non-voters
// notice at once when their leader steps down, and a leader contacts a node that has lost it.
func (s *Store) repace() {
	s.pace.mu.Lock()
	defer s.pace.mu.Unlock()
	t, leader, voters, links := s.term.now(), s.Leader(), s.voters(), s.pulse.Paces()
	large := leader != "" && s.life.Err() == nil && Large(s.cfg.FSM.View(), len(s.servers()))
	// Raft would notice a silent leader only after up to twice SlowTimeout, so the long timeout ends here as soon as the last contact
	// is older than SlowTimeout.
	patient := large && links[leader].Theirs && !slices.Contains(voters, s.cfg.Self) && !s.trans.catchUp.active.Load() &&
		time.Since(s.raft.LastContact()) < SlowTimeout
	if s.pace.patient.Load() != patient {
		s.pace.switched.Store(new(time.Now()))
		s.pace.patient.Store(patient)
		timeout := max(s.leaderTimeout(), s.raftTimeout())
		s.reloadRaftConfig(func(rc *raft.ReloadableConfig) { rc.HeartbeatTimeout, rc.ElectionTimeout = timeout, timeout })
		s.timerChanged.wake()
	}
	agreed := map[peer.ID]bool{}
	for id, link := range links {
		offer := large && id != leader && !slices.Contains(voters, id) && !s.pace.isQuickened(id)
		agreed[id] = t.ctx != nil && offer && link.Theirs
		// Keep the slow flag set until the follower responds to fast heartbeats. If it shortened its timeout before the next
		// heartbeat arrived, it would forget its leader.
		tooEarly := leader == s.cfg.Self && link.Ours && !s.answersHeartbeats(raft.ServerID(id))
		s.pulse.SetSlow(id, offer || tooEarly || patient)
	}
	s.pace.setFollowers(t, agreed)
}

// setFollowers releases the followers whose agreement or term has ended, and adds those that have newly agreed.
func (p *pace) setFollowers(t term, agreed map[peer.ID]bool) {
	for id, v := range p.followers.Range {
		if f := v.(*slowFollower); !agreed[id.(peer.ID)] || f.ctx.Err() != nil {
			p.followers.Delete(id)
			f.release()
		}
	}
	for id, slow := range agreed {
		if slow && p.follower(raft.ServerID(id)) == nil {
			f := &slowFollower{hurry: make(chan struct{}, 1)}
			f.ctx, f.release = context.WithCancel(t.ctx)
			p.followers.Store(id, f)
		}
	}
}

// leaderTimeout returns how long this node waits for a silent leader.
func (s *Store) leaderTimeout() time.Duration {
	if s.pace.patient.Load() {
		return max(SlowTimeout, s.cfg.Election)
	}
	return s.electionTimeout()
}

// awaitFastPace returns once both this leader and the node are at the fast pace. If a slow node became a voter, the leader's lease
// would depend on a delayed heartbeat, and the node would refuse to vote for SlowTimeout after the leader had failed.
func (s *Store) awaitFastPace(ctx context.Context, id peer.ID) error {
	ctx, cancel := context.WithTimeout(ctx, 4*s.electionTimeout())
	defer cancel()
	s.pace.quicken(id)
	for s.repace(); s.raft.State() == raft.Leader && s.pulse.Paces()[id] != (pulse.Pace{}); s.repace() {
		if !pause(ctx, retryFirst) {
			return fmt.Errorf("node %s does not respond: %w", id, ctx.Err())
		}
	}
	return nil
}

// slowInterval returns slightly less than SlowBeat. The jitter keeps hundreds of requests from delaying the voters' heartbeats.
func slowInterval() time.Duration { return SlowBeat - rand.N(SlowBeat/10) }

// awaitTurn is called before a request other than a heartbeat is sent, and delays it if it is redundant.
func (s *Store) awaitTurn(id raft.ServerID, req *raft.AppendEntriesRequest) {
	if f := s.pace.follower(id); f != nil {
		f.sent.Store(req.PrevLogEntry + uint64(len(req.Entries)))
		return
	}
	s.trans.repeats.await(id, req, s.untilRepeat)
}

// restAfter pauses the replication to a slow follower that has accepted req, until the next request is due. Pausing after a request
// instead of before it lets Raft put the newest entries and commit index into the next one.
func (s *Store) restAfter(id raft.ServerID, req *raft.AppendEntriesRequest) {
	f, end := s.pace.follower(id), req.PrevLogEntry+uint64(len(req.Entries))
	// A full request means that the follower is still catching up, so the next one follows without a pause.
	if f == nil || len(req.Entries) == maxAppend {
		return
	}
	repeat, gap := time.After(slowInterval()), time.After(slowEntries)
	var moved <-chan struct{}
	for {
		select {
		case <-gap:
		case <-moved:
		case <-repeat:
			return
		case <-f.hurry:
			return
		case <-f.ctx.Done():
			return
		}
		// End the pause if there are new entries or a new commit index to send.
		if moved = s.applied.moved.listen(); s.applied.index.Load() > min(end, req.LeaderCommitIndex) {
			return
		}
	}
}

// hurry ends a slow follower's pause. It reports whether entries are now on their way, which carry the commit index.
func (s *Store) hurry(id peer.ID) bool {
	f := s.pace.follower(raft.ServerID(id))
	if f == nil {
		return false
	}
	lacks := f.sent.Load() < s.applied.index.Load()
	signal(f.hurry)
	return lacks
}
