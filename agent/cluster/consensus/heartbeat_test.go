package consensus

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
)

// TestHeartbeatsGoToAllFollowersTogether checks that heartbeats are sent to all followers together, infrequently but at least twice
// per timeout.
func TestHeartbeatsGoToAllFollowersTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, l := settled(t, 3)
		defer c.stopAll()
		followers, election := l.store.otherMembers(), l.store.election
		time.Sleep(election)
		var last time.Time
		for range 4000 {
			synctest.Sleep(election / 200)
			at, other := l.store.lastHeartbeat(raft.ServerID(followers[0])),
				l.store.lastHeartbeat(raft.ServerID(followers[1]))
			if time.Since(at) < election/20 || time.Since(other) < election/20 {
				continue // a heartbeat may be in flight
			}
			if gap := at.Sub(last); !last.IsZero() && gap != 0 && (gap-election*2/5).Abs() > election/20 {
				t.Fatalf("%v passed between two heartbeats, want two fifths of %v", gap, election)
			}
			if at.Sub(other).Abs() > election/20 {
				t.Fatalf("one follower responded %v after the other, want both together", at.Sub(other))
			}
			last = at
		}
	})
}

func TestHeartbeatsAreAlignedToASharedSchedule(t *testing.T) {
	const ms = time.Millisecond
	h := newHeartbeats(400 * ms)
	if due := h.due(time.Time{}); due.After(time.Now()) {
		t.Errorf("the first heartbeat is due in %v, want at once", time.Until(due))
	}
	for answered, want := range map[time.Duration]time.Duration{
		ms: 160 * ms, 159 * ms: 160 * ms, 160 * ms: 320 * ms, 1000 * ms: 1120 * ms,
	} {
		if got := h.due(h.origin.Add(answered)).Sub(h.origin); got != want {
			t.Errorf("answered after %v: due after %v, want %v", answered, got, want)
		}
	}
}

func TestRedundantAppendsCoincideWithHeartbeats(t *testing.T) {
	const ms = time.Millisecond
	for _, c := range []struct{ election, now, want time.Duration }{
		{400 * ms, 0, 960 * ms},
		{400 * ms, 70 * ms, 890 * ms},
		{400 * ms, 120 * ms, 1000 * ms},
		{5000 * ms, 70 * ms, 1000 * ms}, // no heartbeat is due within the second, so the whole second is returned
		{5000 * ms, 1500 * ms, 500 * ms},
	} {
		h := newHeartbeats(c.election)
		if got := h.lastBeatWithin(time.Second, h.origin.Add(c.now)); got != c.want {
			t.Errorf("election timeout %v: lastBeatWithin(1s) at %v = %v, want %v", c.election, c.now, got, c.want)
		}
	}
}

// TestRejectedHeartbeatDoesNotDeposeLeader checks that a rejected heartbeat does not depose the leader. The rejection may belong to an
// earlier term and have been delayed by a partition.
func TestRejectedHeartbeatDoesNotDeposeLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, l := settled(t, 3)
		defer c.stopAll()
		follower := l.store.otherMembers()[0]
		header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(l.id), Addr: []byte(l.id)}
		old := raft.AppendEntriesRequest{RPCHeader: header}
		var resp raft.AppendEntriesResponse
		err := l.store.trans.AppendEntries(raft.ServerID(follower), raft.ServerAddress(follower), &old, &resp)
		if err != nil || !resp.Success || resp.Term <= old.Term {
			t.Errorf("heartbeat of an old term = %+v, %v, want Success and the newer term", resp, err)
		}
	})
}

// TestFormerLeaderStopsSendingHeartbeats checks that a leader that has lost its lease stops sending heartbeats, which would delay the
// election.
func TestFormerLeaderStopsSendingHeartbeats(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for i := 0; i < 10; i += testtier.Size(4, 1) {
		synctest.Test(t, func(t *testing.T) {
			c, l := settled(t, 5)
			defer c.stopAll()
			time.Sleep(time.Duration(i) * repeatAfter / 10)
			others := c.others(l)
			for _, m := range others[1:] {
				c.net.Cut(c.hosts[l.id], c.hosts[m.id])
			}
			for l.store.raft.State() == raft.Leader {
				time.Sleep(time.Millisecond)
			}
			ended := time.Now()
			time.Sleep(repeatAfter)
			if late := l.store.lastHeartbeat(raft.ServerID(others[0].id)).Sub(ended); late > 5*time.Millisecond {
				t.Errorf("a heartbeat was acknowledged %v after the term ended, want at most 5ms", late)
			}
		})
	}
}

func TestOnlyRedundantAppendsAreDelayed(t *testing.T) {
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
			{name: "an entry comes meanwhile", before: func() { time.AfterFunc(10*time.Millisecond, r.beginEntry) },
				req: request(8, 8, 0), waits: 10 * time.Millisecond},
		} {
			if step.before != nil {
				step.before()
			}
			began := time.Now()
			r.await("b", step.req, func() time.Duration { return repeatAfter })
			if took := time.Since(began); took != step.waits {
				t.Errorf("%s: await took %v, want %v", step.name, took, step.waits)
			}
			r.answered("b", step.req, !step.fails)
		}
	})
}

func TestDelayedRedundantAppendDoesNotDelayWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, l := settled(t, 3)
		defer c.stopAll()
		for i := range 20 {
			time.Sleep(time.Duration(i) * 37 * time.Millisecond)
			began := time.Now()
			_, err := l.store.Propose(t.Context(), fsm.Proposal{Command: &fsm.RevokeToken{ID: "t"}})
			testkit.OK(t, err)
			if took := time.Since(began); took > 10*time.Millisecond {
				t.Errorf("write %d took %v with 1ms of latency, want at most 10ms", i, took)
			}
		}
	})
}
