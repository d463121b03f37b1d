package consensus

import (
	"cmp"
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
func (l *links) Unreachable(dials func(peer.ID) FailedDials) []peer.ID {
	leader, isLeader, term := l.local.Leader(), l.local.isLeader(), l.local.raft.CurrentTerm()
	var needed []peer.ID
	switch {
	case l.local.DiskHangs(): // This node sends no heartbeats, and Raft may be too blocked to notice that another has taken over.
	case isLeader:
		voters := l.local.voters()
		nonvoters := slices.DeleteFunc(l.local.otherMembers(), func(id peer.ID) bool { return slices.Contains(voters, id) })
		needed = slices.Concat(voters, nonvoters)
	case leader != "":
		needed = []peer.ID{leader}
	}

	now, paces := time.Now(), l.hub.Paces()
	watched := l.watched.update(term, needed, now)
	return slices.DeleteFunc(needed, func(id peer.ID) bool {
		limit := max(unreachableAfter, 2*l.timing.electionTimeout())
		switch {
		case id == l.local.self:
			return true
		case !isLeader:
			return !dials(id).persistent(watched[id], now, limit)
		case paces[id].Ours: // The node may receive heartbeats only at the slow pace.
			limit += SlowBeat
		}

		silentSince := later(watched[id], l.lastHeartbeat(raft.ServerID(id)))
		return now.Sub(silentSince) < limit
	})
}

// update watches exactly the given members from now on, and returns since when each has been watched. The result must not be modified.
func (w *watchedMembers) update(term uint64, members []peer.ID, now time.Time) map[peer.ID]time.Time {
	w.mu.Lock()
	defer w.mu.Unlock()

	known := w.since
	if w.term != term {
		known = nil
	}
	w.term, w.since = term, make(map[peer.ID]time.Time, len(members))
	for _, id := range members {
		w.since[id] = cmp.Or(known[id], now)
	}
	return w.since
}
