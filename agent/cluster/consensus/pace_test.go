package consensus

import (
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// tenNodes is a group in which l is the leader and last is a non-voter.
type tenNodes struct {
	*group
	l, last *member
}

func withTenNodes(t *testing.T, voters int, test func(*testing.T, tenNodes)) {
	t.Helper()
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g, l := settled(t, LargeFrom)
		defer g.stopAll()
		defer g.net.HealAll()
		c := tenNodes{g, l, g.nodes[id(LargeFrom)]}
		for _, i := range c.ids[voters:] {
			testkit.OK(t, l.store.Demote(t.Context(), i))
		}
		l.store.pace.quickened.Clear()
		c.apply(&fsm.ReportNode{ID: l.id, Boot: 1, FeatureLevel: fsm.FeatureLevel})
		c.apply(&fsm.RaiseFeatureLevel{To: fsm.FeatureLevel})
		time.Sleep(4 * time.Second) // the last heartbeat at the slow pace is now older than an election timeout
		test(t, c)
	})
}

func (c tenNodes) apply(cmd fsm.Command) {
	c.t.Helper()
	_, err := c.l.store.Apply(c.t.Context(), fsm.Proposal{Command: cmd})
	testkit.OK(c.t, err)
}

// messages returns how many messages the leader sends to m during f.
func (c tenNodes) messages(m *member, f func()) int64 {
	var n atomic.Int64
	c.net.SetLate(c.hosts[c.l.id], c.hosts[m.id], func() time.Duration { n.Add(1); return 0 })
	f()
	return n.Load()
}

func (c tenNodes) wantSlow(m *member, want bool) {
	c.t.Helper()
	time.Sleep(3 * time.Second)
	if n := c.messages(m, func() { time.Sleep(2 * SlowBeat) }); (n <= 9) != want || m.store.Status().Slow != want {
		c.t.Errorf("%d messages in ten seconds and %+v; want the slow pace: %t", n, m.store.Status(), want)
	}
}

// keepsLeader fails if m loses its leader during f, however briefly.
func (c tenNodes) keepsLeader(m *member, f func()) {
	c.t.Helper()
	changed := m.store.leaderChanged.listen()
	f()
	select {
	case <-changed:
		c.t.Errorf("%s lost its leader, want it to keep it", m.id)
	default:
	}
}

func (c tenNodes) isCurrent() bool { return c.last.fsm.View().Revision() == c.l.fsm.View().Revision() }

// busy makes two writes in quick succession, so that the leader delays sending the second one to the non-voter.
func (c tenNodes) busy() {
	c.t.Helper()
	for range 2 {
		c.apply(put("busy").Command)
		time.Sleep(20 * time.Millisecond)
	}
	if c.isCurrent() {
		c.t.Fatal("the non-voter has an ordinary write already, want it delayed")
	}
}

func TestNonVotersGetFewerHeartbeatsOnlyFromTenNodes(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	withTenNodes(t, 3, func(t *testing.T, c tenNodes) {
		c.keepsLeader(c.last, func() {
			c.wantSlow(c.last, true)
			c.wantSlow(c.nodes[id(2)], false)
			testkit.OK(t, c.l.store.Remove(t.Context(), id(9)))
			c.wantSlow(c.last, false)
			testkit.OK(t, c.l.store.AddNonvoter(t.Context(), id(9)))
			c.wantSlow(c.last, true)
		})
	})
}

func TestNonVotersGetUrgentWritesAtOnceAndOthersInBatches(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	withTenNodes(t, 3, func(t *testing.T, c tenNodes) {
		// Raft replicates a command in the same way whether or not the state accepts it.
		commit := func(cmd fsm.Command) func() {
			return func() { testkit.OK(t, c.l.store.ProposeAll(t.Context(), []fsm.Proposal{{Command: cmd}})[0].Err) }
		}
		for name, urgent := range map[string]func(){
			"a new token":       commit(&fsm.IssueToken{}),
			"a new home":        commit(&fsm.HandOverHome{}),
			"a new grant":       commit(&fsm.PutGrant{}),
			"a removed grant":   commit(&fsm.RemoveGrant{}),
			"a changed user":    commit(&fsm.PutUser{}),
			"a removed user":    commit(&fsm.RemoveUser{}),
			"a removed node":    commit(&fsm.RemoveNode{}),
			"a transaction":     commit(&fsm.CommitTransaction{}),
			"a revocation":      func() { c.apply(&fsm.RevokeJoinToken{ID: "jjjj"}) },
			"a forwarded write": func() { c.l.store.PushCommit(c.last.id) },
			"a read":            func() { _, err := c.last.store.Read(t.Context()); testkit.OK(t, err) },
		} {
			c.busy()
			began := time.Now()
			urgent()
			if c.within(time.Second, name, c.isCurrent); time.Since(began) > 20*time.Millisecond {
				t.Errorf("%s reached the non-voter after %v, want at most 20ms", name, time.Since(began))
			}
		}
		write := func(n int, rest time.Duration) {
			for i := range n {
				c.apply(put(fmt.Sprint(i)).Command)
				time.Sleep(rest)
			}
			c.within(slowEntries+120*time.Millisecond, "the last write arrives", c.isCurrent)
		}
		if n := c.messages(c.last, func() { write(40, 50*time.Millisecond) }); n > 9 {
			t.Errorf("40 writes in two seconds took %d messages, want at most 9", n)
		}
		write(3*maxAppend, 0)
	})
}

// A non-voter that gets slow heartbeats is promoted in a cluster with one voter. From then on, the leader needs its responses to stay
// leader, so it must return to fast heartbeats first. An isolated non-voter cannot do that, and must not be promoted.
func TestNonVoterReturnsToFastHeartbeatsBeforePromotion(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	withTenNodes(t, 1, func(t *testing.T, c tenNodes) {
		c.keepsLeader(c.last, func() {
			testkit.OK(t, c.l.store.AddVoter(t.Context(), c.last.id))
			if timeout := c.last.store.leaderTimeout(); timeout != DefaultElection {
				t.Errorf("the new voter's heartbeat timeout = %v, want DefaultElection", timeout)
			}
			c.wantSlow(c.last, false)
		})
		c.net.Isolate(c.hosts[id(9)])
		if err := c.l.store.AddVoter(t.Context(), id(9)); err == nil || slices.Contains(c.l.store.voters(), id(9)) {
			t.Errorf("AddVoter of an isolated slow node = %v, want an error and no vote", err)
		}
	})
}

func TestNewLeaderContactsNonVotersThatGetRareHeartbeats(t *testing.T) {
	for name, replace := range map[string]func(tenNodes){
		"crash":    func(c tenNodes) { c.crash(c.l.id) },
		"silence":  func(c tenNodes) { c.net.Isolate(c.hosts[c.l.id]) },
		"handover": func(c tenNodes) { testkit.OK(c.t, c.l.store.Handover(c.t.Context(), id(2))) },
	} {
		t.Run(name, func(t *testing.T) {
			withTenNodes(t, 3, func(_ *testing.T, c tenNodes) {
				replace(c)
				c.l = c.leader(c.l.id)
				c.within(100*time.Millisecond, "all non-voters follow", func() bool {
					return !slices.ContainsFunc(c.ids[3:], func(i peer.ID) bool { return c.nodes[i].store.Leader() != c.l.id })
				})
				synctest.Wait()
				c.keepsLeader(c.last, func() { c.wantSlow(c.last, true) })
			})
		})
	}
}

func TestNonVoterWithRareHeartbeatsNoticesLostLeaderAndRecovers(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	withTenNodes(t, 3, func(t *testing.T, c tenNodes) {
		last, host := c.last.id, c.hosts[c.last.id]
		for _, fault := range []struct {
			name       string
			noticed    time.Duration
			begin, end func()
		}{
			{"partition", SlowTimeout, func() { c.net.Isolate(host) }, c.net.HealAll},
			{"only Raft is cut", SlowTimeout + membersEvery, func() { c.muteRaft(last) }, func() { c.unmute(last) }},
			{"restart", 0, func() { c.crash(last); c.nodes[last].noRaft.Store(true); c.start(last) }, func() { c.unmute(last) }},
			// The leader's lease and then the non-voter's random timer must each expire.
			{"no quorum", 2 * noticedWithin, func() { c.crash(id(2)); c.crash(id(3)) }, func() { c.start(id(2)) }},
		} {
			fault.begin()
			c.within(fault.noticed, fault.name+" is noticed", func() bool { return !c.last.store.Status().Quorum() })
			if st := c.last.store.raft.State(); st != raft.Follower {
				t.Errorf("%s: the non-voter is a %s, want a follower", fault.name, st)
			}
			fault.end()
			c.l = c.leader("")
			c.within(redialMax+noticedWithin, "recovery from "+fault.name, func() bool { return c.last.store.Status().Quorum() })
			time.Sleep(rpcTimeout) // wait for Raft's retry backoff to end
			c.wantSlow(c.last, true)
		}
	})
}

func TestNonVoterWithRareHeartbeatsIsNotReportedAsUnreachable(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	withTenNodes(t, 3, func(t *testing.T, c tenNodes) {
		for range 100 {
			time.Sleep(110 * time.Millisecond)
			if ids := c.l.store.Unreachable(nil); len(ids) > 0 || !c.last.store.hasLeader() {
				t.Fatalf("Unreachable() = %v, non-voter has a leader = %t, want none and true", ids, c.last.store.hasLeader())
			}
		}
		c.net.Isolate(c.hosts[c.last.id])
		time.Sleep(SlowBeat + unreachableAfter)
		if ids := c.l.store.Unreachable(nil); !slices.Equal(ids, []peer.ID{c.last.id}) {
			t.Errorf("Unreachable() = %v, want %s", ids, c.last.id)
		}
	})
}

func TestLeadersClockReadingStaysValidBetweenRareHeartbeats(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	withTenNodes(t, 3, func(t *testing.T, c tenNodes) {
		c.net.SetDelay(100 * time.Millisecond) // the next pulse is late
		for range 150 {
			time.Sleep(40 * time.Millisecond)
			if _, ok := c.last.store.otherClocks()[c.l.id]; !ok {
				t.Fatal("the leader's clock reading expired between two pulses, want it kept")
			}
		}
	})
}

// After each of these events, the leader must still be in its term, and the non-voter must follow it at the slow pace.
func TestNonvotersDoNotDisturbTheLeader(t *testing.T) {
	testtier.Slow(t, "it starts ten nodes for each event")
	for name, event := range map[string]func(tenNodes){
		"most nodes fail, but no voter": func(c tenNodes) {
			for _, i := range c.ids[3:9] {
				c.crash(i)
			}
		},
		"the non-voters are partitioned together": func(c tenNodes) {
			for _, voter := range c.ids[:3] {
				for _, i := range c.ids[3:] {
					c.net.Cut(c.hosts[voter], c.hosts[i])
				}
			}
			time.Sleep(SlowTimeout + time.Second)
		},
		"a voter misses its demotion": func(c tenNodes) {
			testkit.OK(c.t, c.l.store.AddVoter(c.t.Context(), c.last.id))
			time.Sleep(time.Second)
			c.net.Isolate(c.hosts[c.last.id])
			testkit.OK(c.t, c.l.store.Demote(c.t.Context(), c.last.id))
			c.l.store.pace.quickened.Clear()
			time.Sleep(SlowBeat)
		},
		"leadership is offered to a non-voter": func(c tenNodes) {
			if c.l.store.Handover(c.t.Context(), c.last.id) == nil {
				c.t.Error("Handover to a non-voter succeeded, want an error")
			}
		},
		"the log is truncated during a pause": func(c tenNodes) {
			c.busy()
			c.l.store.reloadRaftConfig(func(rc *raft.ReloadableConfig) { rc.TrailingLogs = 0 })
			testkit.OK(c.t, c.l.store.Snapshot())
		},
		"a firewall resets idle connections": func(c tenNodes) { c.breakOff(c.last.id) },
		"a node is removed and added during a pause": func(c tenNodes) {
			c.busy()
			testkit.OK(c.t, c.l.store.Remove(c.t.Context(), c.last.id))
			testkit.OK(c.t, c.l.store.AddNonvoter(c.t.Context(), c.last.id))
		},
	} {
		t.Run(name, func(t *testing.T) {
			withTenNodes(t, 3, func(_ *testing.T, c tenNodes) {
				c.keepsLeader(c.l, func() {
					event(c)
					c.apply(put("after").Command)
					c.net.HealAll()
					c.within(SlowBeat, "the non-voter catches up", c.isCurrent)
					c.wantSlow(c.last, true)
				})
			})
		})
	}
}

func TestHeartbeatThatTheSlowPaceHasHeldBackIsNoDelay(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	withTenNodes(t, 3, func(t *testing.T, c tenNodes) {
		c.l.store.pace.quicken(c.last.id)
		c.within(SlowTimeout, "the fast pace returns", func() bool { return !c.last.store.pace.patient.Load() })
		if c.last.store.leaderResumed(SlowBeat); c.last.store.ExtraTime() != 0 {
			t.Errorf("the timeout has grown by %v, want it unchanged", c.last.store.ExtraTime())
		}
	})
}
