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

// Large reports whether a cluster with that number of nodes uses the protocols for large clusters.
func Large(nodes int) bool { return nodes >= LargeFrom }

// Awaited reports whether a node of a large cluster has joined, but has not reported its first start yet. Other nodes leave it to Raft,
// because further handshakes would only delay its first state.
func Awaited(n *fsm.Node, nodes int) bool {
	return n != nil && n.Boot == 0 && Large(nodes)
}

// pace records with which nodes this node has agreed on the slow pace. Its goroutine reviews the agreements after each change.
//
// A leader delays its requests only to a node that has lengthened its timeout, and a voter is never at the slow pace.
type pace struct {
	local   *replica
	timing  *timing
	links   *links
	catchUp *catchUp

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

// run reviews the agreements until the store closes, and then releases the delayed requests, which Raft's Shutdown waits for.
func (p *pace) run() {
	for open := true; open; p.repace() {
		select {
		case <-p.changed:
		case <-p.local.life.ctx.Done():
			open = false
		}
	}
}

// repace updates this node's timeout, its flags and its slow followers. A node without a leader clears all its flags, so non-voters
// notice at once when their leader steps down, and a leader contacts a node that has lost it.
func (p *pace) repace() {
	p.mu.Lock()
	defer p.mu.Unlock()

	local := p.local
	t, leader, voters, flags := local.terms.now(), local.Leader(), local.voters(), p.links.hub.Paces()
	large := leader != "" && local.life.ctx.Err() == nil && Large(len(local.servers()))

	// Raft would notice a silent leader only after up to twice SlowTimeout, so the long timeout ends here as soon as the last contact
	// is older than SlowTimeout.
	mayBeSlow := large && !slices.Contains(voters, local.self) && !p.catchUp.active.Load()
	patient := mayBeSlow && flags[leader].Theirs && time.Since(local.raft.LastContact()) < SlowTimeout
	if p.patient.Load() != patient {
		p.switched.Store(new(time.Now()))
		p.patient.Store(patient)
		local.setRaftTimeout(max(p.leaderTimeout(), p.timing.raftTimeout()))
		p.timing.changed.wake()
	}

	agreed := map[peer.ID]bool{}
	for id, link := range flags {
		isNonvoter := id != leader && !slices.Contains(voters, id)
		offer := large && isNonvoter && !p.isQuickened(id)
		agreed[id] = t.ctx != nil && offer && link.Theirs

		// Keep the slow flag set until the follower responds to fast heartbeats. If it shortened its timeout before the next
		// heartbeat arrived, it would forget its leader.
		tooEarly := leader == local.self && link.Ours && !p.links.answersHeartbeats(raft.ServerID(id))
		p.links.hub.SetSlow(id, offer || tooEarly || patient)
	}
	p.setFollowers(t, agreed)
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
func (p *pace) leaderTimeout() time.Duration {
	if p.patient.Load() {
		return max(SlowTimeout, p.timing.election)
	}
	return p.timing.electionTimeout()
}

// awaitFastPace returns once both this leader and the node are at the fast pace. If a slow node became a voter, the leader's lease
// would depend on a delayed heartbeat, and the node would refuse to vote for SlowTimeout after the leader had failed.
func (p *pace) awaitFastPace(ctx context.Context, id peer.ID) error {
	ctx, cancel := context.WithTimeout(ctx, 4*p.timing.electionTimeout())
	defer cancel()

	p.quicken(id)
	for p.repace(); p.local.isLeader() && p.links.hub.Paces()[id] != (pulse.Pace{}); p.repace() {
		if !pause(ctx, retryFirst) {
			return fmt.Errorf("node %s does not respond: %w", id, ctx.Err())
		}
	}
	return nil
}

// slowInterval returns slightly less than SlowBeat. The jitter keeps hundreds of requests from delaying the voters' heartbeats.
func slowInterval() time.Duration { return SlowBeat - rand.N(SlowBeat/10) }

// hurry ends a slow follower's pause. It reports whether entries are now on their way, which carry the commit index.
func (p *pace) hurry(id peer.ID) bool {
	f := p.follower(raft.ServerID(id))
	if f == nil {
		return false
	}
	lacks := f.sent.Load() < p.local.applied.index.Load()
	signal(f.hurry)
	return lacks
}
