package detection

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/scripts/cluster"
	"github.com/ushercluster/usher/scripts/lab/fault"
	"github.com/ushercluster/usher/scripts/lab/history"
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
			err = f.Verify(ctx)
		}
		if err != nil {
			_, ended := end()
			return nil, errors.Join(err, ended)
		}
	}
	return end, nil
}

// crashes holds the results of a crash loop.
type crashes struct {
	what     string
	nodes    int
	kills    int
	all      int // elections that produced a leader
	detected int // elections triggered by crash detection
	most     int // the most such elections within 10 s
	acked    int
	gap      time.Duration // the longest time without an acknowledged write
}

// crashLoop repeatedly kills and restarts the current leader, or the initial leader if same is set.
func (c *stage) crashLoop(ctx context.Context, same bool) error {
	leader, err := c.ready(ctx)
	if err != nil {
		return err
	}
	r := crashes{what: "the current leader", nodes: c.cfg.nodes}
	var victim *world.Node
	if same {
		r.what, victim = "always the same one", leader
	} else {
		c.load.Avoid(-1)
	}
	e := c.env("crash-loop", victim)
	e.Lost = func(*world.Node, history.LossKind) { r.kills++ } // no race: one goroutine calls it, and Heal waits for that goroutine
	f, err := fault.Open(e)
	if err != nil {
		return err
	}
	began := time.Now()
	err = c.during(ctx, f)
	if err != nil {
		return err
	}
	span := c.load.Since(began)
	c.load.Pause(true)
	if err := c.w.Whole(ctx, wholeWithin); err != nil {
		return err
	}
	found, err := c.elections(began)
	if err != nil {
		return err
	}
	r.all, r.detected, r.most = found.All, len(found.Detected), mostWithin(found.Detected, damping)
	r.acked, r.gap = len(span.Acks), span.Gap()
	c.m.loops = append(c.m.loops, r)
	c.m.Say("  %s: %d kills, %d elections, %d by detection, at most %d within %s, no write for %s", r.what, r.kills, r.all, r.detected, r.most, damping, r.gap)
	return nil
}

// during injects a fault for the --stretch duration.
func (c *stage) during(ctx context.Context, f fault.Fault) error {
	err := f.Healthy(ctx)
	if err == nil {
		err = f.Inject(ctx)
	}
	if err == nil {
		err = f.Verify(ctx)
	}
	if err == nil {
		err = cluster.Sleep(ctx, c.m.stretch)
	}
	if e := heal(ctx, f); err == nil && e != nil {
		err = fmt.Errorf("heal: %w", e)
	}
	return err
}

// damping is the minimum time between two elections that a node triggers through crash detection.
const damping = 10 * time.Second

// elections summarizes the leadership events in the logs.
type elections struct {
	All      int         // number of terms that had a leader
	Detected []time.Time // sorted times at which a majority reported a leader as crashed
}

// electionsOf counts the elections after the given time. Each term's crash is counted once.
func electionsOf(lines []world.Line, voters int, after time.Time) elections {
	lines = slices.Clone(lines)
	slices.SortStableFunc(lines, func(a, b world.Line) int { return a.At.Compare(b.At) })
	led, said := map[uint64]bool{}, map[uint64]map[string]bool{}
	var e elections
	for _, l := range lines {
		switch {
		case l.At.Before(after):
		case l.Message == world.Leads && !led[l.Term]:
			led[l.Term] = true
			e.All++
		case l.Message == world.Gone && !said[l.Term][l.Node]:
			if said[l.Term] == nil {
				said[l.Term] = map[string]bool{}
			}
			said[l.Term][l.Node] = true
			if len(said[l.Term]) == voters/2+1 {
				e.Detected = append(e.Detected, l.At)
			}
		}
	}
	return e
}

// mostWithin returns the largest number of the sorted times that fall within any window of length d.
func mostWithin(times []time.Time, d time.Duration) int {
	most := 0
	for i, first := range times {
		n := 1
		for _, t := range times[i+1:] {
			if t.Sub(first) < d {
				n++
			}
		}
		most = max(most, n)
	}
	return most
}
