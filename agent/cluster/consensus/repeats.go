package consensus

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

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
