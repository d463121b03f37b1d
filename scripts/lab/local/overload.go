//go:build linux

package local

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/scripts/kit/cluster"
	"github.com/ushercluster/usher/scripts/kit/report"
	"github.com/ushercluster/usher/scripts/lab/world"
)

// The goals that an overloaded cluster must meet.
const (
	recoverWithin = 60 * time.Second // time limit for the cluster to recover from any event
	answerWithin  = 2 * time.Second  // time limit for an agent's responses on its socket during recovery
	goneFor       = 15 * time.Second // how long killed agents stay away

	restartWithin  = 15 * time.Second // after all agents have started together
	handshakesEach = 100              // per agent, during that time
	limitedWithin  = 2 * time.Minute  // replaces the other goals if the agents share a CPU limit of at least one core
)

// The steps that --only selects.
const (
	allJoin    = "all join"
	allRestart = "all are killed, and start together"
)

// Overload starts and kills far more agents at once than the machine has cores. The cluster must recover automatically each time.
func Overload(ctx context.Context, args []string, out, progress io.Writer) error {
	nodes, runs, patience := 30, 10, 2*recoverWithin
	only, cores := "", 0.0
	r, err := report.Parse(ctx, "overload", args, out, progress, func(f *flag.FlagSet) {
		f.IntVar(&nodes, "nodes", nodes, "agents")
		f.IntVar(&runs, "runs", runs, "clusters, one after the other")
		f.DurationVar(&patience, "patience", patience, "time limit for each recovery")
		f.StringVar(&only, "only", "", "join, or restart for the joining and one start of all agents together")
		f.Float64Var(&cores, "cores", 0, "CPU limit of all agents together, such as 0.5")
	})
	if err != nil {
		return err
	}
	if nodes < 6 || runs < 1 {
		return fmt.Errorf("%w: --nodes is at least 6, --runs at least 1", report.ErrUsage)
	}
	if !slices.Contains([]string{"", "join", "restart"}, only) || cores != 0 && cores < 0.1 {
		return fmt.Errorf("%w: --only is join or restart, and --cores is at least 0.1", report.ErrUsage)
	}
	table := report.Table{Head: []string{"run", "what", "healthy after", "handshakes", "slowest response", "processor"}, Left: 2}
	var missed error
	for i := range runs {
		o := overload{run: i + 1, patience: patience, only: only, cores: cores, say: r.Say}
		err := o.on(ctx, r.Binary, nodes)
		table.Rows = append(table.Rows, o.rows...)
		if err != nil {
			missed = errors.Join(missed, fmt.Errorf("run %d: %w", i+1, err))
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
	return errors.Join(r.Finish(nil, []report.Table{table}), missed)
}

// overload is one run of the scenario on one cluster.
type overload struct {
	*cluster.Cluster
	run      int
	patience time.Duration
	only     string
	cores    float64 // 0 for no limit
	say      func(format string, args ...any)
	rows     [][]string
	missed   error
}

func (o *overload) on(ctx context.Context, binary string, nodes int) (err error) {
	dir, err := os.MkdirTemp("", "usher-lab-overload-")
	if err != nil {
		return fmt.Errorf("make a directory: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	if o.Cluster, err = cluster.New(ctx, cluster.Config{
		Binary: binary, Dir: dir, Nodes: nodes, Engines: slices.Repeat([]string{"builtin"}, nodes), Flags: []string{"--documents", dir},
	}); err != nil {
		return err
	}
	if o.cores > 0 {
		prefix, remove, failed := world.LimitCPU(int(100 * o.cores))
		if failed != nil {
			return fmt.Errorf("--cores: %w", failed)
		}
		defer func() { err = errors.Join(err, remove()) }()
		for _, a := range o.Agents {
			a.Args = slices.Concat(prefix, a.Args)
		}
	}
	defer func() { err = errors.Join(err, o.Close()) }()
	some := o.Agents[nodes-nodes/3:]
	each := func(agents []*cluster.Agent, do func(*cluster.Agent) error) func() error {
		return func() error {
			errs := make([]error, len(agents))
			var all sync.WaitGroup
			for i, a := range agents {
				all.Go(func() { errs[i] = do(a) })
			}
			all.Wait()
			return errors.Join(errs...)
		}
	}
	start := func(a *cluster.Agent) error { return a.Start() }
	kill := func(a *cluster.Agent) error { return a.Kill(ctx) }
	for _, step := range []struct {
		what string
		do   func() error
		well []*cluster.Agent
	}{
		{allJoin, func() error { return o.Join(ctx) }, o.Agents},
		{"a third is killed", each(some, kill), o.Agents[:nodes-nodes/3]},
		{"they are back", each(some, start), o.Agents},
		{allRestart, func() error { return errors.Join(each(o.Agents, kill)(), each(o.Agents, start)()) }, o.Agents},
		{"all are killed, and start one by one", func() error {
			err := each(o.Agents, kill)()
			for _, a := range o.Agents {
				err = errors.Join(err, a.Start(), cadence.Sleep(ctx, 200*time.Millisecond))
			}
			return err
		}, o.Agents},
	} {
		if selected := o.only == "" || step.what == allJoin || o.only == "restart" && step.what == allRestart; !selected {
			continue
		}
		if err := o.step(ctx, step.what, step.do, step.well); err != nil {
			return err
		}
	}
	return o.missed
}

// step calls do and waits until the agents in well are healthy. A missed goal is recorded, but does not stop the run.
func (o *overload) step(ctx context.Context, what string, do func() error, well []*cluster.Agent) error {
	asking, stop := context.WithCancel(ctx)
	defer stop()
	var asks sync.WaitGroup
	var slowest time.Duration
	began := time.Now()
	if err := do(); err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	asks.Go(func() { slowest = slowestAnswer(asking, well) })
	pids := (&cluster.Cluster{Agents: well}).PIDs()
	before, err := cluster.CPUTime(ctx, pids...)
	if err == nil {
		err = (&cluster.Cluster{Agents: well}).Alive(ctx, o.patience)
	}
	if err == nil && len(well) == len(o.Agents) {
		err = o.Whole(ctx, o.patience)
	}
	took := time.Since(began)
	stop()
	asks.Wait()
	after, lost := cluster.CPUTime(ctx, pids...)
	err = errors.Join(err, lost)
	if err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	count, counted := 0.0, ""
	// All agents have just started, so their counters show only the handshakes of this step.
	if what == allJoin || what == allRestart {
		if count, err = handshakes(ctx, well); err != nil {
			return err
		}
		counted = fmt.Sprint(count)
	}
	o.say("run %d: %s: healthy after %.1f s, the slowest response took %d ms", o.run, what, took.Seconds(), slowest.Milliseconds())
	o.rows = append(o.rows, []string{
		fmt.Sprint(o.run), what, fmt.Sprintf("%.1f s", took.Seconds()), counted, fmt.Sprintf("%d ms", slowest.Milliseconds()),
		fmt.Sprintf("%.0f s", (after - before).Seconds()),
	})
	o.checkGoals(what, took, slowest, count)
	return nil
}

// checkGoals records the goals that a step has missed.
func (o *overload) checkGoals(what string, took, slowest time.Duration, handshakes float64) {
	atMost := func(name string, value, limit float64) {
		if value > limit {
			o.missed = errors.Join(o.missed, fmt.Errorf("%w: %s: %.5g %s, more than %g", report.ErrMissed, what, value, name, limit))
		}
	}
	if o.cores >= 1 {
		atMost("s until healthy", took.Seconds(), limitedWithin.Seconds())
	}
	if o.cores > 0 {
		return
	}
	within := recoverWithin
	if what == allRestart {
		within = restartWithin
		atMost("handshakes", handshakes, float64(handshakesEach*len(o.Agents)))
	}
	atMost("s until healthy", took.Seconds(), within.Seconds())
	atMost("s for a response", slowest.Seconds(), answerWithin.Seconds())
}

// handshakes returns how many handshakes the agents' cluster ports have received since they started, including failed ones.
func handshakes(ctx context.Context, agents []*cluster.Agent) (float64, error) {
	return sumOf(ctx, agents, "usher_port_handshakes_total{")
}

// sumOf adds up the agents' metrics whose name and labels begin with prefix.
func sumOf(ctx context.Context, agents []*cluster.Agent, prefix string) (sum float64, err error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for _, a := range agents {
		text, err := a.Client.Metrics(ctx)
		if err != nil {
			return 0, fmt.Errorf("metrics of %s: %w", a.Name, err)
		}
		for line := range strings.Lines(string(text)) {
			if name, value, _ := strings.Cut(strings.TrimSpace(line), " "); strings.HasPrefix(name, prefix) {
				n, err := strconv.ParseFloat(value, 64)
				if err != nil {
					return 0, fmt.Errorf("metrics of %s: %w", a.Name, err)
				}
				sum += n
			}
		}
	}
	return sum, nil
}

// slowestAnswer polls the agents' sockets in turn until ctx ends, as usher status would, and returns the longest response time.
func slowestAnswer(ctx context.Context, agents []*cluster.Agent) (slowest time.Duration) {
	for i := 0; cadence.Sleep(ctx, 250*time.Millisecond) == nil; i++ {
		a := agents[i%len(agents)]
		if _, err := os.Stat(a.Socket); err != nil {
			continue
		}
		began := time.Now()
		if _, err := a.Client.Status(ctx); err == nil || ctx.Err() == nil {
			slowest = max(slowest, time.Since(began))
		}
	}
	return slowest
}
