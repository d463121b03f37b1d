//go:build linux

package main

import (
	"context"
	"fmt"
	"os/exec"
	"syscall"
	"time"

	"github.com/ushercluster/usher/scripts/kit/cluster"
	"github.com/ushercluster/usher/scripts/kit/report"
)

const backupFiles = 5000

// backups measures usher backup beside rsync, which copies the replica's folder: the first time, and again without a change. Both keep
// generations, in which unchanged files are hard links.
func backups(ctx context.Context, r *report.Run, rsync string, rounds, megabytes int) (facts []string, goals []report.Goal, err error) {
	var ours, theirs [2][]float64
	cfg := cluster.Config{Binary: r.Binary, Nodes: 1, Engines: []string{"builtin"}, Libraries: true}
	err = onCluster(ctx, cfg, func(c *cluster.Cluster) error {
		b := &transferHosts{c: c, dir: c.Agents[0].Top()}
		if err := b.fillForBackup(ctx, megabytes); err != nil {
			return err
		}

		for round := range rounds {
			for run := range 2 {
				took, err := timed(func() error { return b.usher(ctx, "backup", b.path(fmt.Sprint("usher", round))) })
				if err != nil {
					return err
				}
				other, err := timed(func() error { return b.rsyncGeneration(ctx, rsync, round, run) })
				if err != nil {
					return err
				}
				ours[run], theirs[run] = append(ours[run], took), append(theirs[run], other)
				r.Say("round %d of %d, backup %d: usher %.2f s, rsync %.2f s", round+1, rounds, run+1, took, other)
			}
		}
		return nil
	})
	if err != nil {
		return nil, nil, err
	}

	for run, name := range []string{"first backup", "repeated backup"} {
		took, other := report.Median(ours[run]), report.Median(theirs[run])
		facts = append(facts, fmt.Sprintf("%s of %d files of 20 KiB and one of %d MiB: usher %.2f s, rsync %.2f s",
			name, backupFiles, megabytes, took, other))
		goals = append(goals, report.Goal{Name: name + ", of rsync's time", Value: took / other, Limit: 1.5})
	}
	return facts, goals, nil
}

func (b *transferHosts) fillForBackup(ctx context.Context, megabytes int) error {
	if err := b.open(ctx); err != nil {
		return err
	}
	for _, w := range []fileWork{{name: "small", count: backupFiles, size: 20 << 10}, {name: "large", count: 1, size: megabytes << 20}} {
		if err := b.make(w); err != nil {
			return err
		}
		if err := b.usher(ctx, "file", "put", b.path("source"), library+"/"+w.name); err != nil {
			return err
		}
	}
	return nil
}

func (b *transferHosts) usher(ctx context.Context, args ...string) error {
	answer, err := b.c.Agents[0].Usher(ctx, args...)
	if err == nil && answer.Status != 0 {
		err = fmt.Errorf("%s: %s", answer.Line, answer.Err)
	}
	return err
}

func (b *transferHosts) rsyncGeneration(ctx context.Context, rsync string, round, run int) error {
	dir := func(run int) string { return b.path(fmt.Sprint("rsync", round, "-", run)) }
	args := []string{"-a", "--fsync", "--exclude", ".usher", b.folders[0] + "/", dir(run)}
	if run > 0 {
		args = append(args, "--link-dest", dir(run-1))
	}
	if out, err := exec.CommandContext(ctx, rsync, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("rsync: %w: %s", err, out)
	}
	return nil
}

// timed returns the seconds that work takes, without the writes that were pending before.
func timed(work func() error) (float64, error) {
	syscall.Sync()
	began := time.Now()
	err := work()
	return time.Since(began).Seconds(), err
}
