//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/scripts/kit/cluster"
	"github.com/ushercluster/usher/scripts/kit/report"
)

const (
	stallNodes      = 3
	stallRun        = 150 * time.Millisecond // how long a process runs between two stalls
	stallWarmUp     = 20 * time.Second
	stallWrites     = 30
	stallWriteLimit = 15 * time.Second
	stallTasks      = 2 // one for each active node
	stallUsers      = 6
)

// trialTarget is a cluster of usher or Consul.
type trialTarget struct {
	processes []*cluster.Process
	write     func(node, seq int) error
}

// checkRunning returns an error if a process has exited.
func (t trialTarget) checkRunning() error {
	for _, p := range t.processes {
		if !p.Running() {
			return fmt.Errorf("%s has exited: %s", p.Name, p.Words())
		}
	}
	return nil
}

// stalls measures what still works while all agents keep stalling, as on an overcommitted host.
func stalls(ctx context.Context, r *report.Run, consul string) (out results, err error) {
	fact, hasConsul := describeConsul(ctx, consul)
	table := report.Table{Left: 1, Head: []string{
		"all stall for", "writes of 30", "median ms", "tasks aborted", "sessions moved", "standbys activated",
	}}
	for _, mean := range []time.Duration{800 * time.Millisecond, 1500 * time.Millisecond} {
		row := func(who string, took []time.Duration, more ...string) {
			median := fmt.Sprintf("%.0f", report.Milliseconds(report.Median(took)))
			table.Rows = append(table.Rows, append([]string{fmt.Sprintf("%s, %s", mean, who), fmt.Sprint(len(took)), median}, more...))
		}
		took, h, err := stallUsher(ctx, r, mean)
		if err != nil {
			return out, fmt.Errorf("stalls of %s: %w", mean, err)
		}
		row("usher", took, fmt.Sprint(h.tasks), fmt.Sprint(h.sessions), fmt.Sprint(h.standbys))
		name := fmt.Sprintf("stalls of %s, ", mean)
		out.goals = append(out.goals, report.Goal{Name: name + "writes", AtLeast: true, Limit: stallWrites - 1, Value: float64(len(took))},
			report.Goal{Name: name + "tasks, sessions and standbys affected", Value: float64(h.tasks + h.sessions + h.standbys)})
		if !hasConsul {
			continue
		}
		if err := inDirectory(func(dir string) error {
			return onConsul(ctx, consul, dir, func(t trialTarget) (err error) { took, err = t.trial(ctx, r, mean); return err })
		}); err != nil {
			return out, err
		}
		row("Consul", took, "", "", "")
	}
	return results{facts: []string{fact}, tables: []report.Table{table}, goals: out.goals}, nil
}

// trial stalls each process for 0.5 to 1.5 times mean at a time, and begins one write a second, at each node in turn. It returns the
// durations of those that succeed.
func (t trialTarget) trial(ctx context.Context, r *report.Run, mean time.Duration) (took []time.Duration, err error) {
	stalling, stop := context.WithCancel(ctx)
	var stallers, writers sync.WaitGroup
	errs := make([]error, len(t.processes))
	for i, p := range t.processes {
		stallers.Go(func() {
			for pause := rand.N(mean); errs[i] == nil && cadence.Sleep(stalling, pause) == nil; pause = stallRun {
				stopped := p.Signal(syscall.SIGSTOP)
				_ = cadence.Sleep(stalling, mean/2+rand.N(mean)) // The process must continue in any case.
				errs[i] = errors.Join(stopped, p.Signal(syscall.SIGCONT))
			}
		})
	}
	var mu sync.Mutex
	for i, pause := 0, stallWarmUp; i < stallWrites && cadence.Sleep(ctx, pause) == nil; i, pause = i+1, time.Second {
		writers.Go(func() {
			began := time.Now()
			err := t.write(i%stallNodes, i+1)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				r.Say("stalls of %s, write %d: %v", mean, i+1, err)
				return
			}
			took = append(took, time.Since(began))
		})
	}
	writers.Wait()
	stop()
	stallers.Wait()
	return took, errors.Join(append(errs, ctx.Err())...)
}

// harm counts what the stalls have done to a cluster's work.
type harm struct{ tasks, sessions, standbys int }

// stallUsher runs the trial on two active nodes with tasks and users, and one standby.
func stallUsher(ctx context.Context, r *report.Run, mean time.Duration) (took []time.Duration, h harm, err error) {
	cfg := cluster.Config{
		Binary: r.Binary, Nodes: stallNodes, Engines: []string{"builtin", "builtin", "builtin"},
		Flags: []string{"--program", "wait=/bin/sleep 600"},
	}
	err = onCluster(ctx, cfg, func(c *cluster.Cluster) error {
		if err := startWork(ctx, c); err != nil {
			return err
		}
		using, stop := context.WithCancel(ctx)
		var users sync.WaitGroup
		defer users.Wait()
		defer stop()
		for i := range stallUsers {
			visit, err := openSession(using, c.Agents[i%stallNodes].Door)
			if err != nil {
				return err
			}
			users.Go(func() {
				for cadence.Sleep(using, time.Second) == nil {
					if err := visit(); err != nil && using.Err() == nil {
						r.Say("stalls of %s, user %d: %v", mean, i+1, err)
					}
				}
			})
		}
		t := targetOf(c)
		if took, err = t.trial(ctx, r, mean); err != nil {
			return err
		}
		// An aborted task may take a few seconds to be recorded.
		if err := errors.Join(c.Alive(ctx, whole), cadence.Sleep(ctx, 6*time.Second)); err != nil {
			return err
		}
		h, err = harmTo(ctx, c)
		return err
	})
	return took, h, err
}

func targetOf(c *cluster.Cluster) trialTarget {
	t := trialTarget{write: func(node, seq int) error {
		conn, key := c.Agents[node].Conn(c.Token, stallWriteLimit), seq%cluster.Keys
		defer conn.Close()
		a, err := conn.Ask(http.MethodPut, "/v1/settings/"+cluster.Setting(key), `{"value":"`+cluster.Value(key, int64(seq))+`"}`)
		if err == nil {
			_, err = cluster.CheckSetting(a, key)
		}
		return err
	}}
	for _, a := range c.Agents {
		t.processes = append(t.processes, a.Process)
	}
	return t
}

// startWork puts the first node on standby, and starts a long task on each of the others.
func startWork(ctx context.Context, c *cluster.Cluster) error {
	commands := []string{"node standby " + c.Agents[0].Name}
	for _, a := range c.Agents[1:] {
		commands = append(commands, fmt.Sprintf("node set %[1]s --add-tag %[1]s", a.Name),
			fmt.Sprintf("task add %[1]s --program wait --tag %[1]s --every 24h", a.Name), "task run "+a.Name)
	}
	for _, command := range commands {
		a, err := c.Agents[0].Usher(ctx, strings.Fields(command)...)
		if err != nil {
			return err
		}
		if a.Status != 0 {
			return fmt.Errorf("%s: %s", a.Line, a.Err)
		}
	}
	return cluster.Until(ctx, whole, "the tasks run beside a standby", func(ctx context.Context) error {
		h, err := harmTo(ctx, c)
		if err == nil && h.tasks+h.standbys > 0 {
			return fmt.Errorf("%d tasks and %d standbys are missing", h.tasks, h.standbys)
		}
		return err
	})
}

// openSession opens a session at a door, and returns a function that sends another request in it.
func openSession(ctx context.Context, door string) (visit func() error, err error) {
	user, err := cluster.NewUser(door, nil)
	if err != nil {
		return nil, err
	}
	user.Timeout = whole
	visit = func() error {
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+door+"/", nil)
		if err != nil {
			return err
		}
		resp, err := user.Do(req)
		if err != nil {
			return err
		}
		resp.Body.Close()
		if resp.StatusCode != http.StatusOK {
			return &cluster.StatusError{Status: resp.StatusCode}
		}
		return nil
	}
	return visit, visit()
}

// harmTo compares the cluster with what stallUsher has set up.
func harmTo(ctx context.Context, c *cluster.Cluster) (harm, error) {
	client := c.Agents[0].Client
	runs, runsErr := client.Occurrences(ctx, api.OccurrenceFilter{})
	sessions, sessionsErr := client.Sessions(ctx, api.SessionFilter{})
	nodes, nodesErr := client.Nodes(ctx)
	h := harm{tasks: stallTasks}
	for _, o := range runs.Items {
		if o.State == "started" && len(o.History) == 0 {
			h.tasks--
		}
	}
	h.sessions = max(stallUsers-len(sessions.Items), 0)
	for _, s := range sessions.Items {
		if s.Moved != nil {
			h.sessions++
		}
	}
	for _, n := range nodes.Items {
		if n.Name == c.Agents[0].Name && n.State != peer.StateStandby {
			h.standbys++
		}
	}
	return h, errors.Join(runsErr, sessionsErr, nodesErr)
}
