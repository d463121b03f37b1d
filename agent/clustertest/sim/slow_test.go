package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/cluster/consensus"
)

// TestSlow stalls all nodes for minutes, as an overcommitted host does, and checks progress in addition to the guarantees of TestRaft.
func TestSlow(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	t.Parallel()
	seeds(t, testtier.Size(4, 100), func(t *testing.T, seed uint64) {
		r := newRaftRun(t, seed, "slow")
		defer r.close()
		r.open(3 + 2*int(seed%2))
		r.playSlowly([]time.Duration{800 * time.Millisecond, 1500 * time.Millisecond}[seed/2%2])
		r.heal()
		r.verify()
	})
}

const (
	runsFor    = 150 * time.Millisecond    // how long a node runs between two stalls
	adaptsIn   = 4 * consensus.MaxElection // the first stalls may cause elections
	slowPeriod = 2 * time.Minute
)

// playSlowly runs the clients while every node stalls, and requires that 29 of 30 further writes and reads succeed.
func (r *raftRun) playSlowly(mean time.Duration) {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(r.ctx)
	defer cancel()
	r.begin()
	r.log("all nodes stall for %v at a time", mean)
	r.inject.stallAll(mean, randomFor(r.seed, "stalls"))
	defer r.inject.endStalls()
	for i := range 4 * clients { // Each operation takes seconds, so a meaningful history needs more clients.
		c := &client{run: r, i: i, rng: randomFor(r.seed, fmt.Sprintf("client %d", i))}
		wg.Go(func() { c.work(ctx) })
	}
	time.Sleep(adaptsIn)
	const count = int(slowPeriod / time.Second)
	var probes sync.WaitGroup
	failed := make(chan error, 2*count)
	for i := range count {
		l := r.nodes[i%len(r.nodes)].live.Load()
		c := &client{run: r, i: 4 * clients, rng: randomFor(r.seed, fmt.Sprintf("probe %d", i))}
		probes.Go(func() {
			_, err := l.store.Apply(ctx, c.proposal(l, "s1"))
			if _, decided := refusal(err); err != nil && !decided {
				failed <- err
			}
		})
		probes.Go(func() {
			if _, err := l.store.Read(ctx); err != nil {
				failed <- err
			}
		})
		time.Sleep(time.Second)
	}
	probes.Wait()
	if n := len(failed); n > cap(failed)/30 {
		r.fail("%d of %d writes and reads failed during stalls of %v, want at most one in 30; the first: %v", n, cap(failed), mean, <-failed)
	}
}

// stallAll makes each host alternate between running for runsFor and stalling for 0.5 to 1.5 times mean. Fake time cannot stop a
// process, so a stall holds back what the host sends and receives. Its timers keep running, and give it no sign of the stall.
func (j *injector) stallAll(mean time.Duration, rng *rand.Rand) {
	wakes := make([][]time.Time, len(j.hosts))
	for i := range wakes {
		for at := time.Now(); time.Until(at) < 10*time.Minute; at = at.Add(runsFor + mean/2 + time.Duration(rng.Int64N(int64(mean)))) {
			wakes[i] = append(wakes[i], at)
		}
	}
	nextRun := func(host int, from time.Time) time.Time {
		for _, at := range wakes[host] {
			if at.After(from) {
				return at
			}
			if from.Sub(at) < runsFor {
				break
			}
		}
		return from
	}
	for _, w := range j.pairs(all, all) {
		j.net.SetLate(j.hosts[w.from], j.hosts[w.to], func() time.Duration { return time.Until(nextRun(w.to, nextRun(w.from, time.Now()))) })
	}
}

// endStalls undoes stallAll.
func (j *injector) endStalls() {
	for _, w := range j.pairs(all, all) {
		j.net.SetLate(j.hosts[w.from], j.hosts[w.to], nil)
	}
}
