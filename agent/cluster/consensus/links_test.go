package consensus

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm/peer"
)

// TestFollowerCatchesUpQuicklyAfterPartition partitions a follower during writes. It must have all of them two seconds after the
// partition heals, however long it lasted and whichever node is leader.
func TestFollowerCatchesUpQuicklyAfterPartition(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	every := testtier.Size(time.Second, 100*time.Millisecond)
	for _, c := range []struct {
		name  string
		away  time.Duration
		every time.Duration // interval between writes
		moves bool          // the leader changes meanwhile
		fails bool          // Raft's dials fail immediately instead of hanging
	}{
		{"after 75 seconds", 75 * time.Second, every, false, false},
		{"after 75 seconds of errors", 75 * time.Second, every, false, true},
		{"after a long time", testtier.Size(5*time.Minute, time.Hour), time.Minute, false, false},
		{"to another leader", 75 * time.Second, every, true, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { cutOffAndReturn(t, c.away, c.every, c.moves, c.fails) })
		})
	}
}

func cutOffAndReturn(t *testing.T, away, every time.Duration, moves, fails bool) {
	c, l := settled(t, 3)
	defer c.stopAll()
	gone, other := c.others(l)[0], c.others(l)[1]
	c.net.Isolate(c.hosts[gone.id])
	gone.noRaft.Store(fails)
	for k, began := 0, time.Now(); time.Since(began) < away; k++ {
		_, err := l.store.Apply(t.Context(), put(fmt.Sprintf("row-%d", k)))
		testkit.OK(t, err)
		if moves && k == int(10*time.Second/every) {
			testkit.OK(t, l.store.Handover(t.Context(), other.id))
			l = other
		}
		time.Sleep(every)
	}
	rev := l.store.View().Revision()
	if gone.fsm.View().Revision() >= rev {
		t.Fatal("the isolated follower has all writes, want it to be behind")
	}
	began := time.Now()
	gone.noRaft.Store(false)
	c.net.HealAll()
	c.within(2*time.Second, "the follower has all writes", func() bool { return gone.fsm.View().Revision() >= rev })
	t.Logf("it had everything after %v", time.Since(began))
	time.Sleep(2 * time.Second)
	if st := l.store.Status(); !st.IsLeader {
		t.Error("the leader stepped down when the follower returned, want it to stay")
	}
	c.agree()
}

// TestRaftReconnectsOnlyIfPeerWasUnreachable checks that a new pulse connection closes Raft's connections only if the node was
// unreachable before.
func TestRaftReconnectsOnlyIfPeerWasUnreachable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		l := c.leader("")
		time.Sleep(2 * time.Second)
		to := c.others(l)[0].id
		conns := func() map[*streamConn]bool {
			s := l.store.conns
			s.mu.Lock()
			defer s.mu.Unlock()
			out := map[*streamConn]bool{}
			for c := range s.conns[to] {
				out[c] = true
			}
			return out
		}
		before := conns()
		if len(before) == 0 {
			t.Fatal("the leader has no Raft connection to the follower, want some")
		}
		l.store.connected(to)
		time.Sleep(time.Second)
		for c := range before {
			if !conns()[c] {
				t.Fatal("a connection was closed although the pulse was never lost, want it kept")
			}
		}
		l.store.disconnected(to)
		l.store.connected(to)
		time.Sleep(time.Second)
		after := conns()
		for c := range before {
			if after[c] {
				t.Error("a connection from before the loss is still open, want it closed")
			}
		}
		if len(after) == 0 {
			t.Error("Raft has no connection after the loss, want it to dial again")
		}
		l.store.connected(to)
		time.Sleep(time.Second)
		for c := range after {
			if !conns()[c] {
				t.Error("connections were closed twice for one loss, want once")
			}
		}
	})
}

// TestVotersConnectToEachOtherAndNonVotersOnlyToLeader uses five nodes, of which a, b and c are voters.
func TestVotersConnectToEachOtherAndNonVotersOnlyToLeader(t *testing.T) {
	var servers []raft.Server
	for i, id := range []raft.ServerID{"a", "b", "c", "d", "e"} {
		suffrage := raft.Voter
		if i > 2 {
			suffrage = raft.Nonvoter
		}
		servers = append(servers, raft.Server{ID: id, Suffrage: suffrage})
	}
	for _, tc := range []struct{ self, leader, want string }{
		{"a", "a", "bcde"}, {"b", "a", "ac"}, {"a", "", "bc"}, {"d", "a", "a"}, {"d", "", ""}, {"x", "a", "a"}, {"x", "", ""},
	} {
		got := ""
		for _, id := range pulseNeeds(peer.ID(tc.self), peer.ID(tc.leader), servers) {
			got += string(id)
		}
		if got != tc.want {
			t.Errorf("%s needs %q while %q leads, want %q", tc.self, got, tc.leader, tc.want)
		}
	}
}
