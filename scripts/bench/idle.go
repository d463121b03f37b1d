//go:build linux

package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/scripts/kit/cluster"
	"github.com/ushercluster/usher/scripts/kit/report"
)

// idleCluster measures the leader's CPU use in an idle cluster of three agents with one engine each: first without tasks, then with
// thousands that are not due. It uses the mean of the rounds, so that occasional work is included.
func idleCluster(ctx context.Context, args []string, out, progress io.Writer) error {
	var tasks, rounds int
	var d time.Duration
	var against string
	r, err := report.Parse(ctx, "idle", args, out, progress, func(f *flag.FlagSet) {
		f.IntVar(&tasks, "tasks", 10_000, "how many tasks there are, at most 10000")
		f.IntVar(&rounds, "rounds", 5, "number of rounds")
		f.StringVar(&against, "against", "", "another usher binary to measure at the same time")
		f.DurationVar(&d, "time", 10*time.Second, "how long each measurement takes")
	})
	if err != nil {
		return err
	}
	if rounds < 1 || tasks < 1 || d <= 0 {
		return fmt.Errorf("%w: give numbers above 0", report.ErrUsage)
	}
	var ours, theirs idling
	var failed error
	var beside sync.WaitGroup
	if against != "" {
		beside.Go(func() { theirs, failed = idlingOf(ctx, r, against, tasks, rounds, d) })
	}
	ours, err = idlingOf(ctx, r, r.Binary, tasks, rounds, d)
	beside.Wait()
	if err := errors.Join(err, failed); err != nil {
		return err
	}
	with := fmt.Sprintf("%d tasks, none due", tasks)
	t := report.Table{Left: 1, Head: []string{"the leader, % of a core", "median", "least", "most"},
		Rows: [][]string{spread("no task", "%.2f", ours.bare), spread(with, "%.2f", ours.planted)}}
	goals := []report.Goal{
		{Name: "idle leader, no task", Value: mean(ours.bare), Limit: 1.5, Unit: " %", Note: "of a core, over all rounds"},
		{Name: "idle leader, " + with, Value: mean(ours.planted), Limit: 2, Unit: " %", Note: "of a core, over all rounds"},
	}
	if against != "" {
		t.Rows = append(t.Rows, spread("no task, the other build", "%.2f", theirs.bare),
			spread(with+", the other build", "%.2f", theirs.planted))
		for i, all := range [][]float64{theirs.bare, theirs.planted} {
			goals[i].Note += fmt.Sprintf("; %.2f of the other build's", goals[i].Value/mean(all))
		}
	}
	return r.Finish([]string{fmt.Sprintf("3 nodes; %d rounds of %s", rounds, d)}, []report.Table{t}, goals...)
}

// forming is how long a new cluster stays busy promoting voters, distributing keys and monitoring new members.
const forming = 15 * time.Second

// idling holds the leader's CPU use in each round, in percent of a core, without and with tasks.
type idling struct{ bare, planted []float64 }

func idlingOf(ctx context.Context, r *report.Run, binary string, tasks, rounds int, d time.Duration) (out idling, err error) {
	cfg := cluster.Config{Binary: binary, Nodes: 3, Engines: slices.Repeat([]string{"builtin"}, 3)}
	err = onCluster(ctx, cfg, func(c *cluster.Cluster) (err error) {
		p := &planner{Cluster: c}
		if p.at, err = c.Leader(ctx); err != nil {
			return err
		}
		r.Say("%s without tasks", filepath.Base(binary))
		if out.bare, err = p.restInRounds(ctx, forming, rounds, d); err != nil {
			return err
		}
		r.Say("%s with %d tasks", filepath.Base(binary), tasks)
		if err := p.putTasks(ctx, tasks, time.Now().Add(far)); err != nil {
			return err
		}
		out.planted, err = p.restInRounds(ctx, idleSettle, rounds, d)
		return err
	})
	return out, err
}

// restInRounds waits for settle, and then returns the central node's CPU use in each round, in percent of a core.
func (p *planner) restInRounds(ctx context.Context, settle time.Duration, rounds int, d time.Duration) ([]float64, error) {
	central := []int{p.Agents[p.at].PID()}
	from, err := markAfter(ctx, settle, central)
	if err != nil {
		return nil, err
	}
	var all []float64
	for range rounds {
		to, err := markAfter(ctx, d, central)
		if err != nil {
			return nil, err
		}
		all = append(all, 100*(to.servers-from.servers).Seconds()/to.at.Sub(from.at).Seconds())
		from = to
	}
	if now, err := p.Leader(ctx); err != nil || now != p.at {
		return nil, errors.Join(errors.New("another node became the leader meanwhile"), err)
	}
	return all, nil
}

func mean(all []float64) (sum float64) {
	for _, f := range all {
		sum += f / float64(len(all))
	}
	return sum
}

// footprint measures what one idle agent costs a machine: memory, CPU time, the size of its binary, and
// how long a restarted node takes until it knows a leader. It also measures the memory of the agents in an idle cluster.
func footprint(ctx context.Context, args []string, out, progress io.Writer) error {
	var idle, formed time.Duration
	var restarts int
	r, err := report.Parse(ctx, "footprint", args, out, progress, func(f *flag.FlagSet) {
		f.DurationVar(&idle, "idle", 20*time.Second, "how long the agent idles while it is measured")
		f.DurationVar(&formed, "formed", time.Minute, "how long after a cluster has formed its memory is measured")
		f.IntVar(&restarts, "restarts", 5, "how often it is restarted")
	})
	if err != nil {
		return err
	}
	binary, err := os.Stat(r.Binary)
	if err != nil {
		return fmt.Errorf("stat the binary: %w", err)
	}
	var took []float64
	var processor, resident, private float64
	err = onCluster(ctx, cluster.Config{Binary: r.Binary, Nodes: 1, Engines: []string{"builtin"}}, func(c *cluster.Cluster) error {
		from, err := markAfter(ctx, 5*time.Second, c.PIDs())
		if err != nil {
			return err
		}
		to, err := markAfter(ctx, idle, c.PIDs())
		if err != nil {
			return err
		}
		processor = 100 * (to.servers - from.servers).Seconds() / to.at.Sub(from.at).Seconds()
		if resident, err = cluster.Memory(c.Agents[0].PID(), "VmRSS"); err != nil {
			return err
		}
		if private, err = cluster.Memory(c.Agents[0].PID(), "RssAnon"); err != nil {
			return err
		}
		for range restarts {
			d, err := restart(ctx, c.Agents[0])
			if err != nil {
				return err
			}
			took = append(took, d.Seconds())
		}
		return nil
	})
	if err != nil {
		return err
	}
	clustered, err := privateInCluster(ctx, r.Binary, formed)
	if err != nil {
		return err
	}
	return r.Finish(nil, nil,
		report.Goal{Name: "memory (RSS), idle", Value: resident / 1e6, Limit: 50, Unit: " MB"},
		report.Goal{Name: "private memory, idle", Value: private / 1e6, Limit: 20, Unit: " MB", Note: "without the pages of the binary"},
		report.Goal{Name: "private memory, idle cluster", Value: slices.Max(clustered), Limit: 15, Unit: " MB",
			Note: fmt.Sprintf("the most of %.1f, after %s", clustered, formed)},
		report.Goal{Name: "processor, idle", Value: processor, Limit: 1, Unit: " %", Note: fmt.Sprintf("of one core, over %s", idle)},
		report.Goal{Name: "binary", Value: float64(binary.Size()) / 1e6, Limit: 30, Unit: " MB",
			Note: "built with -trimpath -ldflags=\"-s -w\""},
		report.Goal{Name: "restart until a leader is known", Value: report.Median(took), Limit: 1, Unit: " s",
			Note: fmt.Sprintf("median of %d", restarts)},
	)
}

// privateInCluster returns the private memory in MB of three idle agents, some time after they have formed a cluster.
func privateInCluster(ctx context.Context, binary string, after time.Duration) (all []float64, err error) {
	cfg := cluster.Config{Binary: binary, Nodes: 3, Engines: slices.Repeat([]string{"builtin"}, 3)}
	err = onCluster(ctx, cfg, func(c *cluster.Cluster) error {
		if err := cadence.Sleep(ctx, after); err != nil {
			return err
		}
		for _, a := range c.Agents {
			private, err := cluster.Memory(a.PID(), "RssAnon")
			if err != nil {
				return err
			}
			all = append(all, private/1e6)
		}
		return nil
	})
	return all, err
}

// restart restarts the agent and returns the time from its start until it knows a leader.
func restart(ctx context.Context, a *cluster.Agent) (time.Duration, error) {
	if err := a.Stop(ctx); err != nil {
		return 0, err
	}
	began := time.Now()
	if err := a.Start(); err != nil {
		return 0, err
	}
	err := cluster.Until(ctx, 20*time.Second, "the agent knows a leader", func(ctx context.Context) error {
		s, err := a.Client.Status(ctx, api.Stale())
		if err == nil && (!s.Quorum || s.Central == nil) {
			err = errors.New("it knows none")
		}
		return err
	})
	return time.Since(began), err
}
