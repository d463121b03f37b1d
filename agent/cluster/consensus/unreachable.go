package consensus

import (
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/fsm/peer"
)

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
	if st.IsLeader {
		needed = slices.Concat(st.Voters, st.Nonvoters)
	} else if st.Quorum() {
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
	limit := max(unreachableAfter, 2*s.cfg.Election)
	var out []peer.ID
	for _, id := range needed {
		since, ok := known[id]
		if !ok {
			since = now
		}
		w.since[id] = since
		silent := st.IsLeader && now.Sub(since) >= limit && now.Sub(s.heartbeats.lastResponse(raft.ServerID(id))) >= limit
		if id != s.cfg.Self && (silent || !st.IsLeader && dials(id).persistent(since, now, limit)) {
			out = append(out, id)
		}
	}
	return out
}
