package consensus

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// TestDemoteAndRemoveKeepAWorkingLeader tests Demote and Remove with one, two and three voters.
func TestDemoteAndRemoveKeepAWorkingLeader(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	type way = func(*Store, peer.ID) error
	ways := map[string]way{
		"demote": func(s *Store, id peer.ID) error { return s.Demote(s.life.ctx, id) },
		"remove": func(s *Store, id peer.ID) error { return s.Remove(s.life.ctx, id) },
	}
	for _, tt := range []struct {
		name   string
		voters int
		own    bool // the target is the leader itself
		cut    bool // another voter is unreachable
		want   error
		stay   int
	}{
		{"the only one", 1, true, false, ErrNoMajority, 1},
		{"the leader of two", 2, true, false, ErrNotLeader, 2},
		{"the other of two", 2, false, false, nil, 1},
		{"the other of two, which is unreachable", 2, false, true, nil, 1},
		{"the leader of three", 3, true, false, ErrNotLeader, 3},
		{"another of three", 3, false, false, nil, 2},
		{"the leader of three, with one unreachable", 3, true, true, ErrNotLeader, 3},
	} {
		for name, take := range ways {
			t.Run(name+" "+tt.name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c, l := settled(t, tt.voters)
					defer c.stopAll()
					goes, others := l, c.others(l)
					if !tt.own {
						goes = others[0]
					}
					if tt.cut {
						c.net.Isolate(c.hosts[others[0].id])
					}
					if err := take(l.store, goes.id); !errors.Is(err, tt.want) {
						t.Errorf("%s = %v, want %v", name, err, tt.want)
					}
					time.Sleep(time.Second)
					now := c.leader("")
					if moved := now != l; moved != errors.Is(tt.want, ErrNotLeader) {
						t.Errorf("leadership moved = %v, want %v", moved, !moved)
					}
					if got := now.store.Status().Voters; len(got) != tt.stay {
						t.Errorf("voters = %v, want %d of them", got, tt.stay)
					}
					if _, err := now.store.Apply(t.Context(), put("row")); err != nil {
						t.Error(err)
					}
					c.net.HealAll()
				})
			})
		}
	}
}

// TestDemoteRefusesToLoseQuorum checks that a voter is not demoted while another of the three is unreachable.
func TestDemoteRefusesToLoseQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, l := settled(t, 3)
		defer c.stopAll()
		away, needed := c.others(l)[0], c.others(l)[1]
		c.stop(away.id)
		time.Sleep(time.Second)
		l = c.leader("")
		if l == needed {
			needed = c.others(l)[0]
		}
		if err := l.store.Demote(t.Context(), needed.id); !errors.Is(err, ErrNoMajority) {
			t.Errorf("Demote = %v, want ErrNoMajority", err)
		}
		if _, err := l.store.Apply(t.Context(), put("row")); err != nil {
			t.Error(err)
		}
	})
}

// TestRemovedNodeCannotBePromoted checks that a caller with a stale view cannot promote a node that has been or is being removed. If
// the removal is rejected, the node may be promoted again.
func TestRemovedNodeCannotBePromoted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, l := settled(t, 2)
		defer c.stopAll()
		other := c.others(l)[0].id
		remove := fsm.Proposal{Command: &fsm.RemoveNode{ID: other}}
		if _, err := l.store.Apply(t.Context(), remove); !fsm.IsCode(err, fsm.CodeNotFound) {
			t.Fatalf("RemoveNode of a node that is not in the table = %v, want CodeNotFound", err)
		}
		if err := l.store.AddVoter(t.Context(), other); err != nil {
			t.Errorf("AddVoter after a rejected removal = %v, want success", err)
		}
		for _, cmd := range []fsm.Command{
			&fsm.CreateJoinToken{ID: "kkkk", Hash: make([]byte, 32), Uses: 1, Expires: fsm.StampOf(time.Now().Add(time.Hour))},
			&fsm.AdmitNode{TokenID: "kkkk",
				Node: fsm.Node{ID: other, Name: "n2", Class: peer.ClassServer, Weight: 100, KeyHash: make([]byte, 32)}},
			remove.Command,
		} {
			_, err := l.store.Apply(t.Context(), fsm.Proposal{Command: cmd})
			testkit.OK(t, err)
		}
		if err := l.store.AddVoter(t.Context(), other); err == nil || slices.Contains(l.store.Status().Voters, other) {
			t.Errorf("AddVoter of a removed node = %v, want an error and no vote", err)
		}
	})
}
