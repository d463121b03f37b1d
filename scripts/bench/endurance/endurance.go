//go:build linux

// Package endurance repeats a busy day in small on three agents, and checks that they stay the same size.
package endurance

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/scripts/kit/report"
)

type options struct {
	length, round time.Duration
	sessions      int
	profiles      string
}

// Run is the benchmark "endurance".
func Run(ctx context.Context, args []string, out, progress io.Writer) (err error) {
	var o options
	r, err := report.Parse(ctx, "endurance", args, out, progress, func(f *flag.FlagSet) {
		f.DurationVar(&o.length, "time", 40*time.Minute, "how long the benchmark runs")
		f.DurationVar(&o.round, "round", 30*time.Second, "the time from the start of one round to that of the next, at least")
		f.IntVar(&o.sessions, "sessions", 1000, "short sessions in each round")
		f.StringVar(&o.profiles, "profiles", "", "a directory that keeps the agents' heap profiles of every round")
	})
	if err != nil {
		return err
	}
	if o.round <= 0 || o.length < quarters*o.round || o.sessions < 1 {
		return fmt.Errorf("%w: give numbers above 0, and enough --time for %d rounds", report.ErrUsage, quarters)
	}
	dir, err := report.Directory("usher-bench-")
	if err != nil {
		return err
	}
	s := &site{dir: dir}
	o.profiles = cmp.Or(o.profiles, filepath.Join(dir, "profiles"))
	defer func() { err = errors.Join(err, s.close(context.WithoutCancel(ctx)), os.RemoveAll(dir)) }()
	if err := os.MkdirAll(o.profiles, 0o700); err != nil {
		return fmt.Errorf("make the directory for profiles: %w", err)
	}
	if err := s.open(ctx, r.Binary); err != nil {
		return err
	}
	var rounds []sample
	for began := time.Now(); time.Since(began) < o.length || len(rounds) < quarters; {
		n, next := len(rounds)+1, time.Now().Add(o.round)
		if err := s.play(ctx, n, o.sessions); err != nil {
			return fmt.Errorf("round %d: %w", n, err)
		}
		// Measuring at the end of the pause gives connections and goroutines the same time to end in every round.
		if err := cadence.Sleep(ctx, time.Until(next)-time.Second); err != nil {
			return err
		}
		now, err := s.measure(ctx, n, o.profiles)
		if err != nil {
			return fmt.Errorf("measure after round %d: %w", n, err)
		}
		rounds = append(rounds, now)
		r.Say("round %d at %s: %s", n, time.Since(began).Round(time.Second), now)
		if err := cadence.Sleep(ctx, time.Until(next)); err != nil {
			return err
		}
	}
	table, goals := judge(rounds)
	facts := []string{fmt.Sprintf("%d rounds of %d short sessions; the figures are sums over %d nodes", len(rounds), o.sessions, nodes)}
	return r.Finish(facts, []report.Table{table}, goals...)
}
