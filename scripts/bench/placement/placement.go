//go:build linux

// Package placement measures how long identical users wait behind usher and behind HAProxy.
//
// Each scenario, seed and balancer has its own proxies and its own four engines. The engines sleep instead of
// computing, so many of these sites can run at once without affecting each other.
package placement

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shirou/gopsutil/v4/cpu"

	"github.com/ushercluster/usher/scripts/cluster"
	"github.com/ushercluster/usher/scripts/report"
)

// ratePerCore limits the nominal requests per second, of all sites together, that run at once. A request takes
// about 0.9 ms of processor time in all processes together, and timers become late unless the machine is more than half idle.
const ratePerCore = 500

type bench struct {
	*report.Run
	haproxy, libraries string
	warmUp, length     time.Duration

	waits     map[string]*[balancerCount]durations // by scenario, with all seeds pooled
	driverSet atomic.Bool
}

// Run is bench.sh placement. It returns report.ErrMissed if usher misses a goal.
func Run(ctx context.Context, args []string, out, progress io.Writer) (err error) {
	b := &bench{waits: map[string]*[balancerCount]durations{}}
	var seeds, rate int
	var only string
	if b.Run, err = report.Parse(ctx, "placement", args, out, progress, func(f *flag.FlagSet) {
		f.StringVar(&b.haproxy, "haproxy", "", "the HAProxy binary")
		f.StringVar(&b.libraries, "libraries", "", "LD_LIBRARY_PATH for HAProxy")
		f.IntVar(&seeds, "seeds", 5, "number of seeds whose samples are pooled")
		f.DurationVar(&b.length, "time", 75*time.Second, "measured time")
		f.DurationVar(&b.warmUp, "warm-up", 30*time.Second, "time before the measurement; the default covers placement.slow_start")
		f.StringVar(&only, "only", "", "scenarios, separated by commas")
		f.IntVar(&rate, "rate", ratePerCore*runtime.NumCPU(), "requests per second that the machine may be given")
	}); err != nil {
		return err
	}
	chosen, err := choose(only)
	switch {
	case err != nil:
		return err
	case seeds < 1 || rate < 1 || b.length < time.Second || b.warmUp < 0:
		return fmt.Errorf("%w: --seeds and --rate must be at least 1, --time at least 1s, and --warm-up at least 0s", report.ErrUsage)
	case b.haproxy == "":
		return errors.New("cannot compare without HAProxy; install it")
	}
	var trials []trial
	for _, s := range chosen {
		b.waits[s.name] = new([balancerCount]durations)
		for seed := 1; seed <= seeds; seed++ {
			trials = append(trials, trial{s, seed})
		}
	}
	worst := conditions{idle: 1}
	all := batches(trials, float64(rate)/balancerCount)
	for i, batch := range all {
		b.Say("batch %d of %d: starting %d clusters and their HAProxy peers", i+1, len(all), len(batch))
		c, err := b.runBatch(ctx, batch)
		if err != nil {
			return err
		}
		b.Say("  %s", c)
		worst = conditions{lateness: max(worst.lateness, c.lateness), idle: min(worst.idle, c.idle)}
	}
	settings := "usher has default settings; this build has no engine.driver"
	if b.driverSet.Load() {
		settings = "usher has default settings, except for engine.driver usher"
	}
	table, goals := results(chosen, b.waits, worst)
	err = b.Finish([]string{
		fmt.Sprintf("seeds pooled: %d, each measured for %s after a warm-up of %s; no request failed", seeds, b.length, b.warmUp),
		settings, "in the worst batch, " + worst.String(),
	}, []report.Table{table}, goals...)
	if err == nil && worst.tooBusy() {
		return errors.New("the machine was too busy for a verdict; stop other work, or lower --rate")
	}
	return err
}

// choose returns the scenarios in a comma-separated list, or all of them if the list is empty.
func choose(list string) ([]scenario, error) {
	all := scenarios()
	if list == "" {
		return all, nil
	}
	names := strings.Split(list, ",")
	for _, name := range names {
		if !slices.ContainsFunc(all, func(s scenario) bool { return s.name == name }) {
			return nil, fmt.Errorf("%w: --only: there is no scenario %q", report.ErrUsage, name)
		}
	}
	return slices.DeleteFunc(all, func(s scenario) bool { return !slices.Contains(names, s.name) }), nil
}

// runBatch runs the trials at the same time, behind all balancers. It stops at the first failed request.
func (b *bench) runBatch(ctx context.Context, trials []trial) (c conditions, err error) {
	dir, err := report.Directory("usher-bench-")
	if err != nil {
		return c, err
	}
	var sites []*site
	var late durations
	var wg sync.WaitGroup
	ctx, fail := context.WithCancelCause(ctx)
	defer func() {
		fail(nil)
		wg.Wait()
		for _, s := range sites {
			err = errors.Join(err, s.close())
		}
		err = errors.Join(err, os.RemoveAll(dir))
	}()
	start := func(s *site, f func() error) {
		wg.Go(func() {
			if err := f(); err != nil {
				fail(fmt.Errorf("%s: %w", s, err))
			}
		})
	}
	for _, t := range trials {
		for balancer := range balancerCount {
			s, own := &site{trial: t, balancer: balancer}, filepath.Join(dir, strconv.Itoa(len(sites)))
			sites = append(sites, s)
			start(s, func() error { return b.open(ctx, s, own, &late) })
		}
	}
	if wg.Wait(); ctx.Err() != nil {
		return c, context.Cause(ctx)
	}
	w := window{start: time.Now(), from: b.warmUp, to: b.warmUp + b.length}
	for _, s := range sites {
		for _, u := range schedule(s.scenario, s.seed, w.to) {
			start(s, func() error {
				return play(ctx, u, s.websocket, s.doors[u.door%len(s.doors)], w, &b.waits[s.name][s.balancer], &late)
			})
		}
	}
	if c.idle, err = b.watch(ctx, w); err != nil {
		return c, err
	}
	wg.Wait()
	c.lateness = late.percentile(99)
	return c, context.Cause(ctx)
}

// watch shows progress until the window ends, and returns the machine's idle share within the window.
func (b *bench) watch(ctx context.Context, w window) (float64, error) {
	now, err := readProcessor(ctx)
	var first processorTime // of the current phase
	for i, end := range []time.Duration{w.from, w.to} {
		for first = now; err == nil && time.Since(w.start) < end; {
			if cluster.Sleep(ctx, min(15*time.Second, end-time.Since(w.start))) != nil {
				return 0, context.Cause(ctx)
			}
			before := now
			now, err = readProcessor(ctx)
			b.Say("  %s of %s, %s, machine %.0f %% idle", time.Since(w.start).Round(time.Second), w.to,
				[]string{"warming up", "measuring"}[i], 100*now.idleSince(before))
		}
	}
	return now.idleSince(first), err
}

// processorTime holds the seconds that all cores have spent since the machine started.
type processorTime struct{ idle, busy float64 }

func readProcessor(ctx context.Context) (processorTime, error) {
	all, err := cpu.TimesWithContext(ctx, false)
	if err != nil || len(all) == 0 {
		return processorTime{}, errors.Join(errors.New("cannot read the processor times in /proc/stat"), err)
	}
	t := all[0]
	return processorTime{idle: t.Idle + t.Iowait, busy: t.User + t.Nice + t.System + t.Irq + t.Softirq + t.Steal}, nil
}

func (t processorTime) idleSince(before processorTime) float64 {
	idle := t.idle - before.idle
	return idle / max(0.01, idle+t.busy-before.busy)
}
