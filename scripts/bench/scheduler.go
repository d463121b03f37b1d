//go:build linux

package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/scripts/kit/cluster"
	"github.com/ushercluster/usher/scripts/kit/report"
)

const (
	documents  = 1000           // enough that concurrent tasks reload different documents
	planters   = 64             // number of concurrent writers of tasks and settings
	far        = 24 * time.Hour // the tasks' interval, and the delay of those that must not run
	idleSettle = 3 * time.Second
	stall      = time.Minute // the benchmark fails if no run ends for this long
)

// scheduled holds the results for one cluster.
type scheduled struct {
	parallel   int
	writes     float64         // setting writes per second
	bare, idle resting         // without tasks, and with all of them
	late       []time.Duration // how long after its due time each run started
	took       time.Duration   // from the due time until the last run ended
	central    time.Duration   // CPU time of the central node meanwhile
	memory     float64         // the central node's peak memory
}

// resting holds the CPU use and memory of an idle central node.
type resting struct{ percent, memory float64 }

// scheduler measures how fast three agents run thousands of tasks that are due at the same moment, and what the tasks cost while none is
// due. Every task must run exactly once and succeed.
func scheduler(ctx context.Context, args []string, out, progress io.Writer) error {
	var tasks int
	var idle time.Duration
	var parallel string
	r, err := report.Parse(ctx, "scheduler", args, out, progress, func(f *flag.FlagSet) {
		f.IntVar(&tasks, "tasks", 10_000, "how many tasks there are, at most 10000")
		f.DurationVar(&idle, "idle", 30*time.Second, "for how long an idle cluster is measured")
		f.StringVar(&parallel, "parallel", "4,64", "values of scheduler.parallel, each with a cluster of its own")
	})
	if err != nil {
		return err
	}
	each, err := report.Numbers(parallel, 1, 64)
	if err != nil {
		return err
	}
	var found []scheduled
	for _, n := range each {
		r.Say("at most %d runs a node", n)
		cfg := cluster.Config{Binary: r.Binary, Nodes: 3, Engines: slices.Repeat([]string{"builtin"}, 3)}
		err := onCluster(ctx, cfg, func(c *cluster.Cluster) error {
			s := &planner{Cluster: c, scheduled: scheduled{parallel: n}}
			if err := s.measure(ctx, tasks, idle); err != nil {
				return err
			}
			found = append(found, s.scheduled)
			return nil
		})
		if err != nil {
			return fmt.Errorf("at most %d runs a node: %w", n, err)
		}
	}
	tables, goals := schedulerFigures(found, tasks)
	return r.Finish([]string{fmt.Sprintf("%d tasks on 3 nodes; an idle cluster is measured for %s", tasks, idle)}, tables, goals...)
}

// planner is a cluster whose central node is measured. The measurement fails if that node changes.
type planner struct {
	*cluster.Cluster
	scheduled
	at int // index of the central node
}

func (p *planner) measure(ctx context.Context, tasks int, idle time.Duration) (err error) {
	dir := filepath.Dir(p.Agents[0].Top())
	for i := range documents {
		if err := os.WriteFile(filepath.Join(dir, document(i)+".csv"), []byte("month,sales\njan,1\nfeb,2\nmar,3\n"), 0o600); err != nil {
			return fmt.Errorf("write a document: %w", err)
		}
	}
	if p.at, err = p.Leader(ctx); err != nil {
		return err
	}
	if _, err := p.Agents[0].Client.SetSetting(ctx, "scheduler.parallel", strconv.Itoa(p.parallel)); err != nil {
		return err
	}
	all := &agents{}
	s, err := load(ctx, planters, warmUp, 2*time.Second, p.PIDs(), func(worker int) loadClient {
		return &settingClient{u: all, kind: put, key: worker, conn: p.Agents[p.at].Conn(p.Token, askTimeout)}
	})
	if err != nil {
		return err
	}
	p.writes = s.rate
	if p.bare, err = p.rest(ctx, idle); err != nil {
		return err
	}
	if err := p.putTasks(ctx, tasks, time.Now().Add(far)); err != nil {
		return err
	}
	if p.idle, err = p.rest(ctx, idle); err != nil {
		return err
	}
	if err := p.burst(ctx, tasks); err != nil {
		return err
	}
	if now, err := p.Leader(ctx); err != nil || now != p.at {
		return errors.Join(errors.New("the central node changed during the measurement, so the results are invalid"), err)
	}
	return nil
}

func document(i int) string { return fmt.Sprintf("document-%d", i%documents) }

// rest measures the idle central node for d.
func (p *planner) rest(ctx context.Context, d time.Duration) (r resting, err error) {
	central := []int{p.Agents[p.at].PID()}
	from, err := markAfter(ctx, idleSettle, central)
	if err != nil {
		return r, err
	}
	to, err := markAfter(ctx, d, central)
	if err != nil {
		return r, err
	}
	r.percent = 100 * (to.servers - from.servers).Seconds() / to.at.Sub(from.at).Seconds()
	r.memory, err = cluster.Memory(central[0], "VmRSS")
	return r, err
}

// putTasks creates or updates the tasks, so that they run at due and then daily.
func (p *planner) putTasks(ctx context.Context, tasks int, due time.Time) error {
	var next atomic.Int64
	errs := make(chan error, planters)
	for range planters {
		go func() {
			conn := p.Agents[p.at].Conn(p.Token, askTimeout)
			defer conn.Close()
			for i := int(next.Add(1)) - 1; i < tasks && ctx.Err() == nil; i = int(next.Add(1)) - 1 {
				body := fmt.Sprintf(`{"document":%q,"every":%q,"start":%q}`, document(i), far, due.UTC().Format(time.RFC3339))
				a, err := conn.Ask("PUT", fmt.Sprintf("/v1/tasks/task-%05d", i), body)
				if err != nil || a.Status != 200 {
					errs <- fmt.Errorf("put a task: %d %.300s (%w)", a.Status, a.Body, err)
					return
				}
			}
			errs <- ctx.Err()
		}()
	}
	var err error
	for range planters {
		err = errors.Join(err, <-errs)
	}
	return err
}

// burst makes all tasks due at the same moment and waits until each has run. It watches the agents' metrics, because listing the
// runs would load the central node.
func (p *planner) burst(ctx context.Context, tasks int) error {
	due := time.Now().Add(10*time.Second + time.Duration(tasks)*2*time.Millisecond).Truncate(time.Second)
	if err := p.putTasks(ctx, tasks, due); err != nil {
		return err
	}
	if late := time.Since(due.Add(-time.Second)); late > 0 {
		return fmt.Errorf("changing %d tasks took %s too long", tasks, late.Round(time.Millisecond))
	}
	central := []int{p.Agents[p.at].PID()}
	from, err := markAfter(ctx, time.Until(due.Add(-time.Second)), central)
	if err != nil {
		return err
	}
	for ended, news := 0.0, time.Now(); ended < float64(tasks); {
		if err := cadence.Sleep(ctx, 500*time.Millisecond); err != nil {
			return err
		}
		now := 0.0
		for _, a := range p.Agents {
			text, err := a.Client.Metrics(ctx)
			if err != nil {
				return fmt.Errorf("read the metrics of %s: %w", a.Name, err)
			}
			now += cluster.Metric(text, "usher_scheduler_occurrences_total")
		}
		if now > ended {
			ended, news = now, time.Now()
		} else if time.Since(news) > stall {
			return fmt.Errorf("%.0f of %d runs have ended, and none within the last %s", ended, tasks, stall)
		}
	}
	to, err := markAfter(ctx, 0, central)
	if err != nil {
		return err
	}
	p.central = to.servers - from.servers
	if p.memory, err = cluster.Memory(central[0], "VmHWM"); err != nil {
		return err
	}
	return p.history(ctx, tasks, due)
}

// history reads from the state when each task ran.
func (p *planner) history(ctx context.Context, tasks int, due time.Time) error {
	all, err := api.All(ctx, func(ctx context.Context, opts ...api.Option) (api.List[api.Occurrence], error) {
		return p.Agents[p.at].Client.Occurrences(ctx, api.OccurrenceFilter{}, opts...)
	})
	if err != nil {
		return fmt.Errorf("read the history: %w", err)
	}
	if len(all.Items) != tasks {
		return fmt.Errorf("%d tasks have %d occurrences", tasks, len(all.Items))
	}
	for _, o := range all.Items {
		if o.State != "succeeded" || o.Attempt != 1 || !o.Due.Equal(due) {
			return fmt.Errorf("%s is %s at attempt %d: %s", o.ID, o.State, o.Attempt, o.Error)
		}
		p.late = append(p.late, o.Started.Sub(due))
		p.took = max(p.took, o.Ended.Sub(due))
	}
	slices.Sort(p.late)
	return nil
}

// schedulerFigures builds the report. Its goal compares the rate of scheduler commands (claim, start and finish for each run) with
// the cluster's plain write throughput. Runs also spend time reloading, so they cannot match that throughput, but the goal is
// missed if nodes have to wait for the central node's decisions.
func schedulerFigures(found []scheduled, tasks int) ([]report.Table, []report.Goal) {
	due := report.Table{Left: 1, Head: []string{
		"all due at once", "runs a second", "late p50", "late p99", "late most",
		"central CPU µs each", "central MiB", "settings written a second",
	}}
	idle := report.Table{Left: 1, Head: []string{"idle", "central CPU", "central MiB"}}
	var goals []report.Goal
	for _, f := range found {
		name, runs := fmt.Sprintf("%d runs a node at most", f.parallel), float64(len(f.late))/f.took.Seconds()
		late := func(p float64) string { return fmt.Sprintf("%.2f s", report.Percentile(f.late, p).Seconds()) }
		due.Rows = append(due.Rows, []string{
			name, fmt.Sprintf("%.0f", runs), late(0.5), late(0.99), late(1), fmt.Sprint(f.central.Microseconds() / int64(len(f.late))),
			fmt.Sprintf("%.0f", f.memory/(1<<20)), fmt.Sprintf("%.0f", f.writes),
		})
		for what, r := range map[string]resting{"no task": f.bare, fmt.Sprintf("%d tasks, none due", tasks): f.idle} {
			idle.Rows = append(idle.Rows, []string{what, fmt.Sprintf("%.2f %%", r.percent), fmt.Sprintf("%.0f", r.memory/(1<<20))})
		}
		goals = append(goals,
			report.Goal{Name: name + ": commands for runs a second", Limit: 0.1, AtLeast: true, Unit: " x", Value: 3 * runs / f.writes,
				Note: "of the settings that the same cluster writes a second"},
			report.Goal{Name: fmt.Sprintf("%d idle tasks: processor of the central node", tasks), Limit: 2, Unit: " %",
				Value: f.idle.percent, Note: "of a core"})
	}
	slices.SortFunc(idle.Rows, func(a, b []string) int { return strings.Compare(a[0], b[0]) })
	return []report.Table{due, idle}, goals
}
