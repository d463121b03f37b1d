package consensus

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestOnlyRepeatedDelaysAreRememberedForLong(t *testing.T) {
	const s = time.Second
	type delay struct{ length, ends time.Duration }
	for name, tt := range map[string]struct {
		delays   []delay
		at, want time.Duration
	}{
		"one, recent":      {[]delay{{s, 0}}, 4 * s, s},
		"one, forgotten":   {[]delay{{s, 0}}, 5 * s, 0},
		"one, seen twice":  {[]delay{{s, 0}, {s, s / 10}}, 6 * s, 0},
		"one and its echo": {[]delay{{2 * s, 0}, {s, 3 * s / 2}, {s, 3 * s}}, 8 * s, 0},
		"lasting":          {[]delay{{s, 0}, {s, 2 * s}, {s, 4 * s}}, 60 * s, s},
		"two, far apart":   {[]delay{{s, 0}, {s, 10 * s}}, 15 * s, 0},
		"two":              {[]delay{{2 * s, 0}, {s, 4 * s}}, 63 * s, 2 * s},
		"two, forgotten":   {[]delay{{2 * s, 0}, {s, 4 * s}}, 64 * s, 0},
		"then a short one": {[]delay{{2 * s, 0}, {s, 4 * s}, {s / 4, 60 * s}}, 64 * s, 0},
		"a suspension":     {[]delay{{time.Hour, 0}}, 0, MaxElection / delayFactor},
	} {
		var d delays
		origin := time.Unix(1e9, 0)
		for _, one := range tt.delays {
			d = d.with(one.length, origin.Add(one.ends), outageEcho)
		}
		if got := d.at(origin.Add(tt.at)).longest; got != tt.want {
			t.Errorf("%s: the longest delay at %v = %v, want %v", name, tt.at, got, tt.want)
		}
	}
}

// restartFixed restarts the first n members with a fixed election timeout.
func (c *group) restartFixed(n int) {
	for _, i := range c.ids[:n] {
		c.crash(i)
		c.nodes[i].fixed = true
		c.start(i)
	}
	time.Sleep(electedWithin)
}

// stall makes members believe that they have stalled twice. In fake time, no timer is ever late.
func stall(members ...*member) {
	for range 2 {
		time.Sleep(2 * time.Second)
		for _, m := range members {
			m.store.noteLateTimer(time.Second)
		}
	}
}

// A node with a fixed timeout behaves like one of an older version.
func TestSilentLeaderIsReplacedQuicklyInHealthyCluster(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	for fixed, most := range []time.Duration{2 * DefaultElection, 5 * DefaultElection, 5 * DefaultElection} {
		synctest.Test(t, func(t *testing.T) {
			c, _ := settled(t, 3)
			defer c.stopAll()
			c.restartFixed(fixed)
			var took []time.Duration
			for range 15 {
				l, began := c.leader(""), time.Now()
				c.net.Isolate(c.hosts[l.id])
				c.leader(l.id)
				took = append(took, time.Since(began))
				c.within(noticedWithin, "the old leader steps down", func() bool { return !l.store.Status().IsLeader })
				c.net.HealAll()
				time.Sleep(2 * singleDelayMemory)
			}
			if slices.Sort(took); took[len(took)/2] > most {
				t.Errorf("with %d fixed nodes, elections took %v, want at most %v at the median", fixed, took, most)
			}
		})
	}
}

func TestOneBriefOutageDoesNotSlowDownTheNextFailover(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for _, later := range []time.Duration{0, 10 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			c, _ := settled(t, 3)
			defer c.stopAll()
			var took []time.Duration
			for range 9 {
				// TCP delivers what has waited for two seconds, on each connection at the time of its next retransmission.
				for _, delay := range []time.Duration{2 * time.Second, DefaultElection} {
					for _, m := range c.others(nil) {
						m.store.noteDelay(delay)
					}
					time.Sleep(time.Second)
				}
				time.Sleep(later)
				l, began := c.leader(""), time.Now()
				c.net.Isolate(c.hosts[l.id])
				c.leader(l.id)
				took = append(took, time.Since(began))
				c.net.HealAll()
				time.Sleep(2 * singleDelayMemory)
			}
			if slices.Sort(took); took[len(took)/2] > 2*DefaultElection {
				t.Errorf("%v after an outage, elections took %v, want at most %v at the median", later, took, 2*DefaultElection)
			}
		})
	}
}

func TestStallsLengthenTheTimeoutUnlessItIsFixed(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for _, fixed := range []int{0, 3} {
		synctest.Test(t, func(t *testing.T) {
			c, _ := settled(t, 3)
			defer c.stopAll()
			c.restartFixed(fixed)
			l := c.leader("")
			stall(c.others(nil)...)
			c.net.Isolate(c.hosts[l.id])
			time.Sleep(3 * time.Second)
			for _, m := range c.others(nil) {
				if kept := m.store.Leader() == l.id; kept != (fixed == 0) {
					t.Errorf("with %d fixed nodes, %s keeps its silent leader = %v, want %v", fixed, m.id, kept, !kept)
				}
			}
			if age := l.store.Status().LastContact; fixed == 0 && age < 3*time.Second {
				t.Errorf("the isolated leader's last contact was %v ago, want at least 3s", age)
			}
			c.leader(l.id)
			c.net.HealAll()
			c.within(repeatedDelayMemory+time.Second, "the timeout is short again", func() bool { return l.store.ExtraTime() == 0 })
		})
	}
}

func TestStallingLeaderGivesWayOnlyToASteadyMajority(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for stalling, moves := range []bool{false, true, false, false} {
		synctest.Test(t, func(t *testing.T) {
			c, l := settled(t, 3)
			defer c.stopAll()
			stall(append([]*member{l}, c.others(l)...)[:stalling]...)
			time.Sleep(3 * giveWayAfter)
			if moved := c.leader("").id != l.id; moved != moves {
				t.Errorf("with %d stalling voters, the leadership has moved: %t, want %t", stalling, moved, moves)
			}
		})
	}
}

func TestStallingNodeIsKnownToAllUntilItRecoversOrDies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, l := settled(t, 3)
		defer c.stopAll()
		slow, log := c.others(l)[0], new(locked)
		c.lines = log
		c.crash(slow.id)
		c.start(slow.id)
		want := func(after time.Duration, ids ...peer.ID) {
			t.Helper()
			time.Sleep(after)
			for _, m := range c.others(nil) {
				if got := m.store.Stalling(); !slices.Equal(got, ids) {
					t.Errorf("Stalling on %s = %v, want %v", m.id, got, ids)
				}
			}
			if got := l.store.Delayed(slow.id); got != (len(ids) > 0) {
				t.Errorf("Delayed = %v, want %v", got, !got)
			}
		}
		stall(slow)
		want(2*time.Second, slow.id)
		want(repeatedDelayMemory)
		stall(slow)
		want(2*time.Second, slow.id)
		c.crash(slow.id)
		want(time.Second)
		if !strings.Contains(log.String(), "this agent stalled") {
			t.Errorf("the log is %s, want it to mention the stall", log)
		}
	})
}

func TestIsolatedFollowerKeepsItsTermAndItsTimeOfLastContact(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, l := settled(t, 3)
		defer c.stopAll()
		m, term := c.others(l)[0], l.store.Status().Term
		c.muteRaft(m.id)
		c.within(noticedWithin, "the follower has no leader", func() bool { return m.store.Leader() == "" })
		if got := m.store.Status().LastContact; got < DefaultElection {
			t.Errorf("LastContact = %v, want at least the timeout", got)
		}
		time.Sleep(3 * MaxElection)
		c.unmute(m.id)
		c.within(DefaultElection, "heartbeats resume", func() bool { return l.store.answersHeartbeats(raft.ServerID(m.id)) })
		if st := m.store.Status(); st.Term != term || st.Leader != l.id {
			t.Errorf("the follower follows %q in term %d, want %s in term %d", st.Leader, st.Term, l.id, term)
		}
	})
}

// Raft keeps the loser of an election a candidate until its own, long timeout.
func TestLoserOfAnElectionFollowsAndCanTakeOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, l := settled(t, 3)
		defer c.stopAll()
		winner, loser := c.others(l)[0], c.others(l)[1]
		c.muteRaft(loser.id)
		c.stand(loser)
		c.stand(winner)
		c.leader(l.id)
		c.unmute(loser.id)
		c.within(noticedWithin, "the loser follows", func() bool { return loser.store.Status().State == "follower" })
		testkit.OK(t, winner.store.Handover(t.Context(), loser.id))
		c.within(DefaultElection, "the loser leads", func() bool { return loser.store.Status().IsLeader })
	})
}
