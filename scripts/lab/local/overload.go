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
	"sync"
	"time"

	"github.com/ushercluster/usher/scripts/cluster"
	"github.com/ushercluster/usher/scripts/report"
)

// Goals of an overloaded cluster.
const (
	recoverWithin = 60 * time.Second // time limit for the cluster to recover from any event
	answerWithin  = 2 * time.Second  // time limit for an agent's responses on its socket during recovery
	goneFor       = 15 * time.Second // how long killed agents stay away
)

// Overload starts and kills far more agents at once than the machine has cores. The cluster must recover automatically each time.
func Overload(ctx context.Context, args []string, out, progress io.Writer) error {
	nodes, runs, patience := 30, 10, 2*recoverWithin
	r, err := report.Parse(ctx, "overload", args, out, progress, func(f *flag.FlagSet) {
		f.IntVar(&nodes, "nodes", nodes, "agents")
		f.IntVar(&runs, "runs", runs, "clusters, one after the other")
		f.DurationVar(&patience, "patience", patience, "time limit for each recovery")
	})
	if err != nil {
		return err
	}
	if nodes < 6 || runs < 1 {
		return fmt.Errorf("%w: --nodes is at least 6, --runs at least 1", report.ErrUsage)
	}
	table := report.Table{Head: []string{"run", "what", "healthy after", "slowest response", "processor"}, Left: 2}
	var missed error
	for i := range runs {
		o := overload{run: i + 1, patience: patience, say: r.Say}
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
		{"all join", func() error { return o.Join(ctx) }, o.Agents},
		{"a third is killed", each(some, kill), o.Agents[:nodes-nodes/3]},
		{"they are back", each(some, start), o.Agents},
		{"all are killed, and start together", func() error { return errors.Join(each(o.Agents, kill)(), each(o.Agents, start)()) }, o.Agents},
		{"all are killed, and start one by one", func() error {
			err := each(o.Agents, kill)()
			for _, a := range o.Agents {
				err = errors.Join(err, a.Start(), cluster.Sleep(ctx, 200*time.Millisecond))
			}
			return err
		}, o.Agents},
	} {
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
	took := time.Since(began)
	stop()
	asks.Wait()
	after, lost := cluster.CPUTime(ctx, pids...)
	err = errors.Join(err, lost)
	o.say("run %d: %s: healthy after %s, the slowest response took %s", o.run, what, took.Round(100*time.Millisecond), slowest.Round(time.Millisecond))
	o.rows = append(o.rows, []string{fmt.Sprint(o.run), what, fmt.Sprintf("%.1f s", took.Seconds()), fmt.Sprintf("%d ms", slowest.Milliseconds()), fmt.Sprintf("%.0f s", (after - before).Seconds())})
	switch {
	case err != nil:
		return fmt.Errorf("%s: %w", what, err)
	case took > recoverWithin:
		o.missed = errors.Join(o.missed, fmt.Errorf("%w: %s: healthy after %s", report.ErrMissed, what, took))
	}
	if slowest > answerWithin {
		o.missed = errors.Join(o.missed, fmt.Errorf("%w: %s: an agent answered after %s", report.ErrMissed, what, slowest))
	}
	return nil
}

// slowestAnswer asks one agent after the other on its socket, as usher status does, until ctx ends.
func slowestAnswer(ctx context.Context, agents []*cluster.Agent) (slowest time.Duration) {
	for i := 0; cluster.Sleep(ctx, 250*time.Millisecond) == nil; i++ {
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
