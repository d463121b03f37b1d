//go:build linux

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"os/exec"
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

// The goals are the highest ratios of usher's median to Consul's.
const (
	votingGoal    = 1.0
	formedGoal    = 1.5
	restartedGoal = 2.0
	queryGoal     = 0.5
)

// crowd is a cluster of usher or Consul whose agents start together.
type crowd struct {
	trialTarget
	product string
	start   func() error
	alive   func(node int) (int, error) // returns how many agents a node lists as alive or suspect
	voters  func(node int) (int, error) // returns how many voters a node knows of

	commands [][]string       // queries at the last agent, each with its program
	agents   *cluster.Cluster // nil for Consul
}

// formTimes holds the seconds that each trial of one product took, or infinity if it did not finish within formLimit.
type formTimes struct {
	voting, formed, restarted []float64
	cpu                       []float64    // of all agents, from their start until the cluster is calm
	commands                  [2][]float64 // the milliseconds of each run of crowd.commands
	idle                      []idleCost   // of usher's restarted agents in the last trial
}

// contest holds the results of all products.
type contest struct{ usher, other, consul formTimes }

// formation measures how fast agents that start together form a cluster, and how fast they recover from a restart of all.
func (s *scaling) formation(ctx context.Context) (out results, err error) {
	fact, compare := describeConsul(ctx, s.consul)
	if s.group > 0 {
		fact, compare = fmt.Sprintf("in groups of %d, each once the cluster has formed", s.group), false
	}

	var all contest
	if s.runs("three") {
		err = s.takeTurns(ctx, 3, compare, &all, s.threeTrial)
	}
	if err == nil && (s.runs("form") || s.runs("restart")) {
		err = s.takeTurns(ctx, s.together, compare, &all, s.largeTrial)
	}
	if err != nil {
		return out, err
	}

	out.facts = []string{fact}
	s.reportTimes(&out, &all)
	s.reportCalm(&out, &all)
	return out, nil
}

// takeTurns runs the trials on new clusters of n agents. The products take turns, because each needs the whole machine.
func (s *scaling) takeTurns(
	ctx context.Context, n int, withConsul bool, all *contest, trial func(context.Context, crowd, *formTimes) error,
) error {
	into := func(times *formTimes) func(crowd) error {
		return func(c crowd) error {
			if err := cmp.Or(trial(ctx, c, times), c.checkRunning()); err != nil {
				return fmt.Errorf("%d agents of %s: %w", n, c.product, err)
			}
			return nil
		}
	}

	for i := range s.trials {
		turns := []func(dir string) error{func(dir string) error { return s.onUsherCrowd(ctx, s.Binary, dir, n, into(&all.usher)) }}
		if s.against != "" {
			turns = append(turns, func(dir string) error { return s.onUsherCrowd(ctx, s.against, dir, n, into(&all.other)) })
		}
		if i%2 == 1 { // The build that goes first tends to be slower.
			slices.Reverse(turns)
		}
		if withConsul {
			turns = append(turns, func(dir string) error { return s.onConsulCrowd(ctx, dir, n, into(&all.consul)) })
		}

		for _, turn := range turns {
			if err := inDirectory(turn); err != nil {
				return err
			}
		}
	}
	return nil
}

// reportTimes adds the table of seconds, and its goals.
func (s *scaling) reportTimes(out *results, all *contest) {
	table := report.Table{Left: 1, Head: []string{"seconds until", "median", "least", "most"}}
	row := func(name string, ours, theirs, other []float64, limit float64) {
		if ours == nil { // This part has not run.
			return
		}
		table.Rows = append(table.Rows, spread(name+", usher", "%.2f", ours))
		out.goals = append(out.goals, report.Goal{Name: name + ", slowest", Value: slices.Max(ours), Limit: formLimit.Seconds(), Unit: " s"})

		if other != nil {
			var ratios []float64
			for i := range ours {
				ratios = append(ratios, ours[i]/other[i])
			}
			table.Rows = append(table.Rows, spread(name+", the other build", "%.2f", other),
				spread(name+", usher / the other build in each trial", "%.2f", ratios))
		}

		if theirs != nil {
			table.Rows = append(table.Rows, spread(name+", Consul", "%.2f", theirs))
			ratio := report.Goal{Name: name + " / Consul", Value: report.Median(ours) / report.Median(theirs), Limit: limit}
			if math.IsInf(report.Median(theirs), 1) {
				ratio.Skipped = "Consul did not finish"
			}
			out.goals = append(out.goals, ratio)
		}
	}

	ours, theirs, other := all.usher, all.consul, all.other
	row("three agents start, until all vote", ours.voting, theirs.voting, other.voting, votingGoal)
	row(fmt.Sprintf("%d agents form a cluster", s.together), ours.formed, theirs.formed, other.formed, formedGoal)
	row("calm after a restart", ours.restarted, theirs.restarted, other.restarted, restartedGoal)
	if ours.cpu != nil && other.cpu != nil {
		const name = "formed and calm, CPU time, "
		table.Rows = append(table.Rows, spread(name+"usher", "%.1f", ours.cpu), spread(name+"the other build", "%.1f", other.cpu))
	}
	out.tables = append(out.tables, table)
}

// reportCalm adds what was measured in calm clusters, if anything: the queries with their goals, and the idle cost.
func (s *scaling) reportCalm(out *results, all *contest) {
	ours, theirs := all.usher, all.consul
	if ours.commands[0] == nil {
		return
	}

	queries := report.Table{Left: 1, Head: []string{"milliseconds for", "median", "least", "most"}}
	for i, name := range []string{"usher members", "usher status --check"} {
		queries.Rows = append(queries.Rows, spread(name, "%.1f", ours.commands[i]))
		if theirs.commands[0] != nil {
			ratio := report.Median(ours.commands[i]) / report.Median(theirs.commands[0])
			out.goals = append(out.goals, report.Goal{Name: name + " / consul members", Value: ratio, Limit: queryGoal})
		}
	}
	if theirs.commands[0] != nil {
		queries.Rows = append(queries.Rows, spread("consul members", "%.1f", theirs.commands[0]))
	}
	out.tables = append(out.tables, queries)

	if ours.idle != nil {
		out.tables = append(out.tables, report.Table{
			Left: 1, Head: costHead("idle, central / others"), Rows: [][]string{costRow("without engines", ours.idle, s.time.Seconds())},
		})
	}
}

// onUsherCrowd calls do with n agents that have not started yet, and kills them afterwards.
func (s *scaling) onUsherCrowd(ctx context.Context, binary, dir string, n int, do func(crowd) error) error {
	c, err := cluster.New(ctx, cluster.Config{Binary: binary, Dir: dir, Nodes: n})
	if err != nil {
		return err
	}

	all := crowd{trialTarget: targetOf(c), product: "the other build", start: func() error { return c.Join(ctx) }}
	all.alive = func(node int) (int, error) {
		ctx, cancel := context.WithTimeout(ctx, stallWriteLimit)
		defer cancel()
		nodes, err := api.All(ctx, c.Agents[node].Client.Nodes, api.Stale())
		return len(slices.DeleteFunc(nodes.Items, func(n api.Node) bool { return !n.Status.Running() })), err
	}
	all.voters = func(node int) (int, error) {
		ctx, cancel := context.WithTimeout(ctx, stallWriteLimit)
		defer cancel()
		status, err := c.Agents[node].Client.Status(ctx, api.Stale())
		return status.Servers.Voters, err
	}
	if binary == s.Binary { // The other build may lack these flags.
		at := "unix:" + c.Agents[n-1].Socket
		all.commands = [][]string{{binary, "--address", at, "members"}, {binary, "--address", at, "status", "--check"}}
		all.product, all.agents = "usher", c
	}

	c.Pace = func(started int) error {
		if s.group == 0 || started%s.group != 0 {
			return nil
		}
		return cluster.Until(ctx, formLimit, "a group has joined", func(ctx context.Context) error { return all.checkFormed(ctx, started) })
	}
	return errors.Join(do(all), killAll(ctx, all.processes), c.Close())
}

// onConsulCrowd is like onUsherCrowd, for Consul.
func (s *scaling) onConsulCrowd(ctx context.Context, dir string, n int, do func(crowd) error) error {
	c, err := newConsul(ctx, s.consul, dir, n)
	if err != nil {
		return err
	}
	if err := c.configureForProduction(ctx, s.consul, dir); err != nil {
		return err
	}

	all := crowd{
		trialTarget: trialTarget{c.processes, c.write}, product: "Consul", start: func() error { return startAll(c.processes) },
		alive: c.alive, voters: c.voters, commands: [][]string{{s.consul, "members", "-http-addr", c.apis[n-1], "-token", c.token}},
	}
	return errors.Join(do(all), killAll(ctx, c.processes))
}

// threeTrial starts the agents and waits until all vote. It adds the result to times.
func (s *scaling) threeTrial(ctx context.Context, c crowd, times *formTimes) error {
	began := time.Now()
	if err := c.start(); err != nil {
		return err
	}

	took, err := s.await(ctx, c, began, "all vote", c.checkVoting)
	times.voting = append(times.voting, took)
	return err
}

// largeTrial forms the cluster. For the part restart, it then waits until the cluster is calm, and kills and restarts all agents. It adds
// the results to times.
func (s *scaling) largeTrial(ctx context.Context, c crowd, times *formTimes) error {
	began := time.Now()
	if err := c.start(); err != nil {
		return err
	}
	formed, err := s.await(ctx, c, began, "formed", func(ctx context.Context) error { return c.checkFormed(ctx, len(c.processes)) })
	times.formed = append(times.formed, formed)
	if err != nil || !s.runs("restart") {
		return err
	}

	restarted := math.Inf(1)
	if !math.IsInf(formed, 1) {
		restarted, err = s.restart(ctx, c, began, times)
	}
	times.restarted = append(times.restarted, restarted)

	isLastOfUsher := c.agents != nil && len(times.restarted) == s.trials
	hasRecovered := err == nil && !math.IsInf(restarted, 1)
	if !hasRecovered || !isLastOfUsher || !s.runs("idle") {
		return err
	}
	if times.idle, err = s.idleCosts(ctx, c.agents); err != nil { // The trials' times are still valid.
		s.Say("SKIPPED: the cost of the idle cluster: %v", err)
	}
	return ctx.Err()
}

// restart waits until a cluster that was started at began is calm, and adds its CPU time and queries to times. It then restarts all agents,
// and returns the seconds until they are calm again.
func (s *scaling) restart(ctx context.Context, c crowd, began time.Time, times *formTimes) (float64, error) {
	if _, err := s.await(ctx, c, began, "calm", c.checkCalm); err != nil {
		return 0, err
	}
	cpu, err := cluster.CPUTime(ctx, c.pids()...)
	times.cpu = append(times.cpu, cpu.Seconds())
	if err := cmp.Or(err, c.timeCommands(ctx, times), c.checkRunning(), killAll(ctx, c.processes)); err != nil {
		return 0, err
	}

	began = time.Now()
	if err := startAll(c.processes); err != nil {
		return 0, err
	}
	return s.await(ctx, c, began, "restarted and calm", c.checkCalm)
}

// await returns the seconds from began until check succeeds, or infinity if it does not within formLimit. It fails as soon as an agent
// has exited.
func (s *scaling) await(ctx context.Context, c crowd, began time.Time, what string, check func(context.Context) error) (float64, error) {
	var exited error
	late := cluster.Until(ctx, formLimit, what, func(ctx context.Context) error {
		if exited = c.checkRunning(); exited != nil {
			return nil
		}
		return check(ctx)
	})
	seconds := time.Since(began).Seconds()

	if err := cmp.Or(exited, ctx.Err()); err != nil {
		return 0, err
	}
	if late != nil {
		s.Say("%s: %v", c.product, late)
		return math.Inf(1), nil
	}
	s.Say("%s: %s after %.2f s", c.product, what, seconds)
	return seconds, nil
}

// checkVoting returns nil if every agent knows that all are voters, and a write at the last one succeeds.
func (c crowd) checkVoting(context.Context) error {
	for node, p := range c.processes {
		voters, err := c.voters(node)
		if err != nil {
			return err
		}
		if voters != len(c.processes) {
			return fmt.Errorf("%s knows of %d voters", p.Name, voters)
		}
	}
	return c.write(len(c.processes)-1, 1)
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

// checkFormed returns nil if the first and the last of n agents list all as alive or suspect, and a write at the last one succeeds.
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
