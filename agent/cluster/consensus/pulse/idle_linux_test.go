package pulse

import (
	"context"
	"crypto/tls"
	"flag"
	"fmt"
	"net"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"
)

// idleTime is set by scripts/bench.sh pulse --idle.
var idleTime = flag.Duration("idle", 30*time.Second, "how long BenchmarkGoalIdleCost measures")

// idleGoal is the fraction of one core that a node in an idle five-node cluster may spend on the pulse.
const idleGoal = 0.002

// BenchmarkGoalIdleCost runs five hubs over TLS on loopback and measures the CPU time of the whole
// process, including TLS and the kernel.
func BenchmarkGoalIdleCost(b *testing.B) {
	const n = 5
	conf := selfSigned(b)
	lns, addrs := make([]net.Listener, n), map[peer.ID]string{}
	all := ids("abcde")
	for i, id := range all {
		ln, err := new(net.ListenConfig).Listen(b.Context(), "tcp", "127.0.0.1:0")
		testkit.OK(b, err)
		lns[i], addrs[id] = tls.NewListener(ln, conf), ln.Addr().String()
	}
	ctx, cancel := context.WithCancel(b.Context())
	var wg sync.WaitGroup
	hubs := make([]*Hub, n)
	for i, id := range all {
		var others []peer.ID
		for _, o := range all {
			if o != id {
				others = append(others, o)
			}
		}
		hubs[i] = New(Config{
			Self: id, Boot: 1, Listener: lns[i], Peers: func() []peer.ID { return others }, State: func() State { return State{Term: 1} },
			Remote: func(c net.Conn) (peer.ID, bool) {
				s, ok := c.(*tls.Conn)
				if !ok || s.HandshakeContext(ctx) != nil {
					return "", false
				}
				return peer.ID(s.ConnectionState().ServerName), true
			},
			Dial: func(ctx context.Context, to peer.ID) (net.Conn, error) {
				own := conf.Clone()
				own.ServerName = string(id) // identifies the dialing node
				return (&tls.Dialer{Config: own}).DialContext(ctx, "tcp", addrs[to])
			},
		})
		wg.Go(func() {
			if err := hubs[i].Run(ctx); err != nil {
				b.Error(err)
			}
		})
	}
	defer wg.Wait()
	defer cancel()
	connected := func() bool {
		for i, h := range hubs {
			for j, id := range all {
				if i != j && !h.Alive(id) {
					return false
				}
			}
		}
		return true
	}
	for end := time.Now().Add(time.Minute); !connected(); {
		if time.Now().After(end) {
			b.Fatal("the hubs are not connected after a minute, want all pairs connected")
		}
		<-time.After(10 * time.Millisecond)
	}
	before, began := processorTime(b), time.Now()
	<-time.After(*idleTime)
	spent := float64(processorTime(b)-before) / float64(time.Since(began)) / n
	fmt.Printf("pulse of five idle nodes over %v: %.3f %% of a core on each, goal %.1f %%\n", *idleTime, 100*spent, 100*idleGoal)
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(100*spent, "%core/node")
	if spent > idleGoal {
		b.Errorf("an idle node spent %.3f %% of a core, want at most %.1f %%", 100*spent, 100*idleGoal)
	}
	if !connected() {
		b.Error("connections were lost during the measurement, want all open")
	}
}

// processorTime returns the process's user and system CPU time.
func processorTime(b *testing.B) time.Duration {
	var u unix.Rusage
	testkit.OK(b, unix.Getrusage(unix.RUSAGE_SELF, &u))
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

func selfSigned(b *testing.B) *tls.Config {
	cert, _ := testkit.Certificate(b, time.Now().Add(time.Hour), "pulse")
	return &tls.Config{
		MinVersion: tls.VersionTLS13, InsecureSkipVerify: true, // verification would add cost only at startup
		Certificates: []tls.Certificate{cert},
	}
}
