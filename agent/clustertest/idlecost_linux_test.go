package clustertest

import (
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"math"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"runtime/pprof"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/transport/memnet"
)

var (
	idleNodes  = flag.Int("idle.nodes", 3, "size of the cluster in TestIdleCost")
	idleSettle = flag.Duration("idle.settle", 0, "pause before its measurement")
	idleTime   = flag.Duration("idle.time", 2*time.Second, "duration of its measurement")
	idleOut    = flag.String("idle.out", "", "directory for its results and CPU profile")
)

// idleCost is read by bench.sh scale. CPU and Memory are equal shares of the process.
type idleCost struct {
	Name            string
	Central         bool
	CPU, Memory     float64
	Connections     int
	Bytes, Messages int64
}

// TestIdleCost measures an idle cluster for bench.sh scale. Without flags, it checks the measurement on a small one.
func TestIdleCost(t *testing.T) {
	var costs []idleCost
	var profile bytes.Buffer
	toggleProfile := func() {}
	if *idleOut != "" {
		defer debug.SetMemoryLimit(debug.SetMemoryLimit(math.MaxInt64)) // TestMain's values are for small clusters
		defer debug.SetGCPercent(debug.SetGCPercent(100))
		toggleProfile = profileOutsideBubble(t, &profile)
	}
	synctest.Test(t, func(t *testing.T) {
		c := New(t, *idleNodes, func(n *Node) {
			n.Config.Cluster.ElectionTimeout = 400 * time.Millisecond                             // the default of real agents
			pprof.SetGoroutineLabels(pprof.WithLabels(t.Context(), pprof.Labels("node", n.Name))) // the agent's goroutines inherit it
			if len(n.c.nodes)%10 == 0 {
				t.Logf("%s joins", n.Name)
			}
		})
		pprof.SetGoroutineLabels(t.Context())
		time.Sleep(*idleSettle)
		costs = c.measureIdleCost(toggleProfile)
	})
	for _, c := range costs {
		if c.Messages == 0 || c.Bytes <= c.Messages || c.Connections == 0 || c.Central && c.Connections < len(costs)-1 {
			t.Errorf("the cost is %+v, want traffic and connections to be counted", c)
		}
	}
	if *idleOut != "" {
		save := func(name string, data []byte) error { return os.WriteFile(filepath.Join(*idleOut, name), data, 0o600) }
		text, err := json.Marshal(costs)
		testkit.OK(t, errors.Join(err, save("costs.json", text), save("cpu.prof", profile.Bytes())))
	}
}

func (c *Cluster) measureIdleCost(toggleProfile func()) (costs []idleCost) {
	central, size := c.WaitCentral(), float64(len(c.nodes))
	var before []memnet.Traffic
	for _, n := range c.nodes {
		before = append(before, n.Host.Traffic())
	}
	var from, to syscall.Rusage
	toggleProfile()
	err := syscall.Getrusage(syscall.RUSAGE_SELF, &from)
	time.Sleep(*idleTime)
	err = errors.Join(err, syscall.Getrusage(syscall.RUSAGE_SELF, &to))
	toggleProfile()
	if err != nil || c.Central() != central {
		c.T.Fatalf("the central node has changed, or the CPU time is unknown: %v", err)
	}
	cpu := time.Duration(to.Utime.Nano() + to.Stime.Nano() - from.Utime.Nano() - from.Stime.Nano())
	var mem runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&mem)
	for i, n := range c.nodes {
		now := n.Host.Traffic()
		costs = append(costs, idleCost{
			Name: n.Name, Central: n == central, CPU: cpu.Seconds() / size, Memory: float64(mem.HeapAlloc+mem.StackInuse) / size,
			Connections: now.Conns, Bytes: now.Bytes - before[i].Bytes, Messages: now.Segments - before[i].Segments,
		})
	}
	return costs
}

// profileOutsideBubble returns a function whose first call starts a CPU profile, and whose second call stops it. Inside a bubble,
// the profiler's goroutine would keep fake time from advancing.
func profileOutsideBubble(t *testing.T, to *bytes.Buffer) func() {
	asked, done := make(chan struct{}), make(chan error)
	go func() {
		<-asked
		done <- pprof.StartCPUProfile(to)
		<-asked
		pprof.StopCPUProfile()
		close(done)
	}()
	return func() {
		asked <- struct{}{}
		if err := <-done; err != nil {
			t.Error(err)
		}
	}
}
