package door

import (
	"fmt"
	"net"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/agent/testtier"
	"github.com/ushercluster/usher/fsm/peer"
)

// newPairAmong is a pair in a cluster of so many nodes, each with an engine; only the pair's
// takes sessions.
func newPairAmong(tb testing.TB, nodes int) *pair {
	return newPairWith(tb, func(c *Config) {
		dir := *c.Directory()
		dir.Engines, dir.Nodes = slices.Clone(dir.Engines), map[peer.ID]NodeInfo{}
		for id, n := range c.Directory().Nodes {
			dir.Nodes[id] = n
		}
		for i := len(dir.Nodes); i < nodes; i++ {
			id := peer.ID(fmt.Sprintf("c%015d", i))
			dir.Nodes[id] = NodeInfo{Name: string(id), Status: peer.StatusAlive, State: peer.StateDraining, Reported: time.Now()}
			dir.Engines = append(dir.Engines, placement.Candidate{
				Engine: peer.MakeEngineID(id, "app"), Status: peer.StatusAlive, State: peer.StateDraining, Health: peer.Healthy,
			})
		}
		c.Directory = func() *Directory { return &dir }
	})
}

// What a request of a session costs two doors must not grow by more than a fifth from 3 to 100
// nodes. The processor time of this process is compared, less what engine and user take of it,
// in short rounds by turns. The median of the rounds counts: the machine's speed changes between them.
func TestRequestsCostTheSameAmongManyNodes(t *testing.T) {
	testtier.Slow(t, "the race detector takes most of the time")
	engine := newBareEngine(t)
	c, err := net.Dial("tcp", engine.Host())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	alone := &visitor{tb: t, c: c, buf: make([]byte, 8<<10), request: []byte("GET /doc/sales/x HTTP/1.1\r\nHost: app\r\n\r\n")}
	visitors := [3]*visitor{alone, newPairAmong(t, 3).visitor(t, 0), newPairAmong(t, 100).visitor(t, 0)}
	const rounds, requests = 51, 200
	ratios := make([]float64, rounds)
	for round := range ratios {
		var spent [3]time.Duration
		for i, v := range visitors {
			before := processorTime(t)
			for range requests {
				v.visit()
			}
			spent[i] = processorTime(t) - before
		}
		ratios[round] = float64(spent[2]-spent[0]) / float64(spent[1]-spent[0])
	}
	slices.Sort(ratios)
	median := ratios[rounds/2]
	t.Logf("among 100 nodes a request costs %.2f of what it does among 3", median)
	if median > 1.2 {
		t.Error("that is more than a fifth on top")
	}
}

// processorTime is what this process has taken, user and system.
func processorTime(t *testing.T) time.Duration {
	var u unix.Rusage
	if err := unix.Getrusage(unix.RUSAGE_SELF, &u); err != nil {
		t.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
