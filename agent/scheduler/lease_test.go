package scheduler

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestRunOutlivesALostQuorumOnlyOnANodeInEveryQuorum(t *testing.T) {
	for name, tt := range map[string]struct {
		atStart, later bool
		attempts       int
	}{
		"in every quorum":    {true, true, 1},
		"one of three":       {false, false, 2},
		"a third node joins": {true, false, 2},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				c := newClusterAt(t, 2, fsm.FeatureLevel)
				m := c.nodes[0]
				m.work = busyFor(10 * time.Minute)
				m.inEveryQuorum.Store(tt.atStart)
				c.put(one("sales"))
				c.lead(c.nodes[1])
				time.Sleep(5 * time.Second)
				c.rest()
				m.reach(false)
				m.inEveryQuorum.Store(tt.later)
				time.Sleep(5 * time.Minute)
				c.lead(c.nodes[1]) // The leader plans before the worker can renew.
				time.Sleep(5 * time.Second)
				m.reach(true)
				time.Sleep(20 * time.Minute)
				if o := c.only("sales"); o.State != fsm.OccurrenceSucceeded || o.Attempt != tt.attempts {
					t.Errorf("the run is %s after %d attempts, want a success after %d", o.State, o.Attempt, tt.attempts)
				}
				c.check()
			})
		})
	}
}

func TestRunSurvivesAMinuteWithoutAQuorum(t *testing.T) {
	for _, begins := range []time.Duration{1100 * time.Millisecond, 12 * time.Second, 19 * time.Second, 4*time.Minute + 30*time.Second} {
		bubble(t, func(t *testing.T) {
			c := newCluster(t, 3)
			c.nodes[0].work = busyFor(5 * time.Minute)
			c.put(one("sales"))
			c.lead(c.nodes[2])
			time.Sleep(begins)
			c.nodes[0].reach(false)
			time.Sleep(time.Minute)
			c.nodes[0].reach(true)
			time.Sleep(10 * time.Minute)
			if o := c.only("sales"); o.State != fsm.OccurrenceSucceeded || o.Attempt != 1 {
				t.Errorf("with an outage after %s, the run is %s at attempt %d, want a success at the first", begins, o.State, o.Attempt)
			}
			c.check()
		})
	}
}

// The cluster always has a quorum without the worker here, so any other belief is wrong, as after an unnoticed change of voters.
func TestNoRunOverlapsItselfWhateverNodesBelieveAboutTheQuorum(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	for seed := range testtier.Size[uint64](10, 300) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			bubble(t, func(t *testing.T) { simulateLeases(t, seed) })
		})
	}
}

// supervised is a program that works for d. Its context ends it only while its agent does not hang, and its lease ends it in any case.
func (m *member) supervised(ctx context.Context, j Job, d time.Duration) Outcome {
	var deadline atomic.Pointer[time.Time]
	j.Lease.Follow(func(at time.Time) { deadline.Store(&at) })
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(time.Second) {
		at := *deadline.Load()
		if ctx.Err() != nil && !m.hung.Load() || !at.IsZero() && time.Now().After(at) {
			return Outcome{Err: errors.New("killed")}
		}
	}
	return Outcome{}
}

// All links fail for up to a minute in the first second of each run. The new leader plans before the worker can report.
func TestOutageAtTheStartOfARunDoesNotRepeatIt(t *testing.T) {
	for seed := range testtier.Size[uint64](3, 100) {
		bubble(t, func(t *testing.T) {
			c, r := newCluster(t, 3), rand.New(rand.NewPCG(seed, 3))
			c.lagging = true
			launched := make(chan bool, 99)
			for _, m := range c.nodes {
				m.work = func(ctx context.Context, j Job) Outcome {
					launched <- true
					return m.supervised(ctx, j, time.Duration(2+j.Fence%5*20)*time.Second)
				}
			}
			c.put(every("mail", 5*time.Minute))
			c.lead(c.nodes[2])
			for range 10 {
				<-launched
				time.Sleep(time.Duration(r.IntN(1000)) * time.Millisecond)
				c.outage(time.Duration(30+r.IntN(31)) * time.Second)
			}
			time.Sleep(2 * time.Minute)
			for _, o := range c.occurrences("mail") {
				if o.State != fsm.OccurrenceSucceeded || o.Attempt != 1 {
					t.Errorf("seed %d: a run is %s at attempt %d, want a success at the first", seed, o.State, o.Attempt)
				}
			}
			c.check()
		})
	}
}

// outage cuts all links for d. The last node leads afterward.
func (c *cluster) outage(d time.Duration) {
	c.rest()
	for _, m := range c.nodes {
		m.reach(false)
	}
	time.Sleep(d)
	for _, m := range c.nodes {
		m.reach(true)
	}
	c.lead(c.nodes[len(c.nodes)-1])
}

func TestNewLeaderWaitsForAResultThatOutlastedItsLease(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 3)
		c.lagging, c.nodes[0].work = true, busyFor(5*time.Second)
		c.put(one("sales"))
		c.lead(c.nodes[2])
		time.Sleep(3 * time.Second)
		c.outage(5*time.Minute + 5*time.Second)
		time.Sleep(time.Minute)
		if o := c.only("sales"); o.State != fsm.OccurrenceSucceeded || o.Attempt != 1 {
			t.Errorf("the run is %s at attempt %d, want a success at the first", o.State, o.Attempt)
		}
	})
}

func simulateLeases(t *testing.T, seed uint64) {
	c := newCluster(t, 3)
	c.lagging = true
	r, faults := rand.New(rand.NewPCG(seed, 1)), rand.New(rand.NewPCG(seed, 2))
	var delayed []fsm.Command // renewals that their sender has given up, but that may still arrive
	c.fault = func(_ peer.ID, cmd fsm.Command) fault {
		f := either(faults, fault{}, fault{}, fault{}, fault{}, fault{delay: 4 * time.Second}, fault{lost: true}, fault{lostAck: true})
		if kind := fsm.KindOf(cmd); f.lost && (kind == fsm.KindExtendLease || kind == fsm.KindRenewOccurrence) {
			delayed = append(delayed, cmd)
		}
		return f
	}
	for _, m := range c.nodes {
		m.work = func(ctx context.Context, j Job) Outcome {
			defer time.Sleep(5 * time.Second) // A program may take this long to exit.
			return m.supervised(ctx, j, time.Duration(1+j.Fence%12)*time.Minute)
		}
	}
	c.put(every("sales", time.Minute))
	c.lead(c.nodes[2])
	for range 300 {
		m := c.nodes[r.IntN(2)]
		switch r.IntN(6) {
		case 0, 1:
			m.inEveryQuorum.Store(r.IntN(3) > 0)
		case 2, 3:
			isCut := r.IntN(2) == 0
			m.reach(!isCut)
			m.hung.Store(isCut && r.IntN(2) == 0)
		case 4:
			c.lead(either(r, m, c.nodes[2], c.nodes[2]))
		case 5:
			c.mu.Lock()
			arriving := delayed
			delayed = nil
			c.mu.Unlock()
			for _, cmd := range arriving {
				c.do(cmd)
			}
		}
		time.Sleep(time.Duration(r.IntN(20_000)) * time.Millisecond)
	}
	for _, m := range c.nodes {
		m.hung.Store(false)
	}
	c.close()
	time.Sleep(time.Minute)
	c.check()
}
