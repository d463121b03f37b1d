package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/engine/builtin"
	"github.com/ushercluster/usher/scripts/kit/cluster"
)

const (
	reloadsAtOnce = 10
	reloadedRows  = 400_000 // a reload takes a second of CPU time, so that none ends before all have started
)

// reloadCluster has three agents. Each one's engine is a separate process, so its reload counters survive when the agent is killed.
type reloadCluster struct {
	*cluster.Cluster
	engines []string // URLs
}

func startReloadCluster(ctx context.Context, t *testing.T) *reloadCluster {
	t.Helper()
	dir, err := os.MkdirTemp("", "r") // a short name, because socket paths are limited to 107 bytes
	testkit.OK(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	writeLarge(t, dir)
	self, err := os.Executable()
	testkit.OK(t, err)
	r := &reloadCluster{}
	free, err := cluster.FreePorts(ctx, 3)
	testkit.OK(t, err)
	for i, addr := range free {
		r.openEngine(t, self, dir, fmt.Sprintf("engine-%d", i+1), addr)
	}
	patient := []string{"--election-timeout", "2s"} // the reloads keep all CPUs busy
	r.Cluster, err = cluster.Open(ctx, cluster.Config{Binary: self, Dir: dir, Nodes: 3, Engines: r.engines, Flags: patient})
	testkit.OK(t, err)
	t.Cleanup(func() {
		if err := r.Close(); err != nil {
			t.Error(err)
		}
	})
	return r
}

// openEngine starts an engine and waits until it is listening.
func (r *reloadCluster) openEngine(t *testing.T, self, dir, name, addr string) {
	t.Helper()
	p := &cluster.Process{
		Name: name, Args: []string{self, "engine", "--documents", dir, "--listen", addr}, Log: filepath.Join(dir, name+".log"),
	}
	testkit.OK(t, p.Start())
	t.Cleanup(func() {
		if err := p.Stop(context.Background()); err != nil {
			t.Error(err)
		}
	})
	await(t, name+" listens", func() bool {
		c, err := net.Dial("tcp", addr)
		return err == nil && c.Close() == nil
	})
	r.engines = append(r.engines, "http://"+addr)
}

// writeLarge creates ten documents with the same large content.
func writeLarge(t *testing.T, dir string) {
	t.Helper()
	first := filepath.Join(dir, "large-0.csv")
	f, err := os.Create(first)
	testkit.OK(t, err)
	w := bufio.NewWriter(f)
	fmt.Fprintln(w, "order,customer,product,amount")
	for i := range reloadedRows {
		fmt.Fprintf(w, "%d,customer %d,product %d,%d.%02d\n", i, i%50_000, i%977, i%1000, i%100)
	}
	testkit.OK(t, w.Flush())
	testkit.OK(t, f.Close())
	for i := 1; i < reloadsAtOnce; i++ {
		testkit.OK(t, os.Link(first, filepath.Join(dir, fmt.Sprintf("large-%d.csv", i))))
	}
}

// TestEachReloadSucceedsOnceWhenCentralNodeIsKilled runs ten tasks that are due at the same moment on three nodes. While all ten reloads
// are in progress, it kills the central node, which is running some of them, with SIGKILL.
//
// Each task must end with exactly one successful run, and the engines' counters must match the history: no attempt started twice,
// and none went unrecorded.
func TestEachReloadSucceedsOnceWhenCentralNodeIsKilled(t *testing.T) {
	testtier.E2E(t, "runs three agents as processes, and waits 105 seconds for a lease to expire")
	t.Setenv(stubEnv, "real")
	for name, back := range map[string]bool{"it comes back": true, "it stays away": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			startReloadCluster(t.Context(), t).killCentral(t, back)
		})
	}
}

func (r *reloadCluster) killCentral(t *testing.T, back bool) {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	central, err := r.Leader(ctx)
	testkit.OK(t, err)
	client := r.Agents[(central+1)%3].Client
	// Kill the central node while all ten reloads run.
	r.scheduleTasks(ctx, t, client)
	await(t, "all reloads have begun", func() bool { return len(r.begun(ctx, t)) == reloadsAtOnce })
	killed := time.Now()
	testkit.OK(t, r.Agents[central].Kill(ctx))
	if back {
		testkit.OK(t, r.Agents[central].Start())
	}
	// Wait until every run has ended.
	var all []api.Occurrence
	if err := cluster.Until(ctx, 4*time.Minute, "every occurrence is over", func(ctx context.Context) error {
		l, err := client.Occurrences(ctx, api.OccurrenceFilter{})
		all = l.Items
		if err == nil && (len(all) < reloadsAtOnce || slices.ContainsFunc(all, func(o api.Occurrence) bool { return o.Ended.IsZero() })) {
			err = fmt.Errorf("there are %d", len(all))
		}
		return err
	}); err != nil {
		t.Fatal(err)
	}
	// The history must match what the engines and the agents counted.
	if !slices.ContainsFunc(all, func(o api.Occurrence) bool { return o.Attempt > 1 || o.Node.Name == r.Agents[central].Name }) {
		t.Errorf("nothing ran on %s when it was killed", r.Agents[central].Name)
	}
	if diff := cmp.Diff(recorded(t, all, killed), r.begun(ctx, t)); diff != "" {
		t.Errorf("starts of each attempt (-history +engine counters):\n%s", diff)
	}
	for i, a := range r.Agents {
		if i != central { // the killed node is either down or has reset its counters
			checkCalls(ctx, t, a, all)
		}
	}
}

// checkCalls compares how often an agent called its engine with the recorded attempts.
func checkCalls(ctx context.Context, t *testing.T, a *cluster.Agent, all []api.Occurrence) {
	t.Helper()
	is, err := a.Client.Status(ctx, api.Stale())
	testkit.OK(t, err)
	text, err := a.Client.Metrics(ctx)
	testkit.OK(t, err)
	want := 0
	for _, o := range all {
		if o.Node.ID == is.Node.ID {
			want++
		}
		for _, earlier := range o.History {
			if earlier.Node == is.Node.ID {
				want++
			}
		}
	}
	if got := cluster.Metric(text, "usher_engine_reloads_total"); got != float64(want) {
		t.Errorf("%s called its engine for %.0f reloads, want one for each of its %d attempts", a.Name, got, want)
	}
}

// scheduleTasks creates ten tasks that are due in a moment, and lets any node run them.
func (r *reloadCluster) scheduleTasks(ctx context.Context, t *testing.T, client *api.Client) {
	t.Helper()
	_, err := client.SetSetting(ctx, "scheduler.parallel", strconv.Itoa(reloadsAtOnce))
	testkit.OK(t, err)
	due := time.Now().Add(10 * time.Second) // a task stored after this time would first run tomorrow
	for i := range reloadsAtOnce {
		name := fmt.Sprintf("large-%d", i)
		_, err := client.PutTask(ctx, name, api.TaskSpec{Document: name, Every: api.Duration(24 * time.Hour), Start: due})
		testkit.OK(t, err)
	}
}

// begun counts how often each attempt started and how often it completed.
type begun map[string]builtin.Reloads

func attemptName(task string, due time.Time, attempt int, fence uint64) string {
	return fmt.Sprintf("%s@%s attempt %d fence %d", task, due.UTC().Format(time.RFC3339Nano), attempt, fence)
}

// recorded derives the expected engine counters from the history of tasks that were due once: every attempt started once, and each
// task's last attempt completed after the node was killed.
func recorded(t *testing.T, all []api.Occurrence, killed time.Time) begun {
	t.Helper()
	if len(all) != reloadsAtOnce {
		t.Errorf("%d tasks that were due once have %d runs, want one each", reloadsAtOnce, len(all))
	}
	out := begun{}
	for _, o := range all {
		if o.State != "succeeded" {
			t.Errorf("run %s is %s (%s), want succeeded", o.ID, o.State, o.Error)
		}
		if !o.Ended.After(killed) {
			t.Errorf("%s ended before the node was killed: make reloadedRows larger", o.ID)
		}
		out[attemptName(o.Task, o.Due, o.Attempt, o.Fence)] = builtin.Reloads{Started: 1, Finished: 1}
		for _, a := range o.History {
			t.Logf("%s, attempt %d, %s %s after the kill: %s",
				o.ID, a.Number, a.State, a.Ended.Sub(killed).Round(time.Millisecond), a.Error)
			out[attemptName(o.Task, o.Due, a.Number, a.Fence)] = builtin.Reloads{Started: 1, Failed: 1}
		}
	}
	return out
}

// begun fetches the counters from the engines.
func (r *reloadCluster) begun(ctx context.Context, t *testing.T) begun {
	t.Helper()
	out := begun{}
	for _, c := range r.counters(ctx, t) {
		for _, a := range c.Attempts {
			name := attemptName(a.Task, a.Occurrence, a.Attempt.Attempt, a.Fence)
			n := out[name]
			n.Started, n.Finished, n.Failed, n.Refused = n.Started+a.Started, n.Finished+a.Finished, n.Failed+a.Failed, n.Refused+a.Refused
			out[name] = n
		}
	}
	return out
}

func (r *reloadCluster) counters(ctx context.Context, t *testing.T) []builtin.Counters {
	t.Helper()
	var out []builtin.Counters
	for _, url := range r.engines {
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, url+"/counters", http.NoBody)
		testkit.OK(t, err)
		resp, err := http.DefaultClient.Do(req)
		testkit.OK(t, err)
		defer resp.Body.Close()
		var c builtin.Counters
		testkit.OK(t, json.NewDecoder(resp.Body).Decode(&c))
		out = append(out, c)
	}
	return out
}
