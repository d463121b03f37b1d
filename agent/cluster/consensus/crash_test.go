package consensus

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/cluster/consensus/crash"
	"github.com/ushercluster/usher/agent/cluster/consensus/pulse"
	"github.com/ushercluster/usher/fsm/peer"
)

// earlyElections records the term and time of vote requests from candidates that did not wait for an election timeout.
type earlyElections struct {
	mu    sync.Mutex
	terms []uint64
	at    []time.Time
	stood []string // one element per candidate and term
	// polled holds the term of each node's last pre-vote. Only an election after a timeout begins with one.
	polled map[string]uint64
	// planned lists the terms of planned leadership transfers, which are not counted as elections.
	planned []uint64
}

// during runs do, a planned leadership transfer, and excludes its elections from the count.
func (e *earlyElections) during(do func()) {
	e.mu.Lock()
	n := len(e.at)
	e.mu.Unlock()
	do()
	e.mu.Lock()
	defer e.mu.Unlock()
	e.planned, e.at = append(e.planned, e.terms[n:]...), e.at[:n]
	e.terms = e.terms[:n]
}

// watch records the vote requests that a member receives, until its Raft shuts down.
func (e *earlyElections) watch(m *member) {
	m.store.raft.RegisterObserver(raft.NewObserver(nil, false, func(o *raft.Observation) bool {
		e.mu.Lock()
		defer e.mu.Unlock()
		if req, ok := o.Data.(raft.RequestPreVoteRequest); ok {
			if e.polled == nil {
				e.polled = map[string]uint64{}
			}
			e.polled[string(req.ID)] = req.Term
		}
		// A candidate that tries again skips a term; see standAfter.
		if req, ok := o.Data.(raft.RequestVoteRequest); ok && req.Term > e.polled[string(req.ID)]+1 {
			if who := fmt.Sprintf("%s in %d", req.ID, req.Term); !slices.Contains(e.stood, who) {
				e.stood = append(e.stood, who)
			}
			if !slices.Contains(e.terms, req.Term) && !slices.Contains(e.planned, req.Term) {
				e.terms, e.at = append(e.terms, req.Term), append(e.at, time.Now())
			}
		}
		return false
	}))
}

func TestKilledLeaderIsReplacedAtOnce(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for _, n := range []int{3, 5} {
		t.Run(fmt.Sprintf("%d nodes", n), func(t *testing.T) { synctest.Test(t, func(t *testing.T) { killUnderLoad(t, n) }) })
	}
}

func killUnderLoad(t *testing.T, n int) {
	c := newGroup(t, n)
	defer c.stopAll()
	c.net.SetDelay(time.Millisecond)
	l := c.leader("")
	time.Sleep(2 * time.Second)
	w := c.write(8, c.others(l), 5*time.Millisecond)
	time.Sleep(underLoad(time.Second))
	began := time.Now()
	var crashing sync.WaitGroup
	crashing.Go(func() { c.crash(l.id) })
	const settle = 5 * time.Millisecond // lets the old leader's responses in flight arrive
	took := w.next(began.Add(settle)) + settle
	t.Logf("%d nodes: the next write was acknowledged %v after the kill", n, took)
	if most := 60 * time.Millisecond; took > most {
		t.Errorf("the next write was acknowledged after %v, want at most %v", took, most)
	}
	time.Sleep(underLoad(3 * time.Second))
	w.stop()
	crashing.Wait() // until then, the group still considers the crashed member the leader
	w.end()
	c.agree()
}

// TestOneVoterAloneCannotTriggerElection repeatedly resets one follower's connections and makes the leader's port appear closed to it.
func TestOneVoterAloneCannotTriggerElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		c.net.SetDelay(time.Millisecond)
		l := c.leader("")
		time.Sleep(2 * time.Second)
		alone := c.others(l)[0]
		var asked atomic.Int32
		alone.refused = func(to peer.ID) bool { asked.Add(1); return to == l.id }
		term := l.store.Status().Term
		for range 30 {
			c.breakOff(alone.id, l.id)
			time.Sleep(time.Second)
		}
		// asked counts dials, and a voter makes two refused dials for each crash statement.
		if n := asked.Load() / 2; n < 2 || n > 3 {
			t.Errorf("%d crash statements in thirty seconds, want one every ten", n)
		}
		if st := l.store.Status(); st.Term != term || !st.IsLeader {
			t.Errorf("the term went from %d to %d, want the same term and leader", term, st.Term)
		}
	})
}

// soonestTimeout is the earliest time after a failure at which followers may time out, since they count from the last heartbeat.
const soonestTimeout = DefaultElection * 6 / 10

// TestHungLeaderIsReplacedOnlyAfterTimeout first partitions the leader silently, with its connections left open. It then resets them
// while the port still accepts new ones.
func TestHungLeaderIsReplacedOnlyAfterTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		c.net.SetDelay(time.Millisecond)
		l := c.leader("")
		time.Sleep(2 * time.Second)
		var e earlyElections
		for _, m := range c.others(l) {
			e.watch(m)
		}
		term := l.store.Status().Term
		c.breakOff(l.id)
		time.Sleep(5 * time.Second)
		if st := l.store.Status(); st.Term != term || !st.IsLeader {
			t.Fatalf("the term went from %d to %d after connections were reset, want the same term and leader", term, st.Term)
		}
		began := time.Now()
		c.net.Isolate(c.hosts[l.id])
		c.leader(l.id)
		if took := time.Since(began); took < soonestTimeout {
			t.Errorf("a new leader was elected after %v, want no sooner than the election timeout allows", took)
		}
		time.Sleep(10 * time.Second)
		if len(e.terms) > 0 {
			t.Errorf("crash detection started %d elections, want none", len(e.terms))
		}
		c.net.HealAll()
	})
}

func TestNonVoterTakesNoPartInCrashDetection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, l := settled(t, 4)
		defer c.stopAll()
		follower := c.others(l)[0]
		testkit.OK(t, l.store.Demote(t.Context(), follower.id))
		time.Sleep(2 * time.Second)
		said := make(chan peer.ID, 100)
		for _, m := range c.others(l)[1:] {
			m.refused = func(peer.ID) bool { said <- m.id; return false }
		}
		follower.refused = func(peer.ID) bool { said <- follower.id; return true }
		// Watch from before the crash. An ordinary election whose pre-vote was missed would count as one of crash detection.
		var e earlyElections
		for _, m := range c.others(follower) {
			e.watch(m)
		}
		crashed := make(chan struct{})
		go func() { c.crash(l.id); close(crashed) }()
		time.Sleep(300 * time.Millisecond)
		<-crashed
		tried := 0
		for len(said) > 0 {
			if tried++; <-said == follower.id {
				t.Fatal("the non-voter probed the leader's port, want only voters to")
			}
		}
		if tried == 0 {
			t.Fatal("no node probed the leader's port, want the voters to")
		}
		leader, term := l.id, follower.store.raft.CurrentTerm()
		for _, from := range c.others(follower) {
			follower.store.crashStated(from.id, leader, term, pulse.State{})
		}
		time.Sleep(10 * time.Millisecond)
		e.mu.Lock()
		defer e.mu.Unlock()
		if len(e.stood) > 0 {
			t.Errorf("crash detection made %v candidates, want none", e.stood)
		}
	})
}

// TestNextVoterCampaignsIfFirstIsUnreachable kills the leader and drops the vote requests of the first-ranked voter.
func TestNextVoterCampaignsIfFirstIsUnreachable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newGroup(t, 5)
		defer c.stopAll()
		c.net.SetDelay(time.Millisecond)
		l := c.leader("")
		time.Sleep(2 * time.Second)
		first := c.others(l)[0] // ranked first: the logs are equal, and its ID is the lowest
		c.muteRaft(first.id)
		began := time.Now()
		go c.crash(l.id)
		next := c.leader(l.id)
		if took := time.Since(began); next == first || took > 250*time.Millisecond {
			t.Errorf("%s leads after %v, want a voter other than the first within 250ms", next.id, took)
		}
		c.unmute(first.id)
		time.Sleep(time.Second)
	})
}

// TestSecondRankedVoterWaitsForTheFirst gives the second-ranked follower a majority of crash statements. It must wait for the
// first-ranked one, and yield if that one starts an election.
func TestSecondRankedVoterWaitsForTheFirst(t *testing.T) {
	const rankDelay = 100 * time.Millisecond
	for _, firstStands := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			c := newTrio(t)
			defer c.stopAll()
			c.net.SetDelay(time.Millisecond)
			l := c.leader("")
			time.Sleep(2 * time.Second)
			first, second := c.others(l)[0], c.others(l)[1]
			var e earlyElections
			e.watch(first)
			e.watch(second)
			c.muteRaft(l.id)
			term := second.store.raft.CurrentTerm()
			began := time.Now()
			second.store.crashStated(first.id, l.id, term, first.store.pulseState())
			second.store.crash.Restarted(l.id)
			want := second
			if firstStands {
				time.Sleep(10 * time.Millisecond)
				c.stand(first)
				want = first
			}
			c.within(rankDelay+50*time.Millisecond, "a new leader is elected", func() bool { return want.store.Status().IsLeader })
			if took := time.Since(began); !firstStands && took < rankDelay {
				t.Errorf("the second-ranked voter won after %v, want it to wait for rankDelay", took)
			}
			time.Sleep(300 * time.Millisecond)
			if len(e.terms) != 1 || !want.store.Status().IsLeader {
				t.Errorf("election terms = %v, winner still leads = %v, want one election and true", e.terms, want.store.Status().IsLeader)
			}
			c.unmute(l.id)
		})
	}
}

// TestCrashElectionsAreRateLimited runs five nodes under load. Two of them are repeatedly made leader and crash each time.
func TestCrashElectionsAreRateLimited(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	synctest.Test(t, func(t *testing.T) {
		c := newGroup(t, 5)
		defer c.stopAll()
		c.net.SetDelay(time.Millisecond)
		c.leader("")
		time.Sleep(2 * time.Second)
		var e earlyElections
		var all []*member
		for _, i := range c.ids {
			all = append(all, c.nodes[i])
			e.watch(c.nodes[i])
		}
		sick := all[:2]
		w := c.write(testtier.Size(2, 5), all, testtier.Size(150*time.Millisecond, 20*time.Millisecond))
		began, kills := time.Now(), 0
		for ; time.Since(began) < 25*time.Second; kills++ {
			l := c.leader("")
			time.Sleep(500 * time.Millisecond)
			for !slices.Contains(sick, l) {
				e.during(func() {
					_ = l.store.Handover(t.Context(), sick[kills%2].id) // may fail if that node is leader already
					l = c.leader("")
					time.Sleep(200 * time.Millisecond)
				})
			}
			c.crash(l.id)
			time.Sleep(200 * time.Millisecond)
			c.start(l.id)
			e.watch(l)
		}
		w.end()
		t.Logf("%d kills, %d elections by detection", kills, len(e.at))
		if kills < 10 || len(e.at) < 2 {
			t.Errorf("%d kills and %d crash elections, want at least 10 and 2", kills, len(e.at))
		}
		for i := range e.at[1:] {
			// A split vote needs a second term, which counts as the same election.
			if d := e.at[i+1].Sub(e.at[i]); d < 10*time.Second && d > 300*time.Millisecond {
				t.Errorf("two crash elections were %v apart, want at least 10s", d)
			}
		}
		c.agree()
	})
}

// TestQuickLeaderRestartIsDetectedByBootNumber restarts a leader so quickly that its port never refuses a connection. Its new boot
// number must reveal the crash.
func TestQuickLeaderRestartIsDetectedByBootNumber(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		c.net.SetDelay(time.Millisecond)
		l := c.leader("")
		time.Sleep(2 * time.Second)
		var e earlyElections
		for _, m := range c.others(l) {
			m.refused = func(peer.ID) bool { return false }
			e.watch(m)
		}
		term := l.store.Status().Term
		began := time.Now()
		c.crash(l.id)
		c.start(l.id)
		down := time.Since(began)
		c.within(electedWithin, "another term", func() bool { return c.leader("").store.Status().Term > term })
		t.Logf("a leader %v after the kill, %v of which it was down", time.Since(began), down)
		if len(e.terms) != 1 || e.at[0].Sub(began) > 300*time.Millisecond {
			t.Errorf("crash elections in terms %v, the first after %v, want one within 300ms", e.terms, e.at[0].Sub(began))
		}
	})
}

// killed crashes the leader of five nodes and returns the elections that crash detection started. prepare is called beforehand with
// the nodes that will survive.
func killed(t *testing.T, prepare func(c *group, l *member, left []*member)) (e *earlyElections, took time.Duration) {
	c := newGroup(t, 5)
	defer c.stopAll()
	c.net.SetDelay(time.Millisecond)
	l := c.leader("")
	time.Sleep(2 * time.Second)
	left := c.others(l)
	e = new(earlyElections)
	for _, m := range left {
		e.watch(m)
	}
	prepare(c, l, left)
	began := time.Now()
	go c.crash(l.id)
	next := c.leader(l.id)
	took = time.Since(began)
	time.Sleep(2 * time.Second)
	if now := c.leader(l.id); now != next {
		t.Errorf("the leader changed from %s to %s, want the first winner to stay", next.id, now.id)
	}
	c.agree()
	return e, took
}

// TestOnlyOneVoterCampaignsEvenWithSlowDisks uses disks on which the candidate needs 90 ms before it requests votes, or the voters need
// 150 ms before they respond.
func TestOnlyOneVoterCampaignsEvenWithSlowDisks(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for _, takes := range [][2]time.Duration{{30 * time.Millisecond, 30 * time.Millisecond}, {5 * time.Millisecond, 50 * time.Millisecond}} {
		synctest.Test(t, func(t *testing.T) {
			e, took := killed(t, func(_ *group, _ *member, left []*member) {
				for i, m := range left {
					m.slowly.Store(int64(takes[min(i, 1)]))
				}
			})
			if len(e.stood) != 1 {
				t.Errorf("%v: candidates: %v; want one", takes, e.stood)
			}
			t.Logf("%v: another led after %v", takes, took)
		})
	}
}

// TestOnlyOneVoterCampaignsEvenIfACrashReportIsLate delays the best candidate's statement until the others have a majority. It arrives
// either while they still wait for it, or later.
func TestOnlyOneVoterCampaignsEvenIfACrashReportIsLate(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	const most = 60 * time.Millisecond
	for _, late := range []time.Duration{2 * time.Millisecond, 3 * time.Millisecond, 10 * time.Millisecond, 100 * time.Millisecond} {
		synctest.Test(t, func(t *testing.T) {
			e, took := killed(t, func(_ *group, l *member, left []*member) {
				left[0].refused = func(to peer.ID) bool { // a voter probes twice, so each probe adds half of the delay
					time.Sleep(2*time.Millisecond + late/2) // the other voters' probes take a 2 ms round trip
					return to == l.id
				}
			})
			if len(e.stood) != 1 || took > most {
				t.Errorf("%v late: candidates: %v; another led after %v; want one, within %v", late, e.stood, took, most)
			}
		})
	}
}

// TestSecondRankedVoterCampaignsSoonAfterFirstLoses makes the first-ranked voter lose, because the other logs have grown since the
// statements were made.
func TestSecondRankedVoterCampaignsSoonAfterFirstLoses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		c.net.SetDelay(time.Millisecond)
		l := c.leader("")
		time.Sleep(2 * time.Second)
		first, second := c.others(l)[0], c.others(l)[1]
		c.muteRaft(first.id)
		w := c.write(1, []*member{l}, time.Second)
		time.Sleep(20 * time.Millisecond) // second now has an entry that first lacks
		c.unmute(first.id)
		c.muteRaft(l.id)
		term := second.store.raft.CurrentTerm()
		began := time.Now()
		behind := first.store.pulseState()
		behind.LastIndex += 2
		second.store.crashStated(first.id, l.id, term, behind)
		second.store.crash.Restarted(l.id)
		time.Sleep(5 * time.Millisecond)
		c.stand(first)
		c.within(150*time.Millisecond, "the second-ranked voter leads", func() bool { return second.store.Status().IsLeader })
		t.Logf("after %v", time.Since(began))
		c.unmute(l.id)
		w.end()
		c.agree()
	})
}

// TestSplitVoteIsRetriedBeforeElectionTimeout makes two of four survivors start an election at the same time and get two votes each.
func TestSplitVoteIsRetriedBeforeElectionTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newGroup(t, 5)
		defer c.stopAll()
		c.net.SetDelay(time.Millisecond)
		l := c.leader("")
		time.Sleep(2 * time.Second)
		left := c.others(l)
		c.muteRaft(l.id)
		term := l.store.Status().Term
		var e earlyElections
		for _, m := range left {
			e.watch(m)
		}
		c.net.Cut(c.hosts[left[0].id], c.hosts[left[3].id])
		c.net.Cut(c.hosts[left[1].id], c.hosts[left[2].id])
		began := time.Now()
		c.stand(left[1])
		// Give every voter but left[1] the crash statements of all survivors, which makes left[0] start an election too.
		for _, m := range left {
			for _, other := range left {
				if m != left[1] {
					m.store.crashStated(other.id, l.id, term, other.store.pulseState())
				}
			}
		}
		time.Sleep(20 * time.Millisecond)
		for _, m := range left {
			if st := m.store.Status(); st.IsLeader || st.Term != term+1 {
				t.Fatalf("%s: term = %d, leader = %v, want the next term and no leader, as after a split vote", m.id, st.Term, st.IsLeader)
			}
		}
		c.net.Heal(c.hosts[left[0].id], c.hosts[left[3].id])
		c.net.Heal(c.hosts[left[1].id], c.hosts[left[2].id])
		c.within(250*time.Millisecond, "the third-ranked voter leads", func() bool { return left[2].store.Status().IsLeader })
		t.Logf("terms %v, the second won after %v", e.terms, time.Since(began))
		c.unmute(l.id)
		time.Sleep(2 * time.Second)
		c.agree()
	})
}

// TestReelectedLeaderIsNotReportedAsCrashed restarts a leader and reelects it before any node has seen its new boot number.
func TestReelectedLeaderIsNotReportedAsCrashed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		c.net.SetDelay(time.Millisecond)
		l := c.leader("")
		time.Sleep(2 * time.Second)
		for _, m := range c.others(l) {
			m.refused = func(peer.ID) bool { return false }
		}
		c.cutPulse(l.id, true)
		time.Sleep(10 * time.Millisecond)
		c.crash(l.id)
		c.start(l.id)
		c.stand(l)
		c.within(100*time.Millisecond, "the restarted node leads again", func() bool { return l.store.Status().IsLeader })
		time.Sleep(50 * time.Millisecond)
		var e earlyElections
		for _, m := range c.others(l) {
			e.watch(m)
		}
		term := l.store.Status().Term
		c.cutPulse(l.id, false)
		time.Sleep(3 * time.Second)
		for _, m := range c.others(l) {
			if beat, ok := m.store.links.hub.Latest(l.id); !ok || beat.Boot != l.boot {
				t.Errorf("%s does not know the leader's new boot number, want it to", m.id)
			}
		}
		if st := l.store.Status(); !st.IsLeader || st.Term != term || len(e.terms) > 0 {
			t.Errorf("the term went from %d to %d with crash elections %v, want the same term and leader, and no election",
				term, st.Term, e.terms)
		}
	})
}

// TestWritesSurviveCrashOfEveryNewLeader runs five nodes under load and kills each leader as soon as it is elected.
func TestWritesSurviveCrashOfEveryNewLeader(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	synctest.Test(t, func(t *testing.T) {
		c := newGroup(t, 5)
		defer c.stopAll()
		c.net.SetDelay(time.Millisecond)
		c.leader("")
		time.Sleep(2 * time.Second)
		var e earlyElections
		var all []*member
		for _, i := range c.ids {
			all = append(all, c.nodes[i])
			e.watch(c.nodes[i])
		}
		w := c.write(testtier.Size(2, 5), all, testtier.Size(150*time.Millisecond, 20*time.Millisecond))
		began, kills := time.Now(), 0
		for ; time.Since(began) < testtier.Size(15*time.Second, 35*time.Second); kills++ {
			l := c.leader("")
			time.Sleep(300 * time.Millisecond)
			c.crash(l.id)
			time.Sleep(200 * time.Millisecond)
			c.start(l.id)
			e.watch(l)
		}
		time.Sleep(3 * time.Second)
		w.end()
		c.agree()
		t.Logf("%d kills, %d elections by detection, the others by timeouts", kills, len(e.at))
		// A restart resets a node's limit on crash statements (crash.Damping), but one node is never a majority.
		if kills < testtier.Size(6, 15) || len(e.at) < 1 {
			t.Fatalf("%d kills and %d crash elections, want at least %d and 1", kills, len(e.at), testtier.Size(6, 15))
		}
		// Two elections may be close together, because nodes that restarted after the first one have forgotten their limit.
		if most := 3 * int(1+time.Since(began)/crash.Damping); len(e.at) > most {
			t.Errorf("crash detection started %d elections, want at most %d", len(e.at), most)
		}
	})
}

// TestSecondRankedVoterWinsIfFirstHasOlderLog grows the second-ranked voter's log after both have made their statements. The first
// starts an election and loses, and the second must then start its own.
func TestSecondRankedVoterWinsIfFirstHasOlderLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, l := settled(t, 3)
		defer c.stopAll()
		first, second := c.others(l)[0], c.others(l)[1] // with equal logs, the voters rank in this order
		var e earlyElections
		e.watch(first)
		e.watch(second)
		c.muteRaft(first.id)
		term, began := l.store.Status().Term, time.Now()
		second.store.crashStated(first.id, l.id, term, first.store.pulseState())
		second.store.crash.Restarted(l.id)
		_, err := l.store.Propose(t.Context(), put("row"))
		testkit.OK(t, err)
		c.muteRaft(l.id)
		c.unmute(first.id)
		if a, b := first.store.logEnd(), second.store.logEnd(); a.Index >= b.Index {
			t.Fatalf("the logs end at %v and %v, want the first to be shorter", a, b)
		}
		c.stand(first)
		c.within(200*time.Millisecond, "the second-ranked voter leads", func() bool { return second.store.Status().IsLeader })
		if took := time.Since(began); took < 50*time.Millisecond {
			t.Errorf("the second-ranked voter won after %v, want it to wait at least 50ms for the first", took)
		}
		if len(e.terms) != 2 {
			t.Errorf("terms %v, want one that is lost and one that is won", e.terms)
		}
		if v, err := second.store.ReadHere(t.Context()); err != nil || v.Secret("row") == nil {
			t.Errorf("ReadHere on the new leader: error %v, want a view with the acknowledged write", err)
		}
		c.unmute(l.id)
		c.agree()
	})
}
