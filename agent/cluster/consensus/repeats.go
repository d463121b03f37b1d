package consensus

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// repeatAfter is how long a follower goes without hearing again what it knows, at most.
const repeatAfter = time.Second

// repeats holds back what Raft tells each follower every 50 to 100 ms though nothing is new: which entry is the last, and
// what is committed. Heartbeats go on beside that. A request that is held back keeps Raft from sending that follower
// entries, so whoever is about to make one says so, and none is held back until it is applied: the follower is asked while
// the leader writes the entry to its disk. Its zero value is ready.
type repeats struct {
	mu      sync.Mutex
	entries int // that are about to be made, or are not applied yet
	told    map[raft.ServerID]knowledge
	news    broadcast
}

// knowledge is what a follower has by a request that holds no entry.
type knowledge struct{ term, last, committed uint64 }

func knowledgeOf(req *raft.AppendEntriesRequest) knowledge {
	return knowledge{req.Term, req.PrevLogEntry, req.LeaderCommitIndex}
}

// beginEntry is called before Raft is asked for an entry, and endEntry after it was applied or has failed.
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

// await waits while the follower knows what the request says, for as long as longest says at most.
func (r *repeats) await(id raft.ServerID, req *raft.AppendEntriesRequest, longest func() time.Duration) {
	news := r.news.listen()
	r.mu.Lock()
	known := len(req.Entries) == 0 && r.entries == 0 && r.told[id] == knowledgeOf(req)
	r.mu.Unlock()
	if known {
		waitFor(context.Background(), news, longest())
	}
}

// answered notes what a follower knows now: after a failure, or entries, that has to be said again.
func (r *repeats) answered(id raft.ServerID, req *raft.AppendEntriesRequest, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !ok || len(req.Entries) > 0 {
		delete(r.told, id)
		return
	}
	if r.told == nil {
		r.told = map[raft.ServerID]knowledge{}
	}
	r.told[id] = knowledgeOf(req)
}
