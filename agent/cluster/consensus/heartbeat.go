package consensus

import (
	"context"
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

	beat    atomic.Int64  // number of the beat on which the last heartbeat was sent
	beating chan struct{} // signals that the first heartbeat of a beat is being sent; capacity 1
}

func newHeartbeats(election time.Duration) *heartbeats {
	return &heartbeats{origin: time.Now(), every: election * 2 / 5, beating: make(chan struct{}, 1)}
}

// due returns the time of the first beat after a follower's last response. If the follower is unresponsive, that time is in the past,
// so its heartbeats are not delayed here.
func (h *heartbeats) due(last time.Time) time.Time {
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
