package door

import (
	"fmt"
	"net"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

// newPairAmong returns a pair in a cluster of the given size. Every node has an engine, but only the pair's accepts sessions.
func newPairAmong(tb testing.TB, nodes int) *pair {
	return newPairWith(tb, func(c *Config) {
		dir := *c.Directory()
		dir.Engines, dir.Nodes = slices.Clone(dir.Engines), map[peer.ID]peers.NodeInfo{}
		for id, n := range c.Directory().Nodes {
			dir.Nodes[id] = n
		}
		for i := len(dir.Nodes); i < nodes; i++ {
			id := peer.ID(fmt.Sprintf("c%015d", i))
			dir.Nodes[id] = peers.NodeInfo{Name: string(id), Status: peer.StatusAlive, State: peer.StateDraining, Reported: time.Now()}
			dir.Engines = append(dir.Engines, placement.Candidate{
				Engine: peer.MakeEngineID(id, "app"), Status: peer.StatusAlive, State: peer.StateDraining, Health: peer.Healthy,
			})
		}
		c.Directory = func() *peers.Directory { return &dir }
	})
}

// BenchmarkGoalRequestCostAmongManyNodes checks that the cost of a request through two doors grows by at most a fifth
// from 3 to 100 nodes. It compares the CPU time of this process, less what the engine and the client take. It alternates
// between the clusters in short rounds and takes the median, because the machine's speed varies.
func BenchmarkGoalRequestCostAmongManyNodes(b *testing.B) {
	engine := newBareEngine(b)
	c, err := net.Dial("tcp", engine.Host())
	if err != nil {
		b.Fatal(err)
	}
	defer c.Close()
	alone := &visitor{tb: b, c: c, buf: make([]byte, 8<<10), request: []byte("GET /doc/sales/x HTTP/1.1\r\nHost: app\r\n\r\n")}
	visitors := [3]*visitor{alone, newPairAmong(b, 3).visitor(b, 0), newPairAmong(b, 100).visitor(b, 0)}
	const rounds, requests = 51, 200
	ratios := make([]float64, rounds)
	for round := range ratios {
		var spent [3]time.Duration
		for i, v := range visitors {
			before := processorTime(b)
			for range requests {
				v.visit()
			}
			spent[i] = processorTime(b) - before
		}
		ratios[round] = float64(spent[2]-spent[0]) / float64(spent[1]-spent[0])
	}
	slices.Sort(ratios)
	median := ratios[rounds/2]
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(median, "cost-ratio")
	if median > 1.2 {
		b.Errorf("a request costs %.2f times as much among 100 nodes as among 3; the goal is at most 1.2", median)
	}
}

// processorTime returns the user and system CPU time of this process.
func processorTime(b *testing.B) time.Duration {
	var u unix.Rusage
	if err := unix.Getrusage(unix.RUSAGE_SELF, &u); err != nil {
		b.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
