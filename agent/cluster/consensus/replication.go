package consensus

import (
	"time"

	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/fsm/peer"
)

// replication decides when the leader sends its next request to a follower. The transport calls it from Raft's goroutines, and it
// delays them: heartbeats until the common beat, redundant requests until there is news, and both at the slow pace.
//
// It never changes a request, and every delay is bounded or ends with the term.
type replication struct {
	local   *replica
	timing  *timing
	links   *links
	pace    *pace
	repeats *repeats

	heartbeats *heartbeats
}

// awaitHeartbeat delays a heartbeat until it is due. It returns false if the term ends first, because sending the heartbeat would
// then postpone the next election.
func (r *replication) awaitHeartbeat(id raft.ServerID) bool {
	h, t, life := r.heartbeats, r.local.terms.now(), r.local.life.ctx
	isLeader := t.ctx != nil

	// A follower at the slow pace gets no heartbeat until the slow interval has passed, or until it returns to the fast pace.
	if f := r.pace.follower(id); f != nil && isLeader {
		pause(f.ctx, slowInterval()-time.Since(r.links.lastHeartbeat(id)))
		if t.ctx.Err() != nil || life.Err() != nil {
			return false
		}
	}

	if left := time.Until(h.due(r.links.lastHeartbeat(id))); isLeader && left > 0 {
		if !waitFor(life, t.ctx.Done(), left) || t.ctx.Err() != nil {
			return false
		}
	}

	if beat := int64(time.Since(h.origin) / h.every); h.beat.Swap(beat) != beat {
		signal(h.beating)
	}
	return true
}

// awaitHeartbeatRetry waits after a heartbeat of the given term has failed, and reports whether to send it again. Raft would back off
// for up to half of its own timeout, so a follower that returns would give up on its leader before the next heartbeat.
func (r *replication) awaitHeartbeatRetry(id raft.ServerID, term uint64) bool {
	t := r.local.terms.now()
	if t.ctx == nil || t.number != term || !waitFor(r.local.life.ctx, t.ctx.Done(), r.heartbeats.every) {
		return false
	}
	return t.ctx.Err() == nil && r.local.isMember(peer.ID(id))
}

// prefetchHeartbeats makes Raft queue the next heartbeats before the current ones have completed. Otherwise Raft would set a timer
// for each follower, and a timer wakes the process even if it is stopped before it fires.
func (r *replication) prefetchHeartbeats(t term) {
	for {
		select {
		case <-r.heartbeats.beating:
			// Raft sends heartbeats whenever its timeout is lowered. VerifyLeader would not do so on a cluster's only voter.
			r.local.setRaftTimeout(r.timing.raftTimeout() + 1)
			r.local.setRaftTimeout(r.timing.raftTimeout())
		case <-t.ctx.Done():
			return
		case <-r.local.life.ctx.Done():
			return
		}
	}
}

// awaitTurn is called before a request other than a heartbeat is sent, and delays it if it is redundant.
func (r *replication) awaitTurn(id raft.ServerID, req *raft.AppendEntriesRequest) {
	if f := r.pace.follower(id); f != nil {
		f.sent.Store(req.PrevLogEntry + uint64(len(req.Entries)))
		return
	}
	r.repeats.await(id, req, r.untilRepeat)
}

// untilRepeat returns how long to delay a redundant AppendEntries request so that it coincides with a heartbeat, when the process
// is awake anyway.
func (r *replication) untilRepeat() time.Duration {
	return r.heartbeats.lastBeatWithin(repeatAfter, time.Now())
}

// restAfter pauses the replication to a slow follower that has accepted req, until the next request is due. Pausing after a request
// instead of before it lets Raft put the newest entries and commit index into the next one.
func (r *replication) restAfter(id raft.ServerID, req *raft.AppendEntriesRequest) {
	f, end := r.pace.follower(id), req.PrevLogEntry+uint64(len(req.Entries))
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
		moved = r.local.applied.moved.listen()
		if r.local.applied.index.Load() > min(end, req.LeaderCommitIndex) {
			return
		}
	}
}
