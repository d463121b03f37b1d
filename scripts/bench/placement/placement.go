//go:build linux

// Package placement measures how long identical users wait behind usher and behind HAProxy.
//
// Each scenario, seed and balancer has its own proxies and its own four engines. The engines sleep instead of
// computing, so many of these deployments can run at once without affecting each other.
package placement

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math"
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

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/scripts/kit/report"
)

// ratePerCore limits the nominal requests per second, of all deployments together, that run at once. A request takes
// about 0.9 ms of CPU time in all processes together, and timers become late unless the machine is more than half idle.
const ratePerCore = 500

// benchmark holds the options, and the waits that it has measured.
type benchmark struct {
	*report.Run
	haproxy, libraries string
	sharedHost         string
	warmUp, length     time.Duration

	waits     map[string][][balancerCount]durations // by scenario and seed
	driverSet atomic.Bool
}

// Run is bench.sh placement. It returns report.ErrMissed if usher misses a goal.
func Run(ctx context.Context, args []string, out, progress io.Writer) (err error) {
	b := &benchmark{waits: map[string][][balancerCount]durations{}}
	var seeds, rate int
	var only string
	if b.Run, err = report.Parse(ctx, "placement", args, out, progress, func(f *flag.FlagSet) {
		f.StringVar(&b.haproxy, "haproxy", "", "the HAProxy binary")
		f.StringVar(&b.libraries, "libraries", "", "LD_LIBRARY_PATH for HAProxy")
		f.StringVar(&b.sharedHost, "shared-host", "", "a local address outside 127.0.0.0/8, for shared engines")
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
	isShared := func(s scenario) bool { return s.shared }
	if b.sharedHost == "" && slices.ContainsFunc(chosen, isShared) {
		b.Say("SKIPPED: the scenarios shared and floating need ip, and permission to create a network namespace")
		chosen = slices.DeleteFunc(chosen, isShared)
	}
	if len(chosen) == 0 {
		return errors.New("none of the chosen scenarios can run here")
	}
	var trials []trial
	for _, s := range chosen {
		b.waits[s.name] = make([][balancerCount]durations, seeds)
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
	settings := "usher has default settings"
	if b.driverSet.Load() {
		settings = "usher has default settings, except for engine.driver usher for engines that have an agent"
	}
	table, goals := results(chosen, b.pooled(), worst)
	err = b.Finish([]string{
		fmt.Sprintf("seeds pooled: %d, each measured for %s after a warm-up of %s; no request failed", seeds, b.length, b.warmUp),
		settings, "in the worst batch, " + worst.String(),
	}, []report.Table{table, b.spread(chosen)}, goals...)
	if err == nil && worst.tooBusy() {
		return errors.New("the machine was too busy for a verdict; stop other work, or lower --rate")
	}
	return err
}

// pooled returns the waits of each scenario, with all seeds together.
func (b *benchmark) pooled() map[string]*[balancerCount]durations {
	out := map[string]*[balancerCount]durations{}
	for name, seeds := range b.waits {
		out[name] = new([balancerCount]durations)
		for seed := range seeds {
			for i := range balancerCount {
				out[name][i].all = append(out[name][i].all, seeds[seed][i].all...)
			}
		}
	}
	return out
}

// spread shows how the ratio at p95 varies between seeds.
func (b *benchmark) spread(chosen []scenario) report.Table {
	table := report.Table{Left: 1, Head: []string{"p95 of each seed, usher / better leastconn", "mean", "range"}}
	for _, s := range chosen {
		var ratios []float64
		var mean float64
		for seed := range b.waits[s.name] {
			w := &b.waits[s.name][seed]
			ratio := float64(w[usher].percentile(95)) / float64(min(w[leastconn].percentile(95), w[leastconnSingle].percentile(95)))
			ratios = append(ratios, ratio)
			mean += ratio / float64(len(b.waits[s.name]))
		}
		extremes := fmt.Sprintf("%.2f to %.2f", slices.Min(ratios), slices.Max(ratios))
		table.Rows = append(table.Rows, []string{s.name, fmt.Sprintf("%.2f", mean), extremes})
	}
	return table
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
func (b *benchmark) runBatch(ctx context.Context, trials []trial) (c conditions, err error) {
	dir, err := report.Directory("usher-bench-")
	if err != nil {
		return c, err
	}
	var deployments []*deployment
	var late durations
	var wg sync.WaitGroup
	ctx, fail := context.WithCancelCause(ctx)
	defer func() {
		fail(nil)
		wg.Wait()
		for _, s := range deployments {
			err = errors.Join(err, s.close())
		}
		err = errors.Join(err, os.RemoveAll(dir))
	}()
	start := func(s *deployment, f func() error) {
		wg.Go(func() {
			if err := f(); err != nil {
				fail(fmt.Errorf("%s: %w", s, err))
			}
		})
	}
	for _, t := range trials {
		for balancer := range balancerCount {
			s, own := &deployment{trial: t, balancer: balancer}, filepath.Join(dir, strconv.Itoa(len(deployments)))
			deployments = append(deployments, s)
			start(s, func() error { return b.open(ctx, s, own, &late) })
		}
	}
	wg.Wait()
	if ctx.Err() != nil {
		return c, context.Cause(ctx)
	}
	w := window{start: time.Now(), from: b.warmUp, to: b.warmUp + b.length}
	for _, s := range deployments {
		for _, u := range schedule(s.scenario, s.seed, w.to) {
			start(s, func() error {
				return play(ctx, u, s.websocket, s.doors[u.door%len(s.doors)], w, &b.waits[s.name][s.seed-1][s.balancer], &late)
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
func (b *benchmark) watch(ctx context.Context, w window) (float64, error) {
	now, err := readProcessor(ctx)
	var first processorTime // of the current phase
	for i, end := range []time.Duration{w.from, w.to} {
		for first = now; err == nil && time.Since(w.start) < end; {
			if cadence.Sleep(ctx, min(15*time.Second, end-time.Since(w.start))) != nil {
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

const (
	tie        = 2 * time.Millisecond // tolerance when both balancers are at the minimum possible wait
	floorRange = 5 * time.Millisecond // what proxies and timers may add to a service time

	// Beyond these limits the machine, not the balancer, may have caused the waits.
	maxLateness = 20 * time.Millisecond // at p99
	minIdle     = 0.2
)

// durations collects samples. It is safe for concurrent use.
type durations struct {
	mu  sync.Mutex
	all []time.Duration
}

func (d *durations) add(sample time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.all = append(d.all, sample)
}

func (d *durations) percentile(p int) time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	slices.Sort(d.all)
	return report.Percentile(d.all, float64(p)/100)
}

// conditions describe how busy the machine was.
type conditions struct {
	lateness time.Duration // p99 of the timers of users and engines
	idle     float64       // share of the CPU time
}

func (c conditions) tooBusy() bool { return c.lateness > maxLateness || c.idle < minIdle }

func (c conditions) String() string {
	return fmt.Sprintf("timers were %.1f ms late at p99 (limit %s), and the machine was %.0f %% idle (at least %.0f %% needed)",
		report.Milliseconds(c.lateness), maxLateness, 100*c.idle, 100*minIdle)
}

// goal compares usher's wait at percentile p with peer, the shorter wait of the two HAProxy leastconn setups.
func goal(s scenario, p int, ours, peer time.Duration, c conditions) report.Goal {
	g := report.Goal{Name: fmt.Sprintf("%s: p%d, usher / leastconn", s.name, p), Value: float64(ours) / float64(peer)}
	switch {
	case s.speed == 1:
		g.Limit = 1.1
	case s.shared && p == 95:
		g.Limit = 0.85
	case peer >= s.heavy && peer <= s.heavy+floorRange:
		g.Limit = float64(peer+tie) / float64(peer)
		g.Note = fmt.Sprintf("leastconn is at the service time of %s, which no balancer can beat, so a tie within %s passes", s.heavy, tie)
	default:
		g.Limit, g.Note = math.Nextafter(1, 0), "must be below 1"
	}
	if c.tooBusy() {
		g.Skipped = "the machine was too busy"
	}
	return g
}

// results returns the table of the waits, which are indexed by scenario name and balancer, and the goals.
func results(chosen []scenario, waits map[string]*[balancerCount]durations, c conditions) (report.Table, []report.Goal) {
	head := slices.Concat([]string{"wait in ms, p95 / p99"}, balancerNames[:], []string{"usher / better leastconn"})
	table := report.Table{Left: 1, Head: head}
	var goals []report.Goal
	for _, s := range chosen {
		w, row := waits[s.name], []string{s.name}
		for i := range w {
			p95, p99 := report.Milliseconds(w[i].percentile(95)), report.Milliseconds(w[i].percentile(99))
			row = append(row, fmt.Sprintf("%.0f / %.0f", p95, p99))
		}
		at := func(p int) report.Goal {
			return goal(s, p, w[usher].percentile(p), min(w[leastconn].percentile(p), w[leastconnSingle].percentile(p)), c)
		}
		p95, p99 := at(95), at(99)
		table.Rows = append(table.Rows, append(row, fmt.Sprintf("%.2f / %.2f", p95.Value, p99.Value)))
		goals = append(goals, p95, p99)
	}
	return table, goals
}
