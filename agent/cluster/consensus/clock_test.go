package consensus

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/cluster/consensus/pulse"
	"github.com/ushercluster/usher/fsm/peer"
)

// TestChooseTimeFollowsMajorityOfClocks checks the table in docs/adr/0031. Clocks are given as offsets from the extrapolated time.
func TestChooseTimeFollowsMajorityOfClocks(t *testing.T) {
	s, m, h := time.Second, time.Minute, time.Hour
	steady, started := true, false
	for _, c := range []struct {
		name   string
		own    time.Duration
		others []time.Duration
		steady bool
		since  time.Duration
		want   time.Duration
	}{
		{"alone, right", s, nil, steady, h, s},
		{"alone, leapt", 2 * h, nil, steady, 59 * s, 0},
		{"alone, leapt a minute ago", 2 * h, nil, steady, m, 2 * h},
		{"alone, back", -2 * h, nil, steady, 59 * s, 0},
		{"alone, back a minute ago", -2 * h, nil, steady, m, -2 * h},
		{"alone, was off for a day", 24 * h, nil, started, 0, 24 * h},
		{"alone, behind its state after a start", -24 * h, nil, started, 0, 0},

		{"two, right", s, []time.Duration{0}, steady, h, s},
		{"two, ours leapt", 2 * h, []time.Duration{0}, steady, h, 0},
		{"two, the other one leapt", 0, []time.Duration{2 * h}, steady, h, 0},
		{"two, both leapt", 8 * h, []time.Duration{8*h + s}, steady, 0, 8 * h},
		{"two that disagree", 2 * h, []time.Duration{-m}, steady, h, 0},
		{"two that disagree after a start", 3 * h, []time.Duration{m}, started, 0, m},
		{"two after a start, one behind the state", -h, []time.Duration{3 * m}, started, 0, 3 * m},
		{"two after a start, both behind the state", -h, []time.Duration{-3 * h}, started, h, 0},

		{"three, ours leapt", 2 * h, []time.Duration{0, s}, steady, h, s},
		{"three, two leapt", 0, []time.Duration{m, m}, steady, h, m},
		{"three, all leapt", 8 * h, []time.Duration{8 * h, 8 * h}, steady, 0, 8 * h},
		{"three that disagree", m, []time.Duration{0, 9 * m}, steady, h, 0},
		{"three that all leapt elsewhere", m, []time.Duration{5 * m, 9 * m}, steady, h, 0},
		{"five, two are right", 3 * m, []time.Duration{0, 0, 5 * m, -9 * m}, steady, h, 0},
		{"five, three are back", 0, []time.Duration{-m, -m, -m, 0}, steady, h, -m},
	} {
		if got := chooseTime(clocks{own: c.own, others: c.others, steady: c.steady, since: c.since}); got != c.want {
			t.Errorf("%s: chooseTime = %v, want %v", c.name, got, c.want)
		}
	}
}

func TestPeerClockOffsetIsCorrectedWhenLocalClockIsSet(t *testing.T) {
	s := time.Second
	for _, c := range []struct {
		name                        string
		ahead, passed, byWall, want time.Duration
	}{
		{"nothing happened", 3 * s, s, s, 3 * s},
		{"ours was set forward", 0, s, 41 * s, -40 * s},
		{"ours was set back", 0, s, -39 * s, 40 * s},
		{"ours was set right", 40 * s, s, 41 * s, 0},
	} {
		if got := aheadAfter(c.ahead, c.passed, c.byWall); got != c.want {
			t.Errorf("%s: aheadAfter = %v, want %v", c.name, got, c.want)
		}
	}
	received := time.Now()
	b := pulse.Beat{Received: received, Ahead: 3 * s}
	if got := aheadNow(b, received.Add(s)); got != 3*s {
		t.Errorf("aheadNow a second later = %v, want 3s", got)
	}
	b.Received = received.Round(0) // without a monotonic reading
	if got := aheadNow(b, received.Add(s)); got != 3*s {
		t.Errorf("aheadNow without a monotonic reading = %v, want 3s", got)
	}
}

func TestPeerClocksAreMeasuredOncePerInterval(t *testing.T) {
	s := time.Second
	looks, found := 0, 3*s
	var l clockCache
	look := func() map[peer.ID]time.Duration {
		looks++
		if found == 0 {
			return nil
		}
		return map[peer.ID]time.Duration{"a": found}
	}
	began := time.Now()
	wall := began.Round(0)
	for _, c := range []struct {
		name  string
		now   time.Time
		found time.Duration
		want  time.Duration
		looks int
	}{
		{"the first", began, 3 * s, 3 * s, 1},
		{"at once", began, 9 * s, 3 * s, 1},
		{"within the beat", began.Add(s - 1), 9 * s, 3 * s, 1},
		{"the next beat", began.Add(s), 9 * s, 9 * s, 2},
		{"within that", began.Add(s + s/2), 0, 9 * s, 2},
		{"nothing is known", began.Add(2 * s), 0, 0, 3},
		{"our clock was set back", wall.Add(-3600 * s), 5 * s, 5 * s, 4},
		{"our clock was set forward", wall.Add(40 * s), 6 * s, 6 * s, 5},
	} {
		found = c.found
		if got, ok := l.get(c.now, look)["a"]; got != c.want || ok != (c.want != 0) || looks != c.looks {
			t.Errorf("%s: get = %v, %v after %d measurements, want %v after %d", c.name, got, ok, looks, c.want, c.looks)
		}
	}
}

// stampedBy writes a row on a member and returns the row's timestamp.
func stampedBy(t *testing.T, m *member, name string) time.Time {
	t.Helper()
	_, err := m.store.Propose(t.Context(), put(name))
	testkit.OK(t, err)
	return m.store.View().At()
}

func TestLeaderWithWrongClockUsesClusterTime(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for _, off := range []time.Duration{5 * time.Second, -5 * time.Second, 40 * time.Second, -time.Hour} {
		t.Run(off.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newTrio(t)
				defer c.stopAll()
				l := c.leader("")
				time.Sleep(2 * time.Second)
				before := stampedBy(t, l, "before")
				l.ahead.Store(int64(off)) // set the clock while the node is leader
				time.Sleep(2 * time.Second)
				if d := time.Since(stampedBy(t, l, "row")); d.Abs() > clockTolerance {
					t.Errorf("the row was stamped %v ago, want within clockTolerance", d)
				}
				if !l.store.View().At().After(before) {
					t.Error("the state's time is not later than before the write, want it to advance")
				}
				if st := l.store.Status(); !st.IsLeader {
					t.Error("the node is no longer leader, want it to finish its term")
				}
			})
		})
	}
}

// TestSmallClockOffsetIsUsedButNeverReversesTime checks that a leader with a small offset uses its own clock, but that the state's
// time never goes backward.
func TestSmallClockOffsetIsUsedButNeverReversesTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		l := c.leader("")
		l.ahead.Store(int64(1500 * time.Millisecond))
		time.Sleep(2 * time.Second)
		first := stampedBy(t, l, "first")
		if d := time.Until(first); d != 1500*time.Millisecond {
			t.Errorf("the row was stamped %v ahead, want 1.5s, as on the leader's clock", d)
		}
		l.ahead.Store(0)
		time.Sleep(time.Second)
		if second := stampedBy(t, l, "second"); second.Before(first) {
			t.Errorf("time went back by %v, want it never to", first.Sub(second))
		}
	})
}

// TestClockJumpWithoutMajorityIsIgnored checks that the extrapolated time is used when one of only two known clocks jumps.
func TestClockJumpWithoutMajorityIsIgnored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newGroup(t, 5)
		defer c.stopAll()
		l := c.leader("")
		time.Sleep(2 * time.Second)
		for _, m := range c.others(l)[:3] {
			c.net.Cut(c.hosts[l.id], c.hosts[m.id])
		}
		time.Sleep(clockFresh + time.Second)
		l.ahead.Store(int64(10 * time.Second))
		time.Sleep(2 * time.Second)
		if d := time.Until(l.store.Now()); d.Abs() > clockTolerance {
			t.Errorf("Now() is %v ahead, want within clockTolerance", d)
		}
		c.net.HealAll()
	})
}

// TestNewLeaderWithVeryWrongClockStepsDown elects nodes whose clocks are 40 s off: one of three, and two of five, which must not pass
// leadership to each other. Stepping down may take one extra term and a few 2 ms round trips.
func TestNewLeaderWithVeryWrongClockStepsDown(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for _, n := range []int{3, 5} {
		synctest.Test(t, func(t *testing.T) {
			c := newGroup(t, n)
			defer c.stopAll()
			c.net.SetDelay(time.Millisecond)
			time.Sleep(2 * time.Second)
			// Make the last node the leader, because the other nodes are preferred as successors.
			l := c.nodes[c.ids[n-1]]
			if old := c.leader(""); old != l {
				testkit.OK(t, old.store.Handover(t.Context(), l.id))
			}
			bad := c.others(l)[:n/2]
			for _, m := range bad {
				m.ahead.Store(int64(40 * time.Second))
			}
			time.Sleep(3 * time.Second)
			for k := range 6 {
				term := c.leader("").store.Status().Term
				stands := bad[k%len(bad)]
				c.stand(stands)
				good := func() bool {
					for _, m := range bad {
						if m != stands && m.store.Status().IsLeader {
							t.Fatal("leadership passed to another node with a wrong clock, want a node with a correct one")
						}
					}
					st := l.store.Status()
					return st.Leader != "" && c.nodes[st.Leader].ahead.Load() == 0 && st.Term == term+2
				}
				c.within(50*time.Millisecond, "a node with a good clock leads in the next term", good)
				_, err := l.store.Apply(t.Context(), put(fmt.Sprintf("row-%d", k)))
				testkit.OK(t, err)
				time.Sleep(2 * time.Second)
				if !good() {
					t.Errorf("%s leads in term %d, want a node with a correct clock two terms after %d",
						l.store.Status().Leader, l.store.Status().Term, term)
				}
			}
			for _, m := range c.others(nil) {
				if d := time.Until(m.store.View().At()); d > clockTolerance {
					t.Errorf("%s: the state's time is %v ahead, want within clockTolerance", m.id, d)
				}
			}
		})
	}
}

// TestSlowClockDriftIsNotAJump checks that slow drift never counts as a jump. On Windows and macOS, the monotonic clock is not
// corrected like the wall clock, so the two drift apart.
func TestSlowClockDriftIsNotAJump(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for _, n := range []int{1, 3} {
		synctest.Test(t, func(t *testing.T) {
			c := newGroup(t, n)
			defer c.stopAll()
			l := c.leader("")
			stampedBy(t, l, "first")
			for range 10 {
				time.Sleep(20 * time.Second)
				for _, m := range c.others(nil) {
					m.ahead.Add(int64(500 * time.Millisecond))
				}
			}
			time.Sleep(2 * time.Second)
			if now := l.store.readClocks(); now.jumped() {
				t.Errorf("%d nodes: readClocks found a jump of %v, want none", n, now.time.Sub(now.extrapolated))
			}
		})
	}
}

// TestDriftingLeaderClockIsNotFollowed checks that neither of two clocks is followed while they disagree.
func TestDriftingLeaderClockIsNotFollowed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newGroup(t, 2)
		defer c.stopAll()
		l := c.leader("")
		stampedBy(t, l, "first")
		for range 20 {
			time.Sleep(10 * time.Second)
			l.ahead.Add(int64(500 * time.Millisecond))
		}
		time.Sleep(2 * time.Second)
		if d := time.Until(stampedBy(t, l, "last")); d.Abs() > 2*clockTolerance {
			t.Errorf("the row was stamped %v ahead, want within twice clockTolerance", d)
		}
	})
}
