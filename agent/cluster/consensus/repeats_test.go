package consensus

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/fsm"
)

// TestRepeatsAreHeldBack checks that only requests with nothing new for the follower are delayed.
func TestRepeatsAreHeldBack(t *testing.T) {
	request := func(last, committed uint64, entries int) *raft.AppendEntriesRequest {
		return &raft.AppendEntriesRequest{Term: 2, PrevLogEntry: last, LeaderCommitIndex: committed, Entries: make([]*raft.Log, entries)}
	}
	synctest.Test(t, func(t *testing.T) {
		var r repeats
		for _, step := range []struct {
			name   string
			before func()
			req    *raft.AppendEntriesRequest
			fails  bool
			waits  time.Duration
		}{
			{name: "the first", req: request(7, 6, 0)},
			{name: "a later commit", req: request(7, 7, 0)},
			{name: "the same again", req: request(7, 7, 0), waits: repeatAfter},
			{name: "and again, and it fails", req: request(7, 7, 0), waits: repeatAfter, fails: true},
			{name: "after a failure", req: request(7, 7, 0)},
			{name: "an entry is on its way", before: r.beginEntry, req: request(7, 7, 0)},
			{name: "the entry", req: request(7, 7, 1)},
			{name: "after it", before: r.endEntry, req: request(8, 7, 0)},
			{name: "it is committed", req: request(8, 8, 0)},
			{name: "an entry comes meanwhile", before: func() { time.AfterFunc(10*time.Millisecond, r.beginEntry) }, req: request(8, 8, 0), waits: 10 * time.Millisecond},
		} {
			if step.before != nil {
				step.before()
			}
			began := time.Now()
			r.await("b", step.req, func() time.Duration { return repeatAfter })
			if took := time.Since(began); took != step.waits {
				t.Errorf("%s: waited %v, not %v", step.name, took, step.waits)
			}
			r.answered("b", step.req, !step.fails)
		}
	})
}

// TestWritesOfAnIdleLeader checks that a delayed redundant request does not delay a new entry.
func TestWritesOfAnIdleLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, l := settled(t, 3)
		defer c.stopAll()
		for i := range 20 {
			time.Sleep(time.Duration(i) * 37 * time.Millisecond)
			began := time.Now()
			if _, err := l.store.Propose(t.Context(), fsm.Proposal{Command: &fsm.RevokeToken{ID: "t"}}); err != nil {
				t.Fatal(err)
			}
			if took := time.Since(began); took > 10*time.Millisecond {
				t.Errorf("write %d took %v with 1 ms from node to node", i, took)
			}
		}
	})
}
