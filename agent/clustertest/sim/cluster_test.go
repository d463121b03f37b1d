package sim

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/clustertest"
	"github.com/ushercluster/usher/transport/memnet"
)

// TestCluster breaks whole clusters: agents with their gossip, doors, engines, scheduler
// and files. A crash here is that of a process; what it has written is on the disk.
func TestCluster(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	t.Parallel()
	seeds(t, testtier.Size(1, 10), func(t *testing.T, seed uint64) {
		f := newClusterRun(t, seed)
		defer f.report()
		f.open(3 + 2*int(seed%4/3))
		f.play(faultDuration(testtier.Size(time.Minute, 2*time.Minute)))
		f.heal()
		f.verify()
	})
}

// clusterRun is a cluster of agents under one seed.
type clusterRun struct {
	*journal
	*clustertest.Cluster
	t         *testing.T
	nodes     []*clustertest.Node
	apis      []*api.Client
	agents    []atomic.Pointer[agent.Agent] // each node's agent, while it is running
	restartMu []chanMutex                   // held during a stop and a start
	inject    *injector
	// spared is the node that no fault affects, in seeds that only crash nodes; otherwise -1.
	spared int

	history history
	writes  atomic.Uint64
	wanted  sync.Map // the value that each write sets, by the write's ID
	users   []*user
	seen    observer
	files   files
}

func newClusterRun(t *testing.T, seed uint64) *clusterRun {
	f := &clusterRun{t: t, journal: newJournal(t, seed, "cluster"), spared: -1}
	f.files = files{sent: map[string]bool{}, acked: map[string]api.File{}}
	f.seen = observer{fail: f.fail, leaders: map[uint64]string{}, hashes: map[uint64]observation{}, last: map[*agent.Agent]observation{}}
	return f
}

// The tasks' interval, and the duration of each run.
const (
	taskEvery = 5 * time.Second
	taskTakes = time.Second
)

func taskNames() []string { return []string{"t1", "t2"} }

// open makes the cluster, its tasks and its users' sessions.
func (f *clusterRun) open(n int) {
	f.Cluster = clustertest.New(f.t, n, func(n *clustertest.Node) {
		n.Delay = func(string) time.Duration { return taskTakes }
		n.Log = errorLines{f, n.Name}
	})
	var hosts []*memnet.Host
	f.agents = make([]atomic.Pointer[agent.Agent], n)
	for i, n := range f.Up() {
		f.nodes = append(f.nodes, n)
		f.apis = append(f.apis, n.API())
		f.agents[i].Store(n.Agent)
		f.restartMu = append(f.restartMu, newChanMutex())
		hosts = append(hosts, n.Host)
	}
	f.inject = newInjector(f.Net, hosts, randomFor(f.seed, "network"))
	f.Net.SetDelay(time.Millisecond)
	if f.seed%3 == 0 {
		f.spared = int(f.seed/3) % n
	}
	_, err := f.apis[0].SetSetting(f.t.Context(), "door.show_node", "true")
	testkit.OK(f.t, err)
	for _, name := range taskNames() {
		spec := api.TaskSpec{
			Document: "sales", Every: api.Duration(taskEvery), Attempts: 3,
			Timeout: api.Duration(time.Minute), CatchUp: api.Duration(5 * time.Minute),
		}
		_, err := f.apis[0].PutTask(f.t.Context(), name, spec)
		testkit.OK(f.t, err)
	}
	_, err = f.apis[0].PutLibrary(f.t.Context(), library, api.LibrarySpec{})
	testkit.OK(f.t, err)
	f.Settle()
	for i := range userCount {
		f.users = append(f.users, newUser(f, i))
	}
}

// clusterFaults returns the faults that apply to whole agents.
func clusterFaults(crashesOnly bool) []faultKind {
	var out []faultKind
	for _, s := range raftFaults() {
		switch s.what {
		case "kill", "restart", "crash-loop", "move":
			out = append(out, s)
		case "power-all":
			if !crashesOnly {
				out = append(out, s)
			}
		case "cut", "cut-one-way", "isolate", "mute", "deaf", "split", "bridge", "flap", "loss", "jitter", "slow-link", "break":
			if !crashesOnly {
				out = append(out, s)
			}
		}
	}
	return out
}

// play runs users and operators while the plan's faults are injected.
func (f *clusterRun) play(d time.Duration) {
	ctx, cancel := context.WithTimeout(f.t.Context(), d)
	defer cancel()
	f.begin()
	var work sync.WaitGroup
	for i := range 3 {
		work.Go(func() { f.operate(ctx, i) })
	}
	work.Go(func() { f.author(ctx) })
	for _, u := range f.users {
		work.Go(func() { u.work(ctx) })
	}
	work.Go(func() { f.watch(ctx) })
	var heals sync.WaitGroup
	for _, s := range plan(randomFor(f.seed, "faults"), len(f.nodes), d, clusterFaults(f.spared >= 0)) {
		if !pause(ctx, time.Until(f.began.Add(s.at))) {
			break
		}
		f.injectFault(ctx, s, &heals)
	}
	<-ctx.Done()
	heals.Wait()
	work.Wait()
}

// injectFault starts a fault of the network or a node, and heals it in the background.
func (f *clusterRun) injectFault(ctx context.Context, s fault, heals *sync.WaitGroup) {
	who := resolve(s, len(f.nodes), f.central())
	if f.spared >= 0 && slices.Contains(who, f.spared) && s.what != "move" {
		return
	}
	f.log("%v (%v)", s, who)
	f.countFault(s.what)
	if heal, ok := f.inject.network(s, who); ok {
		heals.Go(func() {
			pause(ctx, s.lasts)
			heal()
			f.log("%s is over", s.what)
		})
		return
	}
	heals.Go(func() {
		f.injectNodeFault(ctx, s, who)
		f.log("%s is over", s.what)
	})
}

// injectNodeFault crashes, restarts or flaps agents, or moves the central role.
func (f *clusterRun) injectNodeFault(ctx context.Context, s fault, who []int) {
	switch s.what {
	case "flap":
		f.inject.flap(ctx, s, who[0])
	case "move":
		_, err := f.apis[who[0]].MoveCentral(ctx, f.nodes[who[1]].Name)
		f.log("move: %v", err)
	case "kill":
		f.down(ctx, who[0], s.lasts, (*clustertest.Node).Crash)
	case "restart":
		f.down(ctx, who[0], s.lasts, (*clustertest.Node).Stop)
	case "power-all":
		var all sync.WaitGroup
		for i := range f.nodes {
			all.Go(func() { f.down(ctx, i, s.lasts, (*clustertest.Node).Crash) })
		}
		all.Wait()
	case "crash-loop":
		for range s.size {
			if i := f.central(); i != f.spared && i >= 0 {
				f.down(ctx, i, 0, (*clustertest.Node).Crash)
			}
			if !pause(ctx, time.Second) {
				return
			}
		}
	}
}

// down calls how to stop or crash agent i, and starts the agent again after the duration lasts. It does nothing if the agent is down.
func (f *clusterRun) down(ctx context.Context, i int, lasts time.Duration, how func(*clustertest.Node)) {
	f.restartMu[i].lock()
	defer f.restartMu[i].unlock()
	if f.agents[i].Swap(nil) == nil {
		return
	}
	how(f.nodes[i])
	f.inject.reapplyCuts()
	pause(ctx, lasts)
	f.nodes[i].Start()
	f.agents[i].Store(f.nodes[i].Agent)
}

// central returns the index of the leader, or -1.
func (f *clusterRun) central() int {
	for i := range f.agents {
		if a := f.agents[i].Load(); a != nil && a.Status().IsLeader {
			return i
		}
	}
	return -1
}

// heal ends every fault and waits until the cluster is healthy.
func (f *clusterRun) heal() {
	f.log("everything is healed")
	f.Net.HealAll()
	healed := time.Now()
	for _, n := range f.nodes {
		n.WaitReady()
	}
	f.WaitCentral()
	f.Eventually(writeWithin, "acknowledged write", func() bool { return f.set(f.Central(), "healed") == nil })
	f.log("a write is acknowledged %v after the end of all faults", time.Since(healed))
	f.WaitVoters(len(f.nodes))
}

func (f *clusterRun) set(n *clustertest.Node, name string) error {
	if n == nil {
		return context.Canceled
	}
	_, err := n.API().RenameCluster(f.t.Context(), name)
	return err
}

// verify runs the final checks.
func (f *clusterRun) verify() {
	for _, u := range f.users {
		u.settle()
	}
	f.verifyTasks()
	f.verifyFiles()
	f.WaitSame()
	f.seen.observe(f.agents)
	view := f.nodes[0].Agent.View()
	faults := f.verifyWrites(view)
	for _, what := range faults {
		f.fail("%s", what)
	}
	writes, reads := f.history.count(opWrite, acked), f.history.count(opRead, acked)
	good, bad := 0, 0
	for _, u := range f.users {
		good, bad = good+u.good, bad+u.bad
	}
	f.log("%d writes acknowledged, %d refused, %d unknown, %d not; %d reads, %d not; %d requests of users served, %d not; %d terms led; faults %v",
		writes, f.history.count(opWrite, refused), f.history.count(opWrite, unknown), f.history.count(opWrite, never),
		reads, f.history.count(opRead, never), good, bad, len(f.seen.leaders), f.faultCounts())
	if seconds := int(time.Since(f.began).Seconds()); writes < seconds/10 || reads < seconds/10 || good < seconds/2 {
		f.fail("%d writes, %d reads and %d responses to users in %d seconds are too few for a meaningful run", writes, reads, good, seconds)
	}
}

// verifyTasks pauses the tasks, and checks that every due time has exactly one final record.
func (f *clusterRun) verifyTasks() {
	for _, name := range taskNames() {
		f.Eventually(time.Minute, "pause of "+name, func() bool {
			_, err := f.Central().API().PauseTask(f.t.Context(), name, "the run ends")
			return err == nil
		})
	}
	f.Eventually(3*time.Minute, "end of every occurrence", func() bool {
		c := f.Central()
		return c != nil && c.EndHeldRuns()
	})
	states := map[string]int{}
	for _, name := range taskNames() {
		all := f.Central().Agent.View().Occurrences(name)
		for i, o := range all {
			states[string(o.State)]++
			if !o.State.Terminal() {
				f.fail("%s, due %v, is %s, want a terminal state", name, o.Due.Time(), o.State)
			}
			if i > 0 && o.Due.Time().Sub(all[i-1].Due.Time()) != taskEvery {
				f.fail("%s: %v follows %v, want a gap of %v", name, o.Due.Time(), all[i-1].Due.Time(), taskEvery)
			}
		}
		if least := int(time.Since(f.began)/taskEvery) / 2; len(all) < least {
			f.fail("%s has %d occurrences, want at least %d", name, len(all), least)
		}
	}
	f.log("occurrences: %v", states)
}

// errorLines copies a node's errors to the journal, or all of its log lines with -sim.log.
type errorLines struct {
	f    *clusterRun
	name string
}

func (e errorLines) Write(p []byte) (int, error) {
	if *withLogs || bytes.Contains(p, []byte(`"level":"error"`)) {
		e.f.log("  %s %s", e.name, bytes.TrimSpace(p))
	}
	return len(p), nil
}

// observer checks the agents' observed states for consistency with each other.
type observer struct {
	fail    func(string, ...any)
	leaders map[uint64]string
	hashes  map[uint64]observation
	last    map[*agent.Agent]observation
}

// watch observes all agents until ctx ends.
func (f *clusterRun) watch(ctx context.Context) {
	for pause(ctx, 100*time.Millisecond) {
		f.seen.observe(f.agents)
	}
}

func (s *observer) observe(agents []atomic.Pointer[agent.Agent]) {
	for i := range agents {
		a := agents[i].Load()
		if a == nil {
			continue
		}
		name := fmt.Sprintf("n%d", i+1)
		before, after := a.Status(), a.Status()
		if before.IsLeader && after.IsLeader && before.Term == after.Term {
			if known, ok := s.leaders[after.Term]; ok && known != name {
				s.fail("term %d has two leaders: %s and %s", after.Term, known, name)
			}
			s.leaders[after.Term] = name
		}
		v := a.View()
		if v.Cached() || v.Revision() == 0 {
			continue
		}
		if s.last[a].at.After(v.At()) && s.last[a].set == v.ClockSet() {
			s.fail("the clock of %s goes back, from %v to %v", name, s.last[a].at, v.At())
		}
		now := observation{v.Hash(), v.At(), name, v.ClockSet()}
		s.last[a] = now
		if known, ok := s.hashes[v.Revision()]; ok && known.hash != now.hash {
			s.fail("states diverge at revision %d: %s has %.8s, %s has %.8s", v.Revision(), known.by, known.hash, name, now.hash)
		}
		s.hashes[v.Revision()] = now
	}
}
