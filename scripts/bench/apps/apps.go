//go:build linux

// Package apps measures how long the users of real Shiny apps wait behind usher, compared with the same apps run directly.
package apps

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/scripts/bench/framework"
	"github.com/ushercluster/usher/scripts/kit/report"
)

// bench holds the options and the results of a run.
type bench struct {
	*report.Run
	shiny              framework.Framework // used by all cases but page
	warmUp, time, stay time.Duration
	seed               uint64
	megabytes          int
	against            string

	tables []report.Table
	goals  []report.Goal
}

type benchCase struct {
	name     string
	measure  func(*bench, context.Context, *site) error
	nodeFile string
}

var cases = []benchCase{
	{name: "page", measure: (*bench).page},
	{name: "spare", measure: (*bench).spare},
	{name: "newcomer", measure: (*bench).newcomer},
	{name: "blocked", measure: (*bench).blocked},
	// Only isolation keeps root from writing to a shared file. The ports are below those of cluster.FreePorts.
	{name: "copy", measure: (*bench).copies, nodeFile: "isolate: true\nports: 19000-19999\n"},
	{name: "idle", measure: (*bench).idle},
	{name: "resume", measure: (*bench).resume},
}

// Run runs the benchmark. Each case has its own agent and engine.
func Run(ctx context.Context, args []string, out, progress io.Writer) (err error) {
	b := &bench{shiny: framework.ShinyPython()}
	var only string
	var inR bool
	b.Run, err = report.Parse(ctx, "apps", args, out, progress, func(f *flag.FlagSet) {
		f.StringVar(&only, "only", "", "the cases to run, with commas between")
		f.BoolVar(&inR, "r", false, "use Shiny for R instead of Shiny for Python")
		f.DurationVar(&b.warmUp, "warm-up", time.Minute, "blocked: the time before the measurement")
		f.DurationVar(&b.time, "time", 90*time.Second, "blocked: how long the measurement takes")
		f.DurationVar(&b.stay, "stay", time.Minute, "blocked: the average time after which a new user replaces one")
		f.Uint64Var(&b.seed, "seed", 1, "blocked: selects the times at which users act")
		f.StringVar(&b.against, "against", "", "resume: an earlier build of usher to compare with")
		f.IntVar(&b.megabytes, "megabytes", 500, "copy: the size of the app's data")
	})
	if err != nil {
		return err
	}
	if b.warmUp < 0 || b.time <= 0 || b.stay <= 0 || b.megabytes <= 0 {
		return fmt.Errorf("%w: --time, --stay and --megabytes must be positive, and --warm-up must not be negative", report.ErrUsage)
	}
	chosen, err := choose(only)
	if err != nil {
		return err
	}
	if inR {
		b.shiny = framework.ShinyR()
	}
	installed := b.shiny.Installed(ctx)
	for _, c := range chosen {
		if !installed && c.name != "page" {
			b.goals = append(b.goals, b.shiny.Skipped(c.name))
			continue
		}
		b.Say("%s", c.name)
		if err := b.onSite(ctx, c); err != nil {
			return fmt.Errorf("%s: %w", c.name, err)
		}
	}
	return b.Finish([]string{b.shiny.Name + ", on one node"}, b.tables, b.goals...)
}

// choose returns the cases that --only names, or all if it is empty.
func choose(only string) (chosen []benchCase, err error) {
	if only == "" {
		return cases, nil
	}
	for name := range strings.SplitSeq(only, ",") {
		i := slices.IndexFunc(cases, func(c benchCase) bool { return c.name == name })
		if i < 0 {
			return nil, fmt.Errorf("%w: --only: there is no case %q", report.ErrUsage, name)
		}
		chosen = append(chosen, cases[i])
	}
	return chosen, nil
}

func (b *bench) onSite(ctx context.Context, c benchCase) (err error) {
	s := &site{}
	if s.dir, err = report.Directory("usher-bench-"); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.close(context.WithoutCancel(ctx)), os.RemoveAll(s.dir)) }()
	if err := s.open(ctx, b.Binary, c.nodeFile); err != nil {
		return err
	}
	return c.measure(b, ctx, s)
}

// table adds a table whose first column names the rows.
func (b *bench) table(rows ...[]string) {
	b.tables = append(b.tables, report.Table{Left: 1, Head: rows[0], Rows: rows[1:]})
}

func seconds(d time.Duration) string { return fmt.Sprintf("%.2f", d.Seconds()) }
