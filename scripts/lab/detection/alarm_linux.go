package detection

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/ushercluster/usher/scripts/cluster"
	"github.com/ushercluster/usher/scripts/lab/fault"
	"github.com/ushercluster/usher/scripts/lab/world"
)

const (
	quotaPercent = 50 // of one core, for each agent
	slowSync     = 100 * time.Millisecond
	alarmWriters = 96              // enough to exhaust the CPU quota
	slowTry      = 3 * time.Second // for a write to slow disks
)

// The conditions under which false alarms are counted.
const (
	underQuota = "quota"
	slowDisks  = "slow disks"
)

// alarm holds the results of a period of write load in which no node failed.
type alarm struct {
	how
	what      string
	lasted    time.Duration
	elections int    // elections that produced a leader
	terms     uint64 // all new terms, including those without a leader
	acked     int
	gap       time.Duration // the longest time without an acknowledged write
	bites     string        // evidence that the slowdown took effect
}

// falseAlarms counts elections while all nodes are slow but none has failed.
func (c *stage) falseAlarms(ctx context.Context) error {
	for _, s := range []struct {
		what  string
		begin func(context.Context) (end func() (string, error), err error)
	}{{underQuota, c.quotas}, {slowDisks, c.slow}} {
		if err := c.w.Whole(ctx, wholeWithin); err != nil {
			return err
		}
		c.work(alarmWriters, slowTry)
		end, err := s.begin(ctx)
		if errors.Is(err, fault.ErrSkipped) || errors.Is(err, world.ErrNoQuota) {
			c.m.skip("false alarms, "+s.what, err)
			c.work(writers, cluster.TryTimeout)
			continue
		}
		if err != nil {
			return fmt.Errorf("%s: %w", s.what, err)
		}
		a, err := c.watch(ctx)
		bites, ended := end()
		c.work(writers, cluster.TryTimeout)
		if err := errors.Join(err, ended); err != nil {
			return fmt.Errorf("%s: %w", s.what, err)
		}
		a.how, a.what, a.bites = c.cfg.how, s.what, bites
		c.m.alarms = append(c.m.alarms, a)
		c.m.Say("  %s for %s: %d elections, %d terms, %d writes, none for %s; %s", a.what, c.m.stretch, a.elections, a.terms, a.acked, a.gap, a.bites)
	}
	return nil
}

// watch observes the cluster for the --stretch duration.
func (c *stage) watch(ctx context.Context) (alarm, error) {
	before, err := c.term(ctx)
	if err != nil {
		return alarm{}, err
	}
	began := time.Now()
	if err := cluster.Sleep(ctx, c.m.stretch); err != nil {
		return alarm{}, err
	}
	span := c.load.Since(began)
	e, err := c.elections(began)
	if err != nil {
		return alarm{}, err
	}
	after, err := c.term(ctx)
	return alarm{lasted: time.Since(began), elections: e.All, terms: after - before, acked: len(span.Acks), gap: span.Gap()}, err
}

// work restarts the load on all nodes, with the given number of writers and timeout.
func (c *stage) work(writers int, patience time.Duration) {
	c.load.Stop()
	c.load.Avoid(-1)
	c.load.Patience(patience)
	c.load.Start(writers)
}

// term returns the highest Raft term among the nodes.
func (c *stage) term(ctx context.Context) (highest uint64, err error) {
	err = cluster.Until(ctx, 30*time.Second, "all nodes say their term", func(ctx context.Context) error {
		for _, n := range c.w.Nodes {
			t, err := n.Term(ctx)
			if err != nil {
				return err
			}
			highest = max(highest, t)
		}
		return nil
	})
	return highest, err
}

// quotas leaves each agent half a core.
func (c *stage) quotas(context.Context) (func() (string, error), error) {
	before, err := c.throttled(quotaPercent)
	return func() (string, error) {
		after, err := c.throttled(0)
		var times []string
		for i := range before {
			times = append(times, fmt.Sprint(after[i]-before[i]))
		}
		return "the agents were throttled " + strings.Join(times, ", ") + " times", err
	}, err
}

// throttled sets every agent's CPU quota, and returns how often each has been throttled so far.
func (c *stage) throttled(percent int) ([]int, error) {
	out := make([]int, len(c.w.Nodes))
	for i, n := range c.w.Nodes {
		if err := n.Quota(percent); err != nil {
			return out, err
		}
		var err error
		if out[i], err = n.Throttled(); err != nil {
			return out, err
		}
	}
	return out, nil
}

// slow delays every agent's disk syncs.
func (c *stage) slow(ctx context.Context) (func() (string, error), error) {
	var faults []fault.Fault
	end := func() (string, error) {
		var errs error
		for _, f := range faults {
			errs = errors.Join(errs, heal(ctx, f))
		}
		return fmt.Sprintf("syncs of each agent were seen to wait %s longer", slowSync), errs
	}
	for _, n := range c.w.Nodes {
		f := fault.Slow(c.env("slow-disk", n), slowSync)
		faults = append(faults, f)
		err := f.Healthy(ctx)
		if err == nil {
			err = f.Inject(ctx)
		}
		if err == nil {
			err = f.Bites(ctx)
		}
		if err != nil {
			_, ended := end()
			return nil, errors.Join(err, ended)
		}
	}
	return end, nil
}
