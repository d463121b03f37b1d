package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/scripts/lab/history"
	"github.com/ushercluster/usher/scripts/lab/world"
)

// finish stops the load, collects the final state, and checks the history.
func (r *runner) finish(ctx context.Context, before []world.Resources) error {
	stop, cancel := context.WithTimeout(ctx, stopWithin)
	defer cancel()
	if err := r.load.Stop(stop); err != nil {
		return err
	}
	for _, n := range r.load.Acknowledged() {
		r.result.Acknowledged += n
	}
	if least := r.plan.Least(); r.result.Acknowledged < least {
		r.result.fail("operations", fmt.Sprintf("%d were acknowledged, at least %d are wanted", r.result.Acknowledged, least))
	}
	final, cancelFinal := context.WithTimeout(ctx, finalWithin)
	defer cancelFinal()
	nodes, occurrences, err := r.load.Final(final)
	if err != nil {
		return fmt.Errorf("read the final states: %w", err)
	}
	if err := r.leaks(ctx, before); err != nil {
		r.result.leaks(errors.Join(err, r.keepHeld(ctx)))
	}
	if err := r.rec.Close(); err != nil {
		return err
	}
	if err := r.stored(ctx, nodes); err != nil {
		return err
	}
	leaders, err := r.leaders()
	if err != nil {
		return err
	}
	r.deaths()
	in := history.Input{
		Path: filepath.Join(r.dir, "history.jsonl"), Nodes: nodes, Occurrences: occurrences,
		Schedules: r.load.Schedules(), Chains: r.load.Chains(),
		Counts: r.load.Counts(), Leaders: leaders, Losses: r.losses,
		// These limits only guard against a hang; the scenario "sessions" measures how long moves take. Detect is longer than
		// session.hold.
		Limits: history.Limits{Move: 8 * time.Second, MoveHung: 40 * time.Second, Detect: 15 * time.Second},
	}
	return r.judge(in)
}

// judge checks the history, and saves the report and its input in the run's directory.
func (r *runner) judge(in history.Input) error {
	report := history.Check(in)
	for _, v := range report.Failed() {
		why := fmt.Sprintf("%d violations in %d", v.Violations, v.Checked)
		if len(v.Evidence) > 0 {
			why += "; the first: " + v.Evidence[0]
		}
		r.result.fail(v.Name, why)
	}
	for _, f := range report.Failures {
		if f.Excuse != "" {
			r.result.Excused++
		}
	}
	for _, o := range report.Outages {
		r.result.Outages = append(r.result.Outages, o.Longest)
	}
	for name, v := range map[string]any{"verdicts.json": report, "input.json": in, "plan.json": r.plan} {
		text, err := json.MarshalIndent(v, "", " ")
		if err == nil {
			err = os.WriteFile(filepath.Join(r.dir, name), text, 0o644)
		}
		if err != nil {
			return fmt.Errorf("keep %s: %w", name, err)
		}
	}
	return nil
}

// stored stops the agents and reads their state from disk. It checks that each has the revision that it reported, and records the
// state hashes for comparison.
func (r *runner) stored(ctx context.Context, nodes []history.NodeState) error {
	all, at, err := r.w.Stored(ctx)
	if err != nil {
		return err
	}
	for i := range nodes {
		s := all[nodes[i].Name]
		nodes[i].Hash = s.Hashes[at]
		if s.Last < nodes[i].Revision {
			r.result.fail("disks", fmt.Sprintf("%s showed revision %d, and has %d on its disk", nodes[i].Name, nodes[i].Revision, s.Last))
		}
	}
	return nil
}

// leaders reads each term's leader from the agents' logs.
func (r *runner) leaders() ([]history.Leader, error) {
	var out []history.Leader
	for _, n := range r.w.Nodes {
		lines, err := n.Lines(world.Leads)
		if err != nil {
			return nil, err
		}
		for _, l := range lines {
			out = append(out, history.Leader{Term: l.Term, Node: n.Name})
		}
	}
	return out, nil
}

// deaths fails the run if an agent exited without a fault that allows it.
func (r *runner) deaths() {
	for _, n := range r.w.Nodes {
		for _, d := range n.Deaths() {
			if d.Excused {
				continue
			}
			r.result.fail("deaths", fmt.Sprintf("%s exited unexpectedly with code %d at %s: %s",
				d.Node, d.Code, d.At.Format(time.TimeOnly), d.Words))
		}
	}
}

// Agents keep idle connections for a minute. If a run does not wait that long before its leak check, the check allows two leftover
// connections per session, one for each end.
const (
	leakWithin = 100 * time.Second
	leakSoon   = 5 * time.Second
)

// pooledPerPeer is how many connections to each other node an agent may add under load and then keep: those of Raft's pool, and
// the one that doors share.
const pooledPerPeer = 4

// keepHeld saves each agent's goroutine stacks, connections and open files, for diagnosing a leak.
func (r *runner) keepHeld(ctx context.Context) error {
	var errs error
	for _, n := range r.w.Nodes {
		text, err := n.Client.Debug(ctx, api.DebugGoroutines)
		if err == nil {
			var conns []byte
			conns, err = n.Connections()
			text = append(conns, text...)
		}
		if err == nil {
			var files []string
			files, err = n.OpenFiles()
			text = append([]byte(strings.Join(files, "\n")+"\n"), text...)
		}
		if err == nil {
			err = os.WriteFile(filepath.Join(r.dir, n.Name+".held"), text, 0o644)
		}
		errs = errors.Join(errs, err)
	}
	return errs
}

// leaks waits until no agent holds more resources than before. The error names those that do.
func (r *runner) leaks(ctx context.Context, before []world.Resources) error {
	within, kept := leakWithin, pooledPerPeer*(len(r.w.Nodes)-1)
	if !r.size.Long {
		// The time limit grows with the cluster, because each check reads the stacks of every agent.
		within, kept = leakSoon*time.Duration(len(r.w.Nodes))/3, 2*r.size.Sessions
	}
	return r.w.Leaks(ctx, before, kept, within)
}
