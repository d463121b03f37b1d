package consensus

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/fsm/peer"
)

// heartbeats paces a leader's heartbeats. Raft would send one to each follower every 0.1 to 0.2 election timeouts, at unrelated
// times, which accounts for half of an idle leader's cost. Instead, all are sent together on a common beat, every 0.4 election
// timeouts.
type heartbeats struct {
	origin time.Time // time of the first beat
	every  time.Duration

	answered sync.Map      // raft.ServerID -> time.Time of its last response
	beat     atomic.Int64  // number of the beat on which the last heartbeat was sent
	beating  chan struct{} // signals that the first heartbeat of a beat is being sent; capacity 1
}

func newHeartbeats(election time.Duration) *heartbeats {
	return &heartbeats{origin: time.Now(), every: election * 2 / 5, beating: make(chan struct{}, 1)}
}

// lastResponse returns when a follower last responded to a heartbeat, or the zero time if it never has.
func (h *heartbeats) lastResponse(id raft.ServerID) time.Time {
	at, _ := h.answered.Load(id)
	last, _ := at.(time.Time)
	return last
}

// due returns the time of the first beat after the follower's last response. If the follower is unresponsive, that time is in the past,
// so its heartbeats are not delayed here.
func (h *heartbeats) due(id raft.ServerID) time.Time {
	last := h.lastResponse(id)
	if last.IsZero() {
		return h.origin
	}
	return last.Add(h.every - last.Sub(h.origin)%h.every)
}

// lastBeatWithin returns the time until the last beat within the next d, or d if there is no such beat.
func (h *heartbeats) lastBeatWithin(d time.Duration, now time.Time) time.Duration {
	if left := d - now.Add(d).Sub(h.origin)%h.every; left > 0 {
		return left
	}
	return d
}

// untilRepeat returns how long to delay a redundant AppendEntries request so that it coincides with a heartbeat, when the process
// is awake anyway.
func (s *Store) untilRepeat() time.Duration {
	return s.heartbeats.lastBeatWithin(repeatAfter, time.Now())
}

// awaitHeartbeat delays a heartbeat until it is due. It returns false if the term ends first, because sending the heartbeat would
// then postpone the next election.
func (s *Store) awaitHeartbeat(id raft.ServerID) bool {
	h, t := s.heartbeats, s.term.now()
	// A follower at the slow pace gets no heartbeat until the slow interval has passed, or until it returns to the fast pace.
	if f := s.pace.follower(id); f != nil && t.ctx != nil {
		pause(f.ctx, slowInterval()-time.Since(h.lastResponse(id)))
		if t.ctx.Err() != nil || s.life.Err() != nil {
			return false
		}
	}
	if left := time.Until(h.due(id)); t.ctx != nil && left > 0 && (!waitFor(s.life, t.ctx.Done(), left) || t.ctx.Err() != nil) {
		return false
	}
	if beat := int64(time.Since(h.origin) / h.every); h.beat.Swap(beat) != beat {
		signal(h.beating)
	}
	return true
}

// awaitHeartbeatRetry waits after a heartbeat of the given term has failed, and reports whether to send it again. Raft would back off
// for up to half of its own timeout, so a follower that returns would give up on its leader before the next heartbeat.
func (s *Store) awaitHeartbeatRetry(id raft.ServerID, term uint64) bool {
	t := s.term.now()
	if t.ctx == nil || t.number != term || !waitFor(s.life, t.ctx.Done(), s.heartbeats.every) {
		return false
	}
	return t.ctx.Err() == nil && s.isMember(peer.ID(id))
}

// heartbeatAnswered is called when a follower has responded to a heartbeat.
func (s *Store) heartbeatAnswered(id raft.ServerID) { s.heartbeats.answered.Store(id, time.Now()) }

// prefetchHeartbeats makes Raft queue the next heartbeats before the current ones have completed. Otherwise Raft would set a timer
// for each follower, and a timer wakes the process even if it is stopped before it fires.
func (s *Store) prefetchHeartbeats(t term) {
	for {
		select {
		case <-s.heartbeats.beating:
			// Raft sends heartbeats whenever its timeout is lowered. VerifyLeader would not do so on a cluster's only voter.
			for _, timeout := range []time.Duration{s.raftTimeout() + 1, s.raftTimeout()} {
				s.reloadRaftConfig(func(rc *raft.ReloadableConfig) { rc.HeartbeatTimeout, rc.ElectionTimeout = timeout, timeout })
			}
		case <-t.ctx.Done():
			return
		case <-s.life.Done():
			return
		}
	}
}

// answersHeartbeats reports whether a follower has responded to a heartbeat within the last election timeout.
func (s *Store) answersHeartbeats(id raft.ServerID) bool {
	return time.Since(s.heartbeats.lastResponse(id)) < s.electionTimeout()
}

// repeatAfter is the longest time for which a redundant AppendEntries request is delayed.
const repeatAfter = time.Second

// repeats delays the redundant AppendEntries requests that Raft sends to each follower every 50 to 100 ms, which only repeat the
// last index and the commit index. Heartbeats are unaffected. A delayed request also blocks new entries for that follower, so
// proposers call beginEntry, and nothing is delayed until their entry is applied. The pending request then completes while the
// leader writes the entry to its disk. The zero value is ready to use.
type repeats struct {
	mu           sync.Mutex
	entries      int // entries that are being proposed or are not applied yet
	acknowledged map[raft.ServerID]followerState
	news         broadcast
}

// followerState is the information in an AppendEntries request without entries.
type followerState struct{ term, last, committed uint64 }

func followerStateOf(req *raft.AppendEntriesRequest) followerState {
	return followerState{req.Term, req.PrevLogEntry, req.LeaderCommitIndex}
}

// beginEntry must be called before an entry is submitted to Raft, and endEntry after it was applied or has failed.
func (r *repeats) beginEntry() {
	r.mu.Lock()
	r.entries++
	first := r.entries == 1
	r.mu.Unlock()
	if first {
		r.news.wake()
	}
}

func (r *repeats) endEntry() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.entries--
}

// await delays req if it contains nothing new for the follower, until there is a new entry or longest() has elapsed.
func (r *repeats) await(id raft.ServerID, req *raft.AppendEntriesRequest, longest func() time.Duration) {
	news := r.news.listen()
	r.mu.Lock()
	known := len(req.Entries) == 0 && r.entries == 0 && r.acknowledged[id] == followerStateOf(req)
	r.mu.Unlock()
	if known {
		waitFor(context.Background(), news, longest())
	}
}

// answered records what a follower has acknowledged. After a failure or a request with entries, the next request is not delayed.
func (r *repeats) answered(id raft.ServerID, req *raft.AppendEntriesRequest, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !ok || len(req.Entries) > 0 {
		delete(r.acknowledged, id)
		return
	}
	if r.acknowledged == nil {
		r.acknowledged = map[raft.ServerID]followerState{}
	}
	r.acknowledged[id] = followerStateOf(req)
}

// unreachableAfter is the minimum time for which a node must ignore heartbeats before it is reported as unreachable.
const unreachableAfter = 3 * time.Second

// dialsCountFor is how long a failed dial remains evidence that a node is unreachable.
const dialsCountFor = 30 * time.Second

// FailedDials is an unbroken series of failed dials to one node. It is zero if the last dial succeeded.
type FailedDials struct{ First, Last time.Time }

// persistent reports whether dials have kept failing for at least limit, counting only the time after since, and the last failure
// was recent.
func (f FailedDials) persistent(since, now time.Time, limit time.Duration) bool {
	return min(f.Last.Sub(f.First), f.Last.Sub(since)) >= limit && now.Sub(f.Last) < dialsCountFor
}

// watchedMembers records when this node first checked each member in the current term, so that a new member has time to respond.
type watchedMembers struct {
	mu    sync.Mutex
	term  uint64
	since map[peer.ID]time.Time
}

// Unreachable returns the members that this node needs but cannot reach. On the leader, those are the members that do not respond
// to heartbeats, voters first. On a follower, it is a leader that sends heartbeats but cannot be dialed. Call it regularly, because
// a member's silence is counted only from the first call in each term.
func (s *Store) Unreachable(dials func(peer.ID) FailedDials) []peer.ID {
	st := s.Status()
	var needed []peer.ID
	switch {
	case s.diskHangs(): // This node sends no heartbeats, and Raft may be too blocked to notice that another has taken over.
	case st.IsLeader:
		needed = slices.Concat(st.Voters, st.Nonvoters)
	case st.Quorum():
		needed = []peer.ID{st.Leader}
	}
	w, now := &s.watched, time.Now()
	w.mu.Lock()
	defer w.mu.Unlock()
	known := w.since
	if w.term != st.Term {
		known = nil
	}
	w.term, w.since = st.Term, make(map[peer.ID]time.Time, len(known))
	paces := s.pulse.Paces()
	var out []peer.ID
	for _, id := range needed {
		since, ok := known[id]
		if !ok {
			since = now
		}
		w.since[id] = since
		limit := max(unreachableAfter, 2*s.electionTimeout())
		if st.IsLeader && paces[id].Ours {
			limit += SlowBeat // the node may receive heartbeats only at the slow pace
		}
		silent := st.IsLeader && now.Sub(since) >= limit && now.Sub(s.heartbeats.lastResponse(raft.ServerID(id))) >= limit
		if id != s.cfg.Self && (silent || !st.IsLeader && dials(id).persistent(since, now, limit)) {
			out = append(out, id)
		}
	}
	return out
}
