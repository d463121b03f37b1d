//go:build linux

package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"slices"
	"syscall"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/scripts/kit/cluster"
	"github.com/ushercluster/usher/scripts/kit/report"
	"github.com/ushercluster/usher/scripts/lab/world"
)

const (
	losingWriters = 16
	movingWriters = 32

	settle = 500 * time.Millisecond // pause between moving the writers off the leader and failing it
	// damped is the pause after each failure. Crash detection does not trigger twice within 10 s, so the pause must be longer.
	damped = 11 * time.Second
	whole  = time.Minute // time limit for the cluster to recover
)

// series holds the write outages measured for one kind of leader failure or move.
type series struct {
	what  string
	nodes int
	took  []time.Duration
}

const (
	killed  = "leader killed"
	stopped = "leader stopped (SIGSTOP)"
	cutOff  = "leader behind a black hole"
	moved   = "planned move"
)

// failing collects the failover results of all clusters.
type failing struct {
	*report.Run
	found                          []series
	acknowledged, unknown, unmoved int
}

// failover measures how long writes are unavailable when the leader fails, or when an operator moves the leadership. Writers use
// the other nodes, and switch to the next node as soon as an attempt fails. At the end, every key must hold its last acknowledged
// value or a later one.
func failover(ctx context.Context, args []string, out, progress io.Writer) error {
	var kills, moves int
	var sizes, only, consul string
	r, err := report.Parse(ctx, "failover", args, out, progress, func(f *flag.FlagSet) {
		f.IntVar(&kills, "kills", 40, "number of times the leader is killed; it is stopped and cut off an eighth as often")
		f.IntVar(&moves, "moves", 40, "how often the leadership is moved")
		f.StringVar(&sizes, "nodes", "3,5", "sizes of the clusters")
		f.StringVar(&only, "only", "", "run only one part: losses or stalls")
		f.StringVar(&consul, "consul", "consul", "Consul binary to compare with during stalls; skipped if it is not installed")
	})
	if err != nil {
		return err
	}
	nodes, err := report.Numbers(sizes, 3, 9)
	if err != nil {
		return err
	}
	if !slices.Contains([]string{"", "losses", "stalls"}, only) {
		return fmt.Errorf("%w: --only must be losses or stalls", report.ErrUsage)
	}
	var slow results
	if only != "losses" {
		if slow, err = stalls(ctx, r, consul); err != nil {
			return err
		}
	}
	if only == "stalls" {
		return r.Finish(slow.facts, slow.tables, slow.goals...)
	}
	m := &failing{Run: r}
	missing := world.Missing()
	for _, n := range nodes {
		err := onCluster(ctx, cluster.Config{Binary: r.Binary, Nodes: n}, func(c *cluster.Cluster) error {
			kill := func(i int) (time.Time, error) { at := time.Now(); return at, c.Agents[i].Kill(ctx) }
			if err := m.lose(ctx, c, killed, kills, kill, func(i int) error { return c.Agents[i].Start() }); err != nil {
				return err
			}
			stop := func(i int) (time.Time, error) { at := time.Now(); return at, c.Agents[i].Signal(syscall.SIGSTOP) }
			resume := func(i int) error { return c.Agents[i].Signal(syscall.SIGCONT) }
			if err := m.lose(ctx, c, stopped, max(1, kills/8), stop, resume); err != nil {
				return err
			}
			return m.move(ctx, c, moves)
		})
		if err == nil && missing == "" {
			err = m.holes(ctx, n, max(1, kills/8))
		}
		if err != nil {
			return fmt.Errorf("%d nodes: %w", n, err)
		}
	}
	facts := []string{
		fmt.Sprintf("%d writers during leader failures, %d during planned moves; an attempt times out after %s and is retried at another node",
			losingWriters, movingWriters, cluster.TryTimeout),
		fmt.Sprintf("acknowledged: %d writes, none was lost; outcome unknown: %d", m.acknowledged, m.unknown),
		fmt.Sprintf("planned moves in which the chosen node lost the election and the old leader stayed: %d; the results include them", m.unmoved),
	}
	if missing != "" {
		facts = append(facts, "SKIPPED: black holes: "+missing)
	}
	table, goals := m.figures()
	return r.Finish(append(facts, slow.facts...), append(slow.tables, table), append(goals, slow.goals...)...)
}

// holes measures failover when the leader's network is disconnected, on a cluster in network namespaces.
func (m *failing) holes(ctx context.Context, n, times int) (err error) {
	w, err := world.Open(ctx, world.Config{Binary: m.Binary, Nodes: n})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, w.Close()) }()
	// cut returns the time after the node was disconnected, because disconnecting takes a moment.
	cut := func(i int) (time.Time, error) { err := w.Nodes[i].Plug(ctx, false); return time.Now(), err }
	return m.lose(ctx, w.Cluster, cutOff, times, cut, func(i int) error { return w.Nodes[i].Plug(ctx, true) })
}

// lose repeatedly fails the leader while the writers use the other nodes. away causes the failure and returns its time; back undoes
// it.
func (m *failing) lose(
	ctx context.Context, c *cluster.Cluster, what string, times int, away func(i int) (time.Time, error), back func(i int) error,
) error {
	return m.series(ctx, c, what, times, losingWriters, func(w *cluster.Writers) (time.Duration, error) {
		leader, err := c.Leader(ctx)
		if err != nil {
			return 0, err
		}
		w.Avoid(leader)
		w.Pause(false)
		if err := cadence.Sleep(ctx, settle); err != nil {
			return 0, err
		}
		if now, err := c.Leader(ctx); err != nil || now != leader {
			return 0, fmt.Errorf("the leadership moved unexpectedly from %d to %d (%w)", leader, now, err)
		}
		at, err := away(leader)
		if err != nil {
			return 0, err
		}
		span, err := w.Recovered(ctx, at, whole)
		if err != nil {
			return 0, err
		}
		if _, err := c.Leader(ctx, leader); err != nil {
			return 0, fmt.Errorf("no node took over: %w", err)
		}
		w.Pause(true)
		if err := back(leader); err != nil {
			return 0, err
		}
		if err := c.Whole(ctx, whole); err != nil {
			return 0, err
		}
		return span.Outage(), cadence.Sleep(ctx, time.Until(at.Add(span.Outage()).Add(damped)))
	})
}

// move measures planned leadership moves while the writers use all nodes.
func (m *failing) move(ctx context.Context, c *cluster.Cluster, times int) error {
	return m.series(ctx, c, moved, times, movingWriters, func(w *cluster.Writers) (time.Duration, error) {
		leader, err := c.Leader(ctx)
		if err != nil {
			return 0, err
		}
		if err := cadence.Sleep(ctx, settle); err != nil {
			return 0, err
		}
		began := time.Now()
		_, err = c.Agents[leader].Client.MoveCentral(ctx, "")
		if refused, ok := errors.AsType[*api.Problem](err); ok && refused.Code == api.CodeConflict {
			m.unmoved++ // the move was refused, but its attempt still delayed writes, so it is measured too
		} else if err != nil {
			return 0, fmt.Errorf("move: %w", err)
		}
		if err := cadence.Sleep(ctx, time.Second); err != nil {
			return 0, err
		}
		return w.Since(began).Gap(), nil
	})
}

// series calls once the given number of times under a write load, and then checks for lost writes.
func (m *failing) series(
	ctx context.Context, c *cluster.Cluster, what string, times, writers int, once func(*cluster.Writers) (time.Duration, error),
) error {
	s := series{what: what, nodes: len(c.Agents)}
	w := c.NewWriters()
	w.Start(writers)
	defer w.Stop()
	for i := range times {
		took, err := once(w)
		if err != nil {
			return fmt.Errorf("%s, time %d of %d: %w", what, i+1, times, err)
		}
		s.took = append(s.took, took)
		m.Say("%d nodes, %s, %d of %d: %.0f ms", s.nodes, what, i+1, times, report.Milliseconds(took))
	}
	w.Stop()
	if err := cadence.Sleep(ctx, cluster.LateWrites); err != nil {
		return err
	}
	final, _, err := c.Finals(ctx)
	if err != nil {
		return err
	}
	writes, unknown := w.Writes()
	m.acknowledged, m.unknown = m.acknowledged+len(writes)-unknown, m.unknown+unknown
	m.found = append(m.found, s)
	return cluster.Lost(writes, final)
}

func (m *failing) figures() (report.Table, []report.Goal) {
	t := report.Table{Left: 1, Head: []string{"what", "nodes", "times", "median ms", "95 % ms", "longest ms"}}
	var goals []report.Goal
	for _, s := range m.found {
		slices.Sort(s.took)
		median := report.Milliseconds(report.Median(s.took))
		p95, most := report.Milliseconds(report.Percentile(s.took, 0.95)), report.Milliseconds(report.Percentile(s.took, 1))
		t.Rows = append(t.Rows, []string{
			s.what, fmt.Sprint(s.nodes), fmt.Sprint(len(s.took)),
			fmt.Sprintf("%.0f", median), fmt.Sprintf("%.0f", p95), fmt.Sprintf("%.0f", most),
		})
		goal := func(name string, value, limit float64) {
			goals = append(goals, report.Goal{
				Name: fmt.Sprintf("%s, %d nodes, %s", s.what, s.nodes, name),
				Unit: " ms", Limit: limit, Value: value, Note: fmt.Sprintf("of %d", len(s.took)),
			})
		}
		switch s.what {
		case killed:
			goal("median", median, 60)
			goal("longest", most, 250)
		case moved:
			goal("median", median, 50)
			goal("95 %", p95, 200)
		}
	}
	return t, goals
}
