package machine

import (
	"context"
	"fmt"
	"net"
	"runtime"
	"runtime/metrics"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/ipc"
)

// notifier reports the agent's state to systemd: see sd_notify(3). Without a service manager it
// does nothing.
type notifier struct {
	conn     net.Conn
	windows  func(state string) // reports to the Windows service manager; may be nil
	watchdog time.Duration      // systemd's time limit between reports; 0: none
}

func newNotifier(env func(string) (string, bool)) (*notifier, error) {
	n := &notifier{}
	socket, _ := env("NOTIFY_SOCKET")
	if socket == "" {
		return n, nil
	}
	conn, err := net.Dial("unixgram", socket) // a leading @ selects Linux's abstract namespace
	if err != nil {
		return n, fmt.Errorf("notify service manager: %w", err)
	}
	n.conn = conn
	text, _ := env("WATCHDOG_USEC")
	if usec, err := strconv.ParseUint(text, 10, 40); err == nil {
		n.watchdog = time.Duration(usec) * time.Microsecond
	}
	return n, nil
}

// send sends one state. Errors are ignored: the service manager's own timeouts apply then.
func (n *notifier) send(state string) {
	if n.windows != nil {
		n.windows(state)
	}
	if n.conn != nil {
		_, _ = n.conn.Write([]byte(state))
	}
}

func (n *notifier) Close() {
	if n.conn != nil {
		_ = n.conn.Close()
	}
}

// startWatchdog sends keep-alive notifications to systemd for as long as the agent's API responds. The caller must call stop.
func (n *notifier) startWatchdog(ctx context.Context, a agent.Addrs) (stop func()) {
	if n.watchdog <= 0 {
		return func() {}
	}
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		t := time.NewTicker(n.watchdog / 3)
		defer t.Stop()
		for {
			if agentResponds(ctx, a.Socket, n.watchdog/3) {
				n.send("WATCHDOG=1")
			}
			select {
			case <-t.C:
			case <-ctx.Done():
				return
			}
		}
	}()
	return func() {
		cancel()
		<-done
	}
}

// agentResponds reports whether the agent responds on its Unix socket. If there is no socket, it returns true.
func agentResponds(ctx context.Context, socket string, timeout time.Duration) bool {
	if socket == "" {
		return true
	}
	client, err := api.NewClient(api.ClientConfig{Address: ipc.Address(socket)})
	if err != nil {
		return true
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	_, err = client.Health(ctx) // a "no quorum" response also shows that the agent is alive
	return err == nil
}

// minHeapGrowth is how much the heap may always grow between two collections. An agent's heap is
// small, usually a few megabytes, and with Go's default (growth by its own size) it would be
// collected dozens of times a second under load.
const minHeapGrowth = 16 << 20 // bytes

// gcTuner recalculates GOGC after each collection so that the heap may grow by at least minHeapGrowth. If the high percentage for a
// small heap stayed in effect, a fast-growing heap would use several times the memory that it needs.
type gcTuner struct {
	set     func(percent int)
	stopped atomic.Bool
	percent int // the current GOGC value
}

// tuneGC starts the tuner; stop ends it.
func tuneGC(set func(percent int)) *gcTuner {
	p := &gcTuner{set: set}
	p.afterGC(p)
	return p
}

func (p *gcTuner) stop() { p.stopped.Store(true) }

// afterGC is called at the start, and by the runtime after each collection.
func (*gcTuner) afterGC(p *gcTuner) {
	if p.stopped.Load() {
		return
	}
	if n := gcPercent(liveHeapBytes()); worthChanging(n, p.percent) {
		p.set(n)
		p.percent = n
	}
	// The marker has 64 bytes, because the runtime batches tiny objects, whose cleanup might then never run.
	marker := new([64]byte)
	runtime.AddCleanup(marker, p.afterGC, p)
}

// worthChanging reports whether a change from old to p justifies the pause that it costs.
func worthChanging(p, old int) bool { return p > old+old/8 || p < old-old/8 }

// gcPercent returns the GOGC value for a heap with the given number of live bytes.
func gcPercent(live uint64) int {
	return int(max(minHeapGrowth*100/max(live, 1<<20), 100))
}

// liveHeapBytes returns the size of the heap after the last collection.
func liveHeapBytes() uint64 {
	s := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	metrics.Read(s)
	if s[0].Value.Kind() != metrics.KindUint64 {
		return minHeapGrowth // the size is unknown; this value yields Go's default GOGC
	}
	return s[0].Value.Uint64()
}
