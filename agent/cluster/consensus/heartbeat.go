package consensus

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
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

// due returns the first beat after the follower's last response. For an unresponsive follower that is in the past, so it is retried
// at Raft's own pace.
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
	h := s.heartbeats
	if t, left := s.term.now(), time.Until(h.due(id)); t.ctx != nil && left > 0 && (!waitFor(s.life, t.ctx.Done(), left) || t.ctx.Err() != nil) {
		return false
	}
	if beat := int64(time.Since(h.origin) / h.every); h.beat.Swap(beat) != beat {
		select {
		case h.beating <- struct{}{}:
		default:
		}
	}
	return true
}

// heartbeatAnswered is called when a follower has responded to a heartbeat.
func (s *Store) heartbeatAnswered(id raft.ServerID) { s.heartbeats.answered.Store(id, time.Now()) }

// prefetchHeartbeats makes Raft queue the next heartbeats before the current ones have completed. Otherwise Raft would set a timer
// for each follower, and a timer wakes the process even if it is stopped before it fires.
func (s *Store) prefetchHeartbeats(t term) {
	for {
		select {
		case <-s.heartbeats.beating:
			s.raft.VerifyLeader() // called only because it triggers heartbeats
		case <-t.ctx.Done():
			return
		case <-s.life.Done():
			return
		}
	}
}

func (s *Store) answersHeartbeats(id raft.ServerID) bool {
	return time.Since(s.heartbeats.lastResponse(id)) < s.cfg.Election
}
