//go:build linux

package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/scripts/cluster"
	"github.com/ushercluster/usher/scripts/report"
)

// footprint measures what one idle agent costs a machine: memory, processor time, the size of its binary, and
// how long a restarted node takes until it knows a leader.
func footprint(ctx context.Context, args []string, out, progress io.Writer) error {
	var idle time.Duration
	var restarts int
	r, err := report.Parse(ctx, "footprint", args, out, progress, func(f *flag.FlagSet) {
		f.DurationVar(&idle, "idle", 20*time.Second, "how long the agent idles while it is measured")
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
	var processor, resident float64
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
		if resident, err = memory(c.Agents[0].PID(), "VmRSS"); err != nil {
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
	return r.Finish(nil, nil,
		report.Goal{Name: "memory (RSS), idle", Value: resident / 1e6, Limit: 50, Unit: " MB"},
		report.Goal{Name: "processor, idle", Value: processor, Limit: 1, Unit: " %", Note: fmt.Sprintf("of one core, over %s", idle)},
		report.Goal{Name: "binary", Value: float64(binary.Size()) / 1e6, Limit: 30, Unit: " MB", Note: "built with -trimpath -ldflags=\"-s -w\""},
		report.Goal{Name: "restart until a leader is known", Value: report.Median(took), Limit: 1, Unit: " s", Note: fmt.Sprintf("median of %d", restarts)},
	)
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
