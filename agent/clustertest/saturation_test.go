package clustertest

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestSaturation(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t, 3)
		b.set("engine.health_failures", "100") // a blocked engine stays healthy
		blocked, short, healthy := b.Node(1), b.Node(2), b.Node(3)
		b.labs[blocked.Name].probeTime.Store(int64(time.Minute))
		short.Machine.Store(&agent.Machine{Cores: 6, MemFreeBytes: 1 << 30, MemTotalBytes: 100 << 30})
		time.Sleep(8 * time.Second)

		if on := b.land(30, "/"); on[healthy.Name] != 30 {
			t.Errorf("users by node: %v", on)
		}
		if b.warns(healthy, "saturated") {
			t.Error("a warning after a few seconds")
		}
		time.Sleep(30 * time.Second)
		want := map[peer.EngineID]api.Usage{
			b.ids[blocked.Name]: {Permille: 1000, Signal: peer.SignalProbe, Saturated: true},
			b.ids[short.Name]:   {Permille: 1000, Signal: peer.SignalMemory, Saturated: true},
			b.ids[healthy.Name]: {Permille: 100, Signal: peer.SignalCPU},
		}
		for _, n := range b.Up() {
			if !b.warns(n, blocked.Name+" is saturated", "health probes") || !b.warns(n, short.Name+" is saturated", "placement.memory_reserve") {
				t.Errorf("%s does not warn about both engines", n.Name)
			}
			if got := b.engine(n).Usage; got != want[b.ids[n.Name]] {
				t.Errorf("the engine of %s: %+v", n.Name, got)
			}
			if got := b.metric(n, `usher_engine_saturated{engine="lab"}`); (got == 1) != (n != healthy) {
				t.Errorf("usher_engine_saturated of %s: %v", n.Name, got)
			}
			for i, e := range b.explained(n, "") {
				if e.Usage != want[e.Engine] || (i == 0) != (e.Engine == b.ids[healthy.Name]) || e.Verdict == api.RouteOut {
					t.Errorf("%s explains in place %d: %+v", n.Name, i+1, e)
				}
			}
		}

		b.drain(healthy, true)
		if on := b.land(10, "/"); on[blocked.Name]+on[short.Name] != 10 {
			t.Errorf("users by node while only saturated engines are left: %v", on)
		}

		b.labs[blocked.Name].probeTime.Store(0)
		short.Machine.Store(nil)
		time.Sleep(8 * time.Second)
		if b.warns(healthy, "saturated") {
			t.Error("a warning after the recovery")
		}
	})
}
