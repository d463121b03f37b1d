//go:build linux

package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/scripts/kit/cluster"
	"github.com/ushercluster/usher/scripts/kit/report"
)

const (
	warmUp     = 300 * time.Millisecond // unmeasured time before each measurement
	askTimeout = 20 * time.Second       // per request; longer than an agent keeps retrying
)

// kind says whether a scenario writes, reads linearizably or reads locally.
type kind int

const (
	put   kind = iota
	get        // linearizable
	stale      // a local read, which etcd calls serializable
)

// scenario is a kind of request, and how many clients send it to which node.
type scenario struct {
	name     string
	kind     kind
	workers  int
	follower bool // send requests to a follower instead of the leader
}

var (
	oneWriter   = scenario{"writes, 1 writer", put, 1, false}
	manyWriters = scenario{"writes, 64 writers", put, 64, false}
	// followWrites runs directly before or after manyWriters, because the two are compared.
	followWrites = scenario{"writes, 64 writers, through a follower", put, 64, true}
	linearizable = scenario{"linearizable reads, 64 readers", get, 64, false}

	scenarios = []scenario{
		oneWriter, {"writes, 8 writers", put, 8, false}, manyWriters, followWrites, {"writes, 256 writers", put, 256, false},
		linearizable, {"stale reads, 64 readers", stale, 64, false},
	}
)

// inTurn returns the order of the scenarios in a round. The two that are compared with each other swap places every round, because
// a machine's speed varies over time.
func inTurn(round int) []scenario {
	order := slices.Clone(scenarios)
	if i := slices.Index(order, followWrites); round%2 == 1 {
		order[i-1], order[i] = order[i], order[i-1]
	}
	return order
}

// store is a running system under measurement.
type store interface {
	measure(ctx context.Context, what scenario, d time.Duration) (sample, error)
	verify(ctx context.Context) error // checks that every node has every acknowledged write
}

// control benchmarks writes and reads of the replicated state on three agents, and on three etcd members for comparison. The
// systems alternate, with fresh clusters in each round. The goals apply to the ratio of the medians.
func control(ctx context.Context, args []string, out, progress io.Writer) error {
	var d time.Duration
	var rounds int
	var binary string
	var short bool
	r, err := report.Parse(ctx, "control", args, out, progress, func(f *flag.FlagSet) {
		f.DurationVar(&d, "time", 3*time.Second, "how long each measurement takes")
		f.IntVar(&rounds, "rounds", 5, "number of rounds")
		f.BoolVar(&short, "short", false, "measure only what has a goal")
		f.StringVar(&binary, "etcd", "", "etcd binary to compare with; skipped if empty")
	})
	if err != nil {
		return err
	}
	found := map[string]samples{"usher": {}, "etcd": {}}
	var syncs []float64
	for round := range rounds {
		for _, name := range []string{"usher", "etcd"} {
			if name == "etcd" && binary == "" {
				continue
			}
			r.Say("round %d of %d, %s", round+1, rounds, name)
			on := func(s store) error {
				for _, what := range inTurn(round) {
					if short && !slices.Contains([]scenario{oneWriter, manyWriters, followWrites, linearizable}, what) {
						continue
					}
					got, err := s.measure(ctx, what, d)
					if err != nil {
						return fmt.Errorf("%s: %w", what.name, err)
					}
					r.Say("  %-40s %s", what.name, got)
					found[name][what.name] = append(found[name][what.name], got)
				}
				return s.verify(ctx)
			}
			err := inDirectory(func(dir string) error {
				n, err := report.DiskSyncs(ctx, dir, time.Second)
				syncs = append(syncs, n)
				return err
			})
			if err == nil && name == "usher" {
				cfg := cluster.Config{Binary: r.Binary, Nodes: 3}
				err = onCluster(ctx, cfg, func(c *cluster.Cluster) error { return onUsher(ctx, c, on) })
			} else if err == nil {
				err = inDirectory(func(dir string) error { return onEtcd(ctx, binary, dir, on) })
			}
			if err != nil {
				return fmt.Errorf("round %d, %s: %w", round+1, name, err)
			}
		}
	}
	facts := []string{fmt.Sprintf("%d rounds of %s a measurement", rounds, d), etcdVersion(ctx, binary)}
	disk := report.Table{Left: 1, Head: []string{"in the same minutes", "median", "least", "most"},
		Rows: [][]string{spread(diskAlone, "%.0f", syncs)}}
	return r.Finish(facts, []report.Table{controlTable(found), disk}, controlGoals(found["usher"], found["etcd"])...)
}

func controlTable(found map[string]samples) report.Table {
	t := report.Table{Left: 2, Head: []string{
		"what", "system", "a second", "p50 ms", "p95 ms", "p99 ms", "CPU µs each", "client CPU µs each",
	}}
	for _, what := range scenarios {
		for _, name := range []string{"usher", "etcd"} {
			if len(found[name][what.name]) == 0 {
				continue
			}
			row := []string{what.name, name}
			for _, c := range []struct {
				format string
				of     func(sample) float64
			}{{"%.0f", rate}, {"%.2f", half}, {"%.2f", most95}, {"%.2f", tail}, {"%.0f", each}, {"%.0f", clientEach}} {
				row = append(row, fmt.Sprintf(c.format, found[name].median(what.name, c.of)))
			}
			t.Rows = append(t.Rows, row)
		}
	}
	return t
}

// controlGoals compares usher with etcd, and writes through a follower with writes through the leader.
func controlGoals(usher, etcd samples) []report.Goal {
	against := func(name string, what scenario, of func(sample) float64, limit float64, atLeast bool) report.Goal {
		g := report.Goal{Name: name, Limit: limit, AtLeast: atLeast, Unit: " x", Note: "of etcd's"}
		if theirs := etcd.median(what.name, of); theirs > 0 {
			g.Value = usher.median(what.name, of) / theirs
		} else {
			g.Skipped = "etcd was not measured"
		}
		return g
	}
	return []report.Goal{
		against("writes a second, 64 writers", manyWriters, rate, 1.3, true),
		against("processor time of a write, 64 writers", manyWriters, each, 0.9, false),
		against("median latency of a write, 1 writer", oneWriter, half, 0.9, false),
		against("processor time of a linearizable read", linearizable, each, 0.55, false),
		{Name: "writes a second through a follower, 64 writers", Limit: 0.9, AtLeast: true, Unit: " x", Note: "of those through the leader",
			Value: usher.median(followWrites.name, rate) / usher.median(manyWriters.name, rate)},
	}
}

// agents is an usher cluster together with a record of all writes to it.
type agents struct {
	*cluster.Cluster
	seq    atomic.Int64
	before uint64 // revision before the first write

	mu     sync.Mutex
	writes []cluster.Write
}

func onUsher(ctx context.Context, c *cluster.Cluster, do func(store) error) error {
	_, before, err := c.Finals(ctx)
	if err != nil {
		return err
	}
	return do(&agents{Cluster: c, before: before})
}

func (u *agents) measure(ctx context.Context, what scenario, d time.Duration) (sample, error) {
	led, err := u.Leader(ctx)
	if err != nil {
		return sample{}, err
	}
	at := led
	if what.follower {
		at = (at + 1) % len(u.Agents)
	}
	s, err := load(ctx, what.workers, warmUp, d, u.PIDs(), func(worker int) loadClient {
		return &settingClient{u: u, kind: what.kind, key: worker, conn: u.Agents[at].Conn(u.Token, askTimeout)}
	})
	if now, lerr := u.Leader(ctx); err == nil && (lerr != nil || now != led) {
		err = errors.Join(errors.New("another node became the leader meanwhile"), lerr)
	}
	return s, err
}

// verify checks that the agents agree with each other and have all recorded writes.
func (u *agents) verify(ctx context.Context) error {
	final, revision, err := u.Finals(ctx)
	if err != nil {
		return err
	}
	if did := revision - u.before; did < uint64(len(u.writes)) {
		return fmt.Errorf("%d writes were acknowledged in %d revisions", len(u.writes), did)
	}
	return cluster.Lost(u.writes, final)
}

// settingClient writes or reads settings, cycling through the keys, and checks every response.
type settingClient struct {
	u      *agents
	kind   kind
	key    int
	conn   *cluster.Conn
	writes []cluster.Write
}

func (s *settingClient) ask() error {
	k := s.key % cluster.Keys
	s.key++
	path := "/v1/settings/" + cluster.Setting(k)
	if s.kind == put {
		w := cluster.Write{Key: k, Seq: s.u.seq.Add(1), Began: time.Now().UnixNano()}
		a, err := s.conn.Ask("PUT", path, `{"value":"`+cluster.Value(k, w.Seq)+`"}`)
		w.Ended = time.Now().UnixNano()
		if err == nil {
			w.Version, err = cluster.CheckSetting(a, k)
		}
		if err == nil && w.Version == 0 {
			err = fmt.Errorf("the response to a write has no revision: %s", a.Body)
		}
		s.writes = append(s.writes, w)
		return err
	}
	if s.kind == stale {
		path += "?stale"
	}
	a, err := s.conn.Ask("GET", path, "")
	if err == nil && a.Stale != (s.kind == stale) {
		err = errors.New("the response's stale flag does not match the kind of read")
	}
	if err == nil {
		_, err = cluster.CheckSetting(a, k)
	}
	return err
}

func (s *settingClient) Close() {
	s.conn.Close()
	s.u.mu.Lock()
	defer s.u.mu.Unlock()
	s.u.writes = append(s.u.writes, s.writes...)
}
