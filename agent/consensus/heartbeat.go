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
	beat     atomic.Int64  // how many were over at the last answer
	beaten   chan struct{} // a beat has had its first answer; has room for one
}

func newHeartbeats(election time.Duration) *heartbeats {
	return &heartbeats{origin: time.Now(), every: election * 2 / 5, beaten: make(chan struct{}, 1)}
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

// awaitHeartbeat holds one back until it is due. It returns false if the term ends first: the heartbeat would put the next election off.
func (s *Store) awaitHeartbeat(id raft.ServerID) bool {
	t, left := s.term.now(), time.Until(s.heartbeats.due(id))
	return t.ctx == nil || left <= 0 || waitFor(s.life, t.ctx.Done(), left) && t.ctx.Err() == nil
}

// heartbeatAnswered is told when a server has answered a heartbeat.
func (s *Store) heartbeatAnswered(id raft.ServerID) {
	h, now := s.heartbeats, time.Now()
	h.answered.Store(id, now)
	if beat := int64(now.Sub(h.origin) / h.every); h.beat.Swap(beat) != beat {
		select {
		case h.beaten <- struct{}{}:
		default:
		}
	}
}

// recallHeartbeats has Raft ask for the next heartbeats as soon as the last ones are answered, while the process is awake:
// its own timers would wake it once more for each follower. They remain for when no answer comes.
func (s *Store) recallHeartbeats(t term) {
	for {
		select {
		case <-s.heartbeats.beaten:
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
