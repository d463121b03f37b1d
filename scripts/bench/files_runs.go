//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/shirou/gopsutil/v4/process"

	"github.com/ushercluster/usher/scripts/kit/cluster"
	"github.com/ushercluster/usher/scripts/kit/report"
)

// runCost is what the agent has used.
type runCost struct{ mib, seconds float64 }

// repeatedRuns compares the cost of a run that adds one line beside 200 MiB of declared files, and beside 2,000 MiB.
func repeatedRuns(ctx context.Context, r *report.Run, runs int) (facts []string, _ []report.Goal, _ error) {
	dir, err := os.MkdirTemp("", "usher-task")
	if err != nil {
		return nil, nil, err
	}
	defer os.RemoveAll(dir)
	script := filepath.Join(dir, "add.sh")
	var costs [2]runCost
	for i, megabytes := range []int{200, 2000} {
		cfg := cluster.Config{Binary: r.Binary, Nodes: 1, Engines: []string{"builtin"}, Libraries: true}
		cfg.Flags = []string{"--program", "add=/bin/sh " + script}
		err := onCluster(ctx, cfg, func(c *cluster.Cluster) (err error) {
			costs[i], err = runBeside(ctx, c, script, megabytes, runs)
			return err
		})
		if err != nil {
			return nil, nil, fmt.Errorf("run a task beside %d MiB: %w", megabytes, err)
		}
		facts = append(facts, fmt.Sprintf("a repeated run beside %d MiB writes %.2f MiB, processor %.3f s", megabytes, costs[i].mib,
			costs[i].seconds))
	}
	const name = "a repeated run beside 2,000 MiB, of that beside 200 MiB: "
	return facts, []report.Goal{
		{Name: name + "bytes written", Value: costs[1].mib / costs[0].mib, Limit: 1.5},
		{Name: name + "processor time", Value: costs[1].seconds / costs[0].seconds, Limit: 1.5},
	}, nil
}

// runBeside returns the mean cost of the runs after the first, in a library with files of 20 MiB.
func runBeside(ctx context.Context, c *cluster.Cluster, script string, megabytes, runs int) (none runCost, _ error) {
	a := c.Agents[0]
	b := &transferHosts{c: c, dir: a.Top()}
	if err := errors.Join(b.open(ctx), b.make(fileWork{count: megabytes / 20, size: 20 << 20})); err != nil {
		return none, err
	}
	if err := os.WriteFile(script, fmt.Appendf(nil, "date >>%q\n", b.folders[0]+"/archive/lines"), 0o600); err != nil {
		return none, err
	}
	usher := func(commands ...[]string) (runCost, error) {
		for _, args := range commands {
			if out, err := a.Usher(ctx, args...); err != nil || out.Status != 0 {
				return none, errors.Join(err, fmt.Errorf("%s: %s%s", out.Line, out.Out, out.Err))
			}
		}
		return costSoFar(ctx, a.PID())
	}
	run := []string{"task", "run", "add", "--wait"}
	before, err := usher(
		[]string{"file", "put", b.path("source"), library + "/archive"},
		[]string{"task", "add", "add", "--program", "add", "--every", "24h", "--writes", library + "/archive"},
		run,
	)
	if err != nil {
		return none, err
	}
	after, err := usher(slices.Repeat([][]string{run}, runs)...)
	return runCost{(after.mib - before.mib) / float64(runs), (after.seconds - before.seconds) / float64(runs)}, err
}

func costSoFar(ctx context.Context, pid int) (runCost, error) {
	counters, err := (&process.Process{Pid: int32(pid)}).IOCountersWithContext(ctx)
	if err != nil {
		return runCost{}, err
	}
	cpu, err := cluster.CPUTime(ctx, pid)
	return runCost{float64(counters.DiskWriteBytes) / (1 << 20), cpu.Seconds()}, err
}
