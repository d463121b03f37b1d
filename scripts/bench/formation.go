//go:build linux

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/scripts/kit/cluster"
	"github.com/ushercluster/usher/scripts/kit/report"
)

const (
	formLimit  = 150 * time.Second
	formPoll   = 500 * time.Millisecond // long, because polls take CPU time from the agents
	calmWindow = 2 * time.Second
)

// crowd is a large cluster of usher or Consul.
type crowd struct {
	trialTarget
	start func() error
	alive func(node int) (int, error) // returns how many agents a node lists as alive

	commands [][]string // queries at the last agent, each with its program
}

// formTimes holds the seconds that each trial took, or infinity if it did not finish within formLimit.
type formTimes struct {
	formed, restarted []float64
	cpu               []float64    // of all agents, from their start until the cluster is calm
	commands          [2][]float64 // the milliseconds of each run of crowd.commands
}

// formation measures how fast agents that start together form a cluster, and how fast they recover from a restart of all. The products
// take turns, because each needs the whole machine.
func (s *scaling) formation(ctx context.Context) (out results, err error) {
	fact, compare := describeConsul(ctx, s.consul)
	if s.group > 0 {
		fact, compare = fmt.Sprintf("in groups of %d, each once the cluster has formed", s.group), false
	}

	var ours, theirs, other formTimes
	var idle []idleCost
	for i := range s.trials {
		turns := []func(dir string) error{func(dir string) (err error) {
			idle, err = s.formUsher(ctx, s.Binary, dir, &ours, i == s.trials-1)
			return err
		}}
		if s.against != "" {
			turns = append(turns, func(dir string) error {
				_, err := s.formUsher(ctx, s.against, dir, &other, false)
				return err
			})
		}
		if i%2 == 1 { // The build that goes first tends to be slower.
			slices.Reverse(turns)
		}
		if compare {
			turns = append(turns, func(dir string) error { return s.formConsul(ctx, dir, &theirs) })
		}

		for _, turn := range turns {
			if err := inDirectory(turn); err != nil {
				return out, err
			}
		}
	}

	table := report.Table{Left: 1, Head: []string{fmt.Sprintf("%d agents, seconds until", s.together), "median", "least", "most"}}
	row := func(name string, ours, theirs, other []float64, limit float64) {
		table.Rows = append(table.Rows, spread(name+", usher", "%.1f", ours))
		out.goals = append(out.goals, report.Goal{Name: name + ", slowest", Value: slices.Max(ours), Limit: formLimit.Seconds(), Unit: " s"})
		if other != nil {
			table.Rows = append(table.Rows, spread(name+", the other build", "%.1f", other))
		}
		if compare {
			table.Rows = append(table.Rows, spread(name+", Consul", "%.1f", theirs))
			ratio := report.Goal{Name: name + " / Consul", Value: report.Median(ours) / report.Median(theirs), Limit: limit}
			if math.IsInf(report.Median(theirs), 1) {
				ratio.Skipped = "Consul did not finish"
			}
			out.goals = append(out.goals, ratio)
		}
	}
	row("formed", ours.formed, theirs.formed, other.formed, 1.5)
	row("calm after a restart", ours.restarted, theirs.restarted, other.restarted, 2)
	if ours.cpu != nil && other.cpu != nil {
		const name = "formed and calm, CPU time, "
		table.Rows = append(table.Rows, spread(name+"usher", "%.1f", ours.cpu), spread(name+"the other build", "%.1f", other.cpu))
	}

	queries := report.Table{Left: 1, Head: []string{"milliseconds for", "median", "least", "most"}}
	for i, name := range []string{"usher members", "usher status --check"} {
		if ours.commands[i] == nil { // The cluster has not formed.
			continue
		}
		queries.Rows = append(queries.Rows, spread(name, "%.1f", ours.commands[i]))
		if theirs.commands[0] != nil {
			ratio := report.Median(ours.commands[i]) / report.Median(theirs.commands[0])
			out.goals = append(out.goals, report.Goal{Name: name + " / consul members", Value: ratio, Limit: 0.5})
		}
	}
	if theirs.commands[0] != nil {
		queries.Rows = append(queries.Rows, spread("consul members", "%.1f", theirs.commands[0]))
	}

	out.facts, out.tables = []string{fact}, []report.Table{table, queries}
	if idle != nil {
		out.tables = append(out.tables, report.Table{
			Left: 1, Head: costHead("idle, central / others"), Rows: [][]string{costRow("without engines", idle, s.time.Seconds())},
		})
	}
	return out, nil
}

// formUsher runs one trial. With thenIdle, it also returns what the restarted agents cost while idle.
func (s *scaling) formUsher(ctx context.Context, binary, dir string, times *formTimes, thenIdle bool) (idle []idleCost, err error) {
	c, err := cluster.New(ctx, cluster.Config{Binary: binary, Dir: dir, Nodes: s.together})
	if err != nil {
		return nil, err
	}
	all := crowd{targetOf(c), func() error { return c.Join(ctx) }, func(node int) (int, error) {
		ctx, cancel := context.WithTimeout(ctx, stallWriteLimit)
		defer cancel()
		status, err := c.Agents[node].Client.Status(ctx, api.Stale())
		return status.Counts.NodesAlive, err
	}, nil}
	if binary == s.Binary { // The other build may lack these flags.
		at := "unix:" + c.Agents[s.together-1].Socket
		all.commands = [][]string{{binary, "--address", at, "members"}, {binary, "--address", at, "status", "--check"}}
	}
	defer func() { err = errors.Join(err, killAll(ctx, all.processes), c.Close()) }()
	c.Pace = func(started int) error {
		if s.group == 0 || started%s.group != 0 {
			return nil
		}
		return cluster.Until(ctx, formLimit, "a group has joined", func(ctx context.Context) error { return all.checkFormed(ctx, started) })
	}
	finished, err := s.trial(ctx, filepath.Base(binary), all, times)
	if !finished || !thenIdle {
		return nil, err
	}
	idle, err = s.idleCosts(ctx, c)
	if err != nil { // The trials' times are still valid.
		s.Say("SKIPPED: the cost of the idle cluster: %v", err)
	}
	return idle, ctx.Err()
}

func (s *scaling) formConsul(ctx context.Context, dir string, times *formTimes) error {
	c, err := newConsul(ctx, s.consul, dir, s.together)
	if err != nil {
		return err
	}
	if err := c.secure(ctx, s.consul, dir); err != nil {
		return err
	}
	members := []string{s.consul, "members", "-http-addr", c.apis[s.together-1], "-token", c.token}
	all := crowd{trialTarget{c.processes, c.write}, func() error { return startAll(c.processes) }, c.alive, [][]string{members}}
	_, err = s.trial(ctx, "Consul", all, times)
	return errors.Join(err, killAll(ctx, c.processes))
}

// trial forms the cluster, waits until it is calm, and then kills and restarts all agents. It adds the results to times.
func (s *scaling) trial(ctx context.Context, product string, c crowd, times *formTimes) (finished bool, err error) {
	formed, restarted, began := math.Inf(1), math.Inf(1), time.Now()
	defer func() {
		times.formed, times.restarted = append(times.formed, formed), append(times.restarted, restarted)
	}()
	await := func(what string, check func(context.Context) error) (seconds float64) {
		if err := cluster.Until(ctx, formLimit, what, check); err != nil {
			s.Say("%s: %v", product, errors.Join(err, c.checkRunning()))
			return math.Inf(1)
		}
		s.Say("%s: %s after %.1f s", product, what, time.Since(began).Seconds())
		return time.Since(began).Seconds()
	}
	if err := c.start(); err != nil {
		return false, err
	}
	formed = await("formed", func(ctx context.Context) error { return c.checkFormed(ctx, len(c.processes)) })
	if math.IsInf(formed, 1) {
		return false, ctx.Err()
	}
	await("calm", c.checkCalm)
	cpu, err := cluster.CPUTime(ctx, c.pids()...)
	times.cpu = append(times.cpu, cpu.Seconds())
	if err := cmp.Or(err, c.timeCommands(ctx, times), killAll(ctx, c.processes)); err != nil {
		return false, err
	}
	began = time.Now()
	if err := startAll(c.processes); err != nil {
		return false, err
	}
	restarted = await("restarted and calm", c.checkCalm)
	return !math.IsInf(restarted, 1), ctx.Err()
}

// timeCommands runs each of the commands 30 times, and adds their times.
func (c crowd) timeCommands(ctx context.Context, times *formTimes) error {
	for range 30 {
		for i, line := range c.commands {
			began := time.Now()
			out, err := exec.CommandContext(ctx, line[0], line[1:]...).CombinedOutput()
			times.commands[i] = append(times.commands[i], time.Since(began).Seconds()*1000)

			// Agents without engines refuse new users, which is a critical warning. A new central node may not have reached this one yet.
			if err != nil && !strings.Contains(string(out), "critical warning") && !strings.Contains(string(out), "no quorum") {
				return fmt.Errorf("%s: %w: %s", line[0], err, out)
			}
		}
	}
	return nil
}

// checkFormed returns nil if the first and the last of n agents list all as alive, and a write at the last one succeeds.
func (c crowd) checkFormed(ctx context.Context, n int) error {
	for _, node := range []int{0, n - 1} {
		alive, err := c.alive(node)
		if err == nil && alive != n {
			err = fmt.Errorf("%s lists %d agents as alive", c.processes[node].Name, alive)
		}
		if err != nil {
			return errors.Join(err, cadence.Sleep(ctx, formPoll))
		}
	}
	return c.write(n-1, 1)
}

func (c crowd) pids() (all []int) {
	for _, p := range c.processes {
		all = append(all, p.PID())
	}
	return all
}

// checkCalm returns nil if all agents together use less than one core, and have formed a cluster.
func (c crowd) checkCalm(ctx context.Context) error {
	pids := c.pids()
	from, err := markAfter(ctx, 0, pids)
	if err != nil {
		return err
	}
	to, err := markAfter(ctx, calmWindow, pids)
	if err != nil {
		return err
	}
	if cores := (to.servers - from.servers).Seconds() / to.at.Sub(from.at).Seconds(); cores >= 1 {
		return fmt.Errorf("the agents use %.1f cores", cores)
	}
	return c.checkFormed(ctx, len(pids))
}

func (c crowd) checkRunning() error {
	for _, p := range c.processes {
		if !p.Running() {
			return fmt.Errorf("%s has exited: %s", p.Name, p.Words())
		}
	}
	return nil
}

func startAll(all []*cluster.Process) error {
	for _, p := range all {
		if err := p.Start(); err != nil {
			return err
		}
	}
	return nil
}

// killAll kills all processes at the same time, even if ctx has ended.
func killAll(ctx context.Context, all []*cluster.Process) error {
	var wg sync.WaitGroup
	errs := make([]error, len(all))
	for i, p := range all {
		wg.Go(func() { errs[i] = p.Kill(context.WithoutCancel(ctx)) })
	}
	wg.Wait()
	return errors.Join(errs...)
}
