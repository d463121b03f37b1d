package consensus

import (
	"context"
	"errors"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
)

func TestCatchUpEndsOnceLeadersLogIsCommitted(t *testing.T) {
	request := func(term, prev uint64, entries int, commit uint64) *raft.AppendEntriesRequest {
		return &raft.AppendEntriesRequest{Term: term, PrevLogEntry: prev, Entries: make([]*raft.Log, entries), LeaderCommitIndex: commit}
	}
	type step struct {
		req   *raft.AppendEntriesRequest
		fails bool
		still bool // whether the node is still catching up afterwards
	}
	for name, steps := range map[string][]step{
		"heartbeats set no target":  {{req: request(3, 0, 0, 0), still: true}},
		"it has everything at once": {{req: request(3, 7, 0, 7)}},
		"it lacks earlier entries": {{req: request(3, 7, 0, 7), fails: true, still: true},
			{req: request(3, 0, 5, 5), still: true}, {req: request(3, 5, 2, 7)}},
		"it is there, and not committed": {{req: request(3, 7, 1, 6), still: true}, {req: request(3, 8, 0, 8)}},
		"an older part is committed": {{req: request(3, 70, 0, 70), fails: true, still: true},
			{req: request(3, 1, 64, 65), still: true}},
		"a new leader, with a longer log": {{req: request(3, 7, 0, 7), fails: true, still: true},
			{req: request(4, 9, 0, 7), still: true}, {req: request(4, 9, 0, 9)}},
		"a new leader, with a shorter one": {{req: request(3, 9, 0, 7), fails: true, still: true},
			{req: request(4, 8, 0, 7), fails: true, still: true}, {req: request(4, 5, 3, 8)}},
		"an old leader": {{req: request(3, 9, 0, 7), fails: true, still: true}, {req: request(2, 5, 0, 5), still: true}},
	} {
		t.Run(name, func(t *testing.T) {
			files, err := disk.Open(t.TempDir(), zerolog.Nop())
			testkit.OK(t, err)
			defer files.Close()
			db := files.Stable
			stores := disk.New(raft.NewInmemStore(), db, raft.NewInmemSnapshotStore())
			grown := 0
			n, err := openCatchUp(stores, stores.Stable)
			if err != nil || !n.active.Load() {
				t.Fatalf("openCatchUp on empty stores: active = %v, error %v, want active", n.active.Load(), err)
			}
			n.done = func() { grown++ }
			for i, s := range steps {
				testkit.OK(t, errors.Join(n.beforeAppend(s.req), n.afterAppend(s.req, &raft.AppendEntriesResponse{Success: !s.fails})))
				if n.active.Load() != s.still {
					t.Errorf("after step %d: catching up %v, want %v", i, n.active.Load(), s.still)
				}
				// The status survives a restart.
				testkit.OK(t, db.SetUint64([]byte("CurrentTerm"), s.req.Term))
				again, err := openCatchUp(stores, stores.Stable)
				if err != nil || again.active.Load() != s.still || again.target != n.target && s.still {
					t.Errorf("reopened after step %d: active %v, target %d, error %v, want active %v, target %d",
						i, again.active.Load(), again.target, err, s.still, n.target)
				}
			}
			if want := 0; n.active.Load() != (grown == want) {
				t.Errorf("done was called %d times, want a call only if the catch-up has ended", grown)
			}
		})
	}
}

// The node that created the cluster restarts with an empty disk and receives the start of the log, in which it is the only voter.
func TestNoElectionWhileCatchingUp(t *testing.T) {
	for _, fresh := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			c := newGroup(t, 1)
			m := c.nodes[id(1)]
			c.stop(m.id)
			if fresh {
				stores, err := disk.Open(filepath.Join(m.dir, "raft"), zerolog.Nop())
				testkit.OK(t, err)
				testkit.OK(t, errors.Join((&catchUp{stable: stores.Stable}).save(), stores.Close()))
			}
			c.start(m.id)
			time.Sleep(time.Minute)
			if leads := m.store.Status().IsLeader; leads == fresh {
				t.Errorf("catching up = %v, leader = %v, want the node to lead only if it is not catching up", fresh, leads)
			}
			if fresh {
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				if err := m.store.trans.stand(ctx, raft.ServerID(m.id)); !errors.Is(err, errCatchingUp) {
					t.Errorf("stand() = %v, want errCatchingUp", err)
				}
			}
			c.stopAll()
		})
	}
}

// A node that lost its disk becomes a full member again once it has caught up.
func TestNodeThatLostItsDiskCatchesUpAndRejoins(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, l := settled(t, 3)
		defer c.stopAll()
		lost := c.nodes[id(1)]
		if l == lost {
			c.stand(c.nodes[id(2)])
			l = c.leader(lost.id)
		}
		testkit.OK(t, l.store.Remove(t.Context(), lost.id))
		c.stop(lost.id)
		lost.dir = t.TempDir()
		c.start(lost.id)
		if !lost.store.trans.catchUp.active.Load() {
			t.Fatal("the node is not catching up after a start with an empty disk, want it to")
		}
		testkit.OK(t, l.store.AddVoter(t.Context(), lost.id))
		time.Sleep(2 * time.Second)
		if lost.store.trans.catchUp.active.Load() {
			t.Fatal("the node is still catching up 2s after AddVoter, want it finished")
		}
		for _, i := range c.ids {
			if i != lost.id && i != l.id {
				c.stop(i)
			}
		}
		c.stand(lost)
		if got := c.leader(l.id); got != lost {
			t.Errorf("leader = %s, want the node that caught up", got.id)
		}
	})
}
