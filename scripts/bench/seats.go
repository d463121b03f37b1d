//go:build linux

package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/scripts/kit/cluster"
	"github.com/ushercluster/usher/scripts/kit/report"
)

// license is a license to benchmark. It has enough seats for all users.
type license struct {
	name string
	kind string // the kind of seat; empty for no license
	line string
}

const unlicensed = "no license"

var licenses = []license{
	{name: unlicensed}, {"named seats", "named", "NAMED_CALS;10000000\n"}, {"session seats", "session", "SESSION_CALS;10000000\n"},
}

// Numbers of concurrent users. A single user shows the latency that a seat adds; the largest number shows the maximum rate of new
// sessions.
const (
	alone = 1
	most  = 256
)

// seats measures the cost of license seats on three agents: the rate of new sessions, and the latency added to a session's first
// request. The disk's sync rate is measured for comparison. Each user has a unique name and no cookie, and at the end there must be
// one taken seat per user.
func seats(ctx context.Context, args []string, out, progress io.Writer) error {
	var d time.Duration
	var rounds int
	r, err := report.Parse(ctx, "seats", args, out, progress, func(f *flag.FlagSet) {
		f.DurationVar(&d, "time", 3*time.Second, "how long each measurement takes")
		f.IntVar(&rounds, "rounds", 3, "number of rounds")
	})
	if err != nil {
		return err
	}
	found := samples{} // keyed by seatsOf
	var syncs, writes []float64
	for round := range rounds {
		order := slices.Clone(licenses)
		if round%2 == 1 { // alternate the order, because the machine's speed varies
			slices.Reverse(order)
		}
		for _, l := range order {
			r.Say("round %d of %d, %s", round+1, rounds, l.name)
			cfg := cluster.Config{Binary: r.Binary, Nodes: 3, Engines: slices.Repeat([]string{"builtin"}, 3)}
			err := onCluster(ctx, cfg, func(c *cluster.Cluster) error {
				sync, err := report.DiskSyncs(ctx, c.Agents[0].Top(), time.Second)
				if err != nil {
					return err
				}
				write, err := writeTime(ctx, c)
				if err != nil {
					return err
				}
				syncs, writes = append(syncs, sync), append(writes, write)
				return visit(ctx, c, l, d, func(users int, s sample) {
					r.Say("  %3d at once %s", users, s)
					found[seatsOf(l, users)] = append(found[seatsOf(l, users)], s)
				})
			})
			if err != nil {
				return fmt.Errorf("round %d, %s: %w", round+1, l.name, err)
			}
		}
	}
	baselines := report.Table{
		Left: 1, Head: []string{"in the same minutes", "median", "least", "most"},
		Rows: [][]string{spread(diskAlone, "%.0f", syncs), spread("write a setting, ms", "%.2f", writes)},
	}
	facts := []string{fmt.Sprintf("%d rounds of %s a measurement", rounds, d)}
	return r.Finish(facts, []report.Table{seatsTable(found), baselines}, seatsGoals(found, syncs, writes)...)
}

func seatsOf(l license, users int) string { return l.name + " " + strconv.Itoa(users) }

// writeTime returns the median latency of writing a setting, in milliseconds, using the agents in turn.
func writeTime(ctx context.Context, c *cluster.Cluster) (float64, error) {
	var took []time.Duration
	for n := range 300 {
		began := time.Now()
		if _, err := c.Agents[n%len(c.Agents)].Client.SetSetting(ctx, "session.max_life", fmt.Sprintf("%dh", 10+n%2)); err != nil {
			return 0, fmt.Errorf("write a setting: %w", err)
		}
		took = append(took, time.Since(began))
	}
	return report.Milliseconds(report.Median(took)), nil
}

// visit measures each number of concurrent users, and then checks the number of taken seats.
func visit(ctx context.Context, c *cluster.Cluster, l license, d time.Duration, found func(users int, s sample)) error {
	text := ""
	if l.kind != "" {
		text = "made for a measurement\nNUMBER_OF_CLUSTER_NODES;3\n" + l.line
	}
	if err := c.KnowUsers(ctx, text); err != nil {
		return err
	}
	var came atomic.Int64
	for _, users := range []int{alone, 8, most} {
		// The warm-up is long, because the agents must first open enough connections to each other.
		s, err := load(ctx, users, 1500*time.Millisecond, d, c.PIDs(), func(place int) loadClient {
			v := &visitor{came: &came, turn: place}
			for _, a := range c.Agents {
				v.doors = append(v.doors, cluster.NewConn(a.Door, "", askTimeout))
			}
			return v
		})
		if err != nil {
			return fmt.Errorf("%d users at once: %w", users, err)
		}
		found(users, s)
	}
	if l.kind == "" {
		return nil
	}
	now, err := c.Agents[0].Client.License(ctx)
	if err != nil {
		return fmt.Errorf("read the license: %w", err)
	}
	for _, s := range now.Seats {
		if s.Kind == l.kind && int64(s.Taken) == came.Load() {
			return nil
		}
	}
	return fmt.Errorf("%d users came, and the seats are %+v", came.Load(), now.Seats)
}

// visitor is a load worker that sends each request as a new user. It cycles through the doors on keep-alive connections, as a front
// proxy would.
type visitor struct {
	came  *atomic.Int64
	doors []*cluster.Conn
	turn  int
}

func (v *visitor) ask() error {
	v.turn++
	a, err := v.doors[v.turn%len(v.doors)].Ask("GET", "/healthz", "", fmt.Sprintf("X-Forwarded-User: user-%d", v.came.Add(1)))
	if err == nil && a.Status != 200 {
		err = &cluster.StatusError{Status: a.Status, Body: string(a.Body[:min(len(a.Body), 300)])}
	}
	return err
}

func (v *visitor) Close() {
	for _, d := range v.doors {
		d.Close()
	}
}

// seatsGoals compares the rate of new sessions with the disk's sync rate, and a seat's latency with that of another replicated
// write. Without batching there would be 0.1 new sessions per fdatasync, which misses the first goal. A seat that needed two
// sequential commands would miss the second.
func seatsGoals(found samples, syncs, writes []float64) []report.Goal {
	var goals []report.Goal
	for _, l := range licenses[1:] {
		added := found.median(seatsOf(l, alone), half) - found.median(seatsOf(licenses[0], alone), half)
		goals = append(goals, report.Goal{
			Name: fmt.Sprintf("%s: new sessions a second, %d users at once", l.name, most), Limit: 0.25, AtLeast: true, Unit: " x",
			Value: found.median(seatsOf(l, most), rate) / report.Median(syncs), Note: "of the disk's fdatasyncs a second",
		}, report.Goal{
			Name: l.name + ": added to the median latency, 1 user", Limit: 1.5, Unit: " x",
			Value: added / report.Median(writes), Note: "of the time in which a setting is written",
		})
	}
	return goals
}

func seatsTable(found samples) report.Table {
	t := report.Table{Left: 2, Head: []string{
		"users at once", "license", "new sessions a second", "p50 ms", "p99 ms", "added p50 ms", "CPU µs each",
	}}
	for _, users := range []int{alone, 8, most} {
		for _, l := range licenses {
			of := func(f func(sample) float64) float64 { return found.median(seatsOf(l, users), f) }
			added := "-"
			if l.name != unlicensed {
				added = fmt.Sprintf("%.2f", of(half)-found.median(seatsOf(licenses[0], users), half))
			}
			t.Rows = append(t.Rows, []string{
				strconv.Itoa(users), l.name, fmt.Sprintf("%.0f", of(rate)), fmt.Sprintf("%.2f", of(half)), fmt.Sprintf("%.2f", of(tail)),
				added, fmt.Sprintf("%.0f", of(each)),
			})
		}
	}
	return t
}
