package consensus

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// heartbeats paces those of a leader. Raft would send one to each follower every 0.1 to 0.2 election timeouts, each at a moment
// of its own, which was half of what an idle leader costs. Here all go together, every 0.4.
type heartbeats struct {
	origin time.Time // of the beat
	every  time.Duration

	answered sync.Map      // raft.ServerID: time.Time of the last answer
	beat     atomic.Int64  // how many were over when the last heartbeat was sent
	beating  chan struct{} // the first heartbeat of a beat is being sent; has room for one
}

func newHeartbeats(election time.Duration) *heartbeats {
	return &heartbeats{origin: time.Now(), every: election * 2 / 5, beating: make(chan struct{}, 1)}
}

// lastAnswer is zero for a server that has given none.
func (h *heartbeats) lastAnswer(id raft.ServerID) time.Time {
	at, _ := h.answered.Load(id)
	last, _ := at.(time.Time)
	return last
}

// due is the first beat after the server's last answer: one that does not answer is tried again at Raft's own pace.
func (h *heartbeats) due(id raft.ServerID) time.Time {
	last := h.lastAnswer(id)
	if last.IsZero() {
		return h.origin
	}
	return last.Add(h.every - last.Sub(h.origin)%h.every)
}

// lastBeatWithin is how long it takes until the last beat within that time; all of it if there is none.
func (h *heartbeats) lastBeatWithin(d time.Duration, now time.Time) time.Duration {
	if left := d - now.Add(d).Sub(h.origin)%h.every; left > 0 {
		return left
	}
	return d
}

// untilRepeat has a repeat go with a heartbeat, when the process is awake anyway.
func (s *Store) untilRepeat() time.Duration {
	return s.heartbeats.lastBeatWithin(repeatAfter, time.Now())
}

// awaitHeartbeat holds one back until it is due. It returns false if the term ends first: the heartbeat would put the next election off.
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

// heartbeatAnswered is told when a server has answered a heartbeat.
func (s *Store) heartbeatAnswered(id raft.ServerID) { s.heartbeats.answered.Store(id, time.Now()) }

// recallHeartbeats has Raft ask for the next heartbeats before the last ones are answered. It would set a timer for each follower
// else, which wakes the process even if it was stopped meanwhile.
func (s *Store) recallHeartbeats(t term) {
	for {
		select {
		case <-s.heartbeats.beating:
			s.raft.VerifyLeader() // its outcome is of no interest
		case <-t.ctx.Done():
			return
		case <-s.life.Done():
			return
		}
	}
}

func (s *Store) answersHeartbeats(id raft.ServerID) bool {
	return time.Since(s.heartbeats.lastAnswer(id)) < s.cfg.Election
}
