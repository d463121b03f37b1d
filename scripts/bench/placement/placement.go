//go:build linux

// Package placement measures how long identical users wait behind usher and behind HAProxy.
//
// Each scenario, seed and balancer has its own proxies and its own engines. The engines sleep instead of
// computing, so these deployments can run together without affecting each other. They are either four mocks
// in this process, or three real servers of Streamlit or Shiny, for which the files named real*.go have the code.
package placement

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math"
	"os"
	"os/exec"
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

	// These are for mocks.
	warmUp, length time.Duration
	seeds, rate    int
	waits          map[string][][balancerCount]durations // by scenario and seed
	driverSet      atomic.Bool

	// These are for real servers.
	maxCores float64
	arms     []arm

	findings
}

// findings are the parts of the report.
type findings struct {
	facts   []string
	tables  []report.Table
	goals   []report.Goal
	tooBusy bool // the machine was too busy for some verdict
}

// Run is bench.sh placement. It returns report.ErrMissed if usher misses a goal.
func Run(ctx context.Context, args []string, out, progress io.Writer) error {
	b := &benchmark{waits: map[string][][balancerCount]durations{}}
	mocks, reals, err := b.parse(ctx, args, out, progress)
	if err != nil {
		return err
	}
	if b.haproxy == "" {
		return errors.New("cannot compare without HAProxy; install it")
	}

	isShared := func(s scenario) bool { return s.shared }
	needsNamespace := len(reals) > 0 || slices.ContainsFunc(mocks, isShared)
	if b.sharedHost == "" && needsNamespace {
		b.Say("SKIPPED: the scenarios shared, floating and real need ip, and permission to create a network namespace")
		mocks = slices.DeleteFunc(mocks, isShared)
		reals = nil
	}
	if len(mocks)+len(reals) == 0 {
		return errors.New("none of the chosen scenarios can run here")
	}

	if err := b.runMocks(ctx, mocks); err != nil {
		return err
	}
	if err := b.runReal(ctx, reals); err != nil {
		return err
	}

	err = b.Finish(b.facts, b.tables, b.goals...)
	if err == nil && b.tooBusy {
		return errors.New("the machine was too busy for a verdict; stop other work, or lower --rate for mocks and --cores for real servers")
	}
	return err
}

// parse sets the options from the command line, and returns the chosen scenarios.
func (b *benchmark) parse(ctx context.Context, args []string, out, progress io.Writer) (mocks []scenario, reals []realScenario, err error) {
	var seeds int
	var length, warmUp time.Duration
	var only string
	var against []string
	if b.Run, err = report.Parse(ctx, "placement", args, out, progress, func(f *flag.FlagSet) {
		f.StringVar(&b.haproxy, "haproxy", "", "the HAProxy binary")
		f.StringVar(&b.libraries, "libraries", "", "LD_LIBRARY_PATH for HAProxy")
		f.StringVar(&b.sharedHost, "shared-host", "", "a local address outside 127.0.0.0/8, for shared engines")
		f.IntVar(&seeds, "seeds", 0, "number of seeds whose samples are pooled; 0 leaves it to the scenario")
		f.DurationVar(&length, "time", 0, "measured time; 0 leaves it to the scenario")
		f.DurationVar(&warmUp, "warm-up", 0, "time before the measurement; 0 leaves it to the scenario")
		f.StringVar(&only, "only", "", "scenarios, separated by commas")
		f.IntVar(&b.rate, "rate", ratePerCore*runtime.NumCPU(), "requests per second that the machine may be given for mocks")
		f.Float64Var(&b.maxCores, "cores", defaultCores(), "cores that the scenarios with real servers may keep busy")
		f.Func("against", "a further build of usher for the scenarios with real servers; may be repeated", func(binary string) error {
			against = append(against, binary)
			_, err := exec.LookPath(binary)
			return err
		})
	}); err != nil {
		return nil, nil, err
	}

	b.seeds = cmp.Or(seeds, 5)
	b.length = cmp.Or(length, 75*time.Second)
	b.warmUp = cmp.Or(warmUp, 30*time.Second)
	if min(b.seeds, b.rate) < 1 || b.maxCores <= 0 || min(b.length, b.warmUp) < time.Second {
		return nil, nil, fmt.Errorf("%w: --seeds, --rate and --cores must be positive, and --time and --warm-up at least 1s",
			report.ErrUsage)
	}

	b.arms = []arm{peerArm: {label: "leastconn"}}
	for _, binary := range slices.Concat([]string{b.Binary}, against) {
		b.arms = append(b.arms, arm{label: filepath.Base(binary), binary: binary})
	}

	mocks, reals, err = choose(only)
	for i := range reals {
		reals[i].seeds = cmp.Or(seeds, reals[i].seeds)
		reals[i].warmUp = cmp.Or(warmUp, reals[i].warmUp)
		reals[i].length = cmp.Or(length, reals[i].length)
	}
	return mocks, reals, err
}

// runMocks runs the scenarios with mock engines, and adds their results to the report.
func (b *benchmark) runMocks(ctx context.Context, chosen []scenario) error {
	if len(chosen) == 0 {
		return nil
	}

	var trials []trial
	for _, s := range chosen {
		b.waits[s.name] = make([][balancerCount]durations, b.seeds)
		for seed := 1; seed <= b.seeds; seed++ {
			trials = append(trials, trial{s, seed})
		}
	}
	worst := conditions{idle: 1}
	all := batches(trials, float64(b.rate)/balancerCount)
	for i, batch := range all {
		b.Say("batch %d of %d: starting %d clusters and their HAProxy peers", i+1, len(all), len(batch))
		c, err := b.runBatch(ctx, batch)
		if err != nil {
			return err
		}
		b.Say("  %s", c.describe(mockLimits()))
		worst = worst.worse(c)
	}
	settings := "usher has default settings"
	if b.driverSet.Load() {
		settings = "usher has default settings, except for engine.driver usher for engines that have an agent"
	}
	table, goals := results(chosen, b.pooled(), worst)
	b.tables = append(b.tables, table, b.spread(chosen))
	b.goals = append(b.goals, goals...)
	b.tooBusy = worst.tooBusy(mockLimits())
	b.facts = append(b.facts,
		fmt.Sprintf("mocks: %d seeds pooled, each measured for %s after a warm-up of %s; no request failed", b.seeds, b.length, b.warmUp),
		settings, "in the worst batch, "+worst.describe(mockLimits()))
	return nil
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

// choose returns the scenarios that a comma-separated list selects, or all of them if the list is empty.
func choose(list string) (mocks []scenario, reals []realScenario, _ error) {
	words := strings.Split(cmp.Or(list, "mocks,real"), ",")
	var known []string
	isChosen := func(names ...string) bool {
		known = append(known, names...)
		return slices.ContainsFunc(names, func(name string) bool { return slices.Contains(words, name) })
	}

	mocks = slices.DeleteFunc(scenarios(), func(s scenario) bool { return !isChosen(s.name, "mocks") })
	reals = slices.DeleteFunc(realScenarios(), func(s realScenario) bool { return !isChosen(s.names()...) })

	for _, word := range words {
		if !slices.Contains(known, word) {
			return nil, nil, fmt.Errorf("%w: --only: there is no scenario %q", report.ErrUsage, word)
		}
	}
	return mocks, reals, nil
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
	if c.idle, err = watch(ctx, w, b.Say); err != nil {
		return c, err
	}
	wg.Wait()
	c.lateness = late.percentile(99)
	return c, context.Cause(ctx)
}

// watch shows progress until the window ends, and returns the machine's idle share within the window.
func watch(ctx context.Context, w window, say func(string, ...any)) (float64, error) {
	now, err := readProcessor(ctx)
	var first processorTime // of the current phase
	for i, end := range []time.Duration{w.from, w.to} {
		for first = now; err == nil && time.Since(w.start) < end; {
			if cadence.Sleep(ctx, min(15*time.Second, end-time.Since(w.start))) != nil {
				return 0, context.Cause(ctx)
			}
			before := now
			now, err = readProcessor(ctx)
			say("  %s of %s, %s, machine %.0f %% idle", time.Since(w.start).Round(time.Second), w.to,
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
)

// mockLimits returns the conditions beyond which the machine, not the balancer, may have caused the waits for mock engines.
func mockLimits() conditions { return conditions{lateness: 20 * time.Millisecond, idle: 0.2} }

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

// worse returns the worse of each figure.
func (c conditions) worse(other conditions) conditions {
	return conditions{lateness: max(c.lateness, other.lateness), idle: min(c.idle, other.idle)}
}

// tooBusy reports whether the machine was too busy for a verdict.
func (c conditions) tooBusy(limit conditions) bool {
	return c.lateness > limit.lateness || c.idle < limit.idle
}

func (c conditions) describe(limit conditions) string {
	return fmt.Sprintf("timers were %.1f ms late at p99 (limit %s), and the machine was %.0f %% idle (at least %.0f %% needed)",
		report.Milliseconds(c.lateness), limit.lateness, 100*c.idle, 100*limit.idle)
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
	if c.tooBusy(mockLimits()) {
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
