//go:build linux

package placement

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/ushercluster/usher/scripts/bench/framework"
	"github.com/ushercluster/usher/scripts/kit/report"
)

// defaultCores returns the CPU time that the trials may use together. It leaves the machine partly idle, and keeps the servers' memory
// below about 12 GB.
func defaultCores() float64 { return 0.8 * float64(min(4, runtime.NumCPU())) }

// series is a scenario with the outcomes of its seeds so far.
type series struct {
	realScenario

	mu       sync.Mutex
	outcomes []outcome
}

// realTrial is one seed of a series.
type realTrial struct {
	*series
	seed int
}

// backlog holds the trials of one framework that no lane has taken yet.
type backlog struct {
	framework framework.Framework
	cores     float64 // for one arm
	trials    chan realTrial
}

// runReal runs the scenarios with real servers, and adds their results to the report.
func (b *benchmark) runReal(ctx context.Context, chosen []realScenario) (err error) {
	all, backlogs := b.plan(ctx, chosen)
	if len(all) == 0 {
		return nil
	}

	dir, err := report.Directory("usher-bench-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	if err := b.runLanes(ctx, dir, backlogs); err != nil {
		return err
	}

	table := realTable()
	worst := conditions{idle: 1}
	for _, s := range all {
		table.Rows = append(table.Rows, realRows(s.realScenario, b.arms, s.outcomes)...)
		b.goals = append(b.goals, realGoals(s.realScenario, s.outcomes)...)
		worst = worst.worse(pool(s.outcomes).conditions)
	}
	b.tables = append(b.tables, table)
	b.tooBusy = b.tooBusy || worst.tooBusy(realLimits())
	b.facts = append(b.facts, "real servers: usher has default settings and the framework's preset, and the goals apply to "+
		b.arms[judgedArm].label, "in the worst trial, "+worst.describe(realLimits()))
	return nil
}

// plan returns the series and the backlogs of the installed frameworks, and adds a skipped goal for each of the others.
func (b *benchmark) plan(ctx context.Context, chosen []realScenario) (all []*series, backlogs []backlog) {
	for len(chosen) > 0 {
		f := chosen[0].framework
		own := slices.DeleteFunc(slices.Clone(chosen), func(s realScenario) bool { return s.framework.Key != f.Key })
		chosen = chosen[len(own):] // The scenarios are sorted by framework.
		if !f.Installed(ctx) {
			b.goals = append(b.goals, f.Skipped(f.Key))
			continue
		}

		var trials []realTrial
		for _, scenario := range own {
			s := &series{realScenario: scenario}
			all = append(all, s)
			for seed := range s.seeds {
				trials = append(trials, realTrial{s, seed + 1})
			}
		}

		queued := make(chan realTrial, len(trials))
		for _, t := range trials {
			queued <- t
		}
		close(queued)
		backlogs = append(backlogs, backlog{f, own[0].cores, queued})
	}
	return all, backlogs
}

// runLanes starts as many lanes as --cores allows, and runs all trials on them.
func (b *benchmark) runLanes(ctx context.Context, dir string, backlogs []backlog) (err error) {
	var demands []demand
	for _, q := range backlogs {
		demands = append(demands, demand{len(q.trials), q.cores * float64(len(b.arms))})
	}

	var lanes []*lane
	for i, count := range lanesFor(demands, b.maxCores) {
		servers := count * serverCount * len(b.arms)
		b.Say("%s: %d trials, %d at a time; starting %d servers", backlogs[i].framework.Name, demands[i].trials, count, servers)
		for range count {
			lanes = append(lanes, &lane{benchmark: b, backlog: backlogs[i], dir: filepath.Join(dir, strconv.Itoa(len(lanes)))})
		}
	}
	defer func() {
		for _, l := range lanes {
			err = errors.Join(err, l.close())
		}
	}()

	// Starting servers takes the whole machine, so no trial begins until all are ready.
	opening := newGroup(ctx)
	for _, l := range lanes {
		opening.start("start the servers", l.open)
	}
	if err := opening.wait(); err != nil {
		return err
	}
	b.Say("all servers are ready")

	running := newGroup(ctx)
	for _, l := range lanes {
		running.start(l.framework.Name, func(ctx context.Context) error {
			for t := range l.trials {
				b.Say("%s, seed %d of %d: running for %s", t.name(), t.seed, t.seeds, t.warmUp+t.length)
				o, err := l.run(ctx, t.realScenario, t.seed)
				if err != nil {
					return fmt.Errorf("%s, seed %d: %w", t.change, t.seed, err)
				}
				b.record(t, o)
			}
			return nil
		})
	}
	return running.wait()
}

// record adds a trial's outcome to its series and shows it. After the last seed, it also shows the scenario's rows.
func (b *benchmark) record(t realTrial, o outcome) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.outcomes = append(t.outcomes, o)

	var text strings.Builder
	fmt.Fprintf(&text, "%s, seed %d: p95", t.name(), t.seed)
	for i, a := range b.arms {
		fmt.Fprintf(&text, " %.2f s (%s)", o.arms[i].p95().Seconds(), a.label)
	}
	fmt.Fprintf(&text, "; machine %.0f %% idle, timers %.0f ms late\n", 100*o.conditions.idle, report.Milliseconds(o.conditions.lateness))
	for i, a := range b.arms {
		if failure := o.arms[i].failure; failure != nil {
			fmt.Fprintf(&text, "  %s had %d errors, such as: %v\n", a.label, o.arms[i].failures, failure)
		}
	}

	if len(t.outcomes) == t.seeds {
		table := realTable()
		table.Rows = realRows(t.realScenario, b.arms, t.outcomes)
		table.Print(&text, false)
	}
	b.Say("%s", strings.TrimSuffix(text.String(), "\n"))
}
