package clustertest

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/engine/process"
	"github.com/ushercluster/usher/fsm/peer"
)

// busyUnit is the meter of a machine that hides all processes, and whose every systemd unit keeps one of four cores busy.
type busyUnit string

func (name busyUnit) Sample(_ context.Context, _ time.Time, _ netip.AddrPort, cores int) (float64, error) {
	if name == "" {
		return 0, errors.New("the process is not visible")
	}
	return 1 / float64(cmp.Or(cores, 4)), nil
}

func TestEngineDrivers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t, 1, func(n *Node) { n.Processes = func(name string) process.Meter { return busyUnit(name) } })
		n := b.Node(1)
		expect := func(want string) {
			t.Helper()
			time.Sleep(80 * time.Second)
			lines, _ := examined(t, n)
			got := ""
			for _, l := range lines {
				if l.Check == "engine lab, load" {
					got = l.Seen + "; " + l.Next
				}
			}
			if !strings.Contains(got, want) {
				t.Errorf("the doctor says %q, want %q", got, want)
			}
		}
		expect("name the engine's systemd unit")
		n.Stop()
		n.Config.Engine.Processes = []string{"lab=lab.service"}
		n.Start()
		n.WaitReady()
		expect("25 %, from the driver process")
		set(t, n, "engine.cores", "1")
		expect("saturated, according to the driver process")

		for _, key := range []string{"engine.load_metric", "engine.documents_metric", "engine.metrics_path"} {
			if _, err := n.API().SetSetting(t.Context(), key, "busy"); err == nil || !strings.Contains(err.Error(), "such as") {
				t.Errorf("an invalid %s: %v", key, err)
			}
		}
		set(t, n, "engine.driver", "metrics")
		set(t, n, "engine.load_metric", "busy / 4")
		expect("no series of busy")
		set(t, n, "engine.metrics_path", "/stats")
		expect("75 %, from the driver metrics")
		set(t, n, "engine.documents_metric", "loaded by name")
		expect("check engine.documents_metric")
	})
}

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

func TestDeadEngineShowsNoLoad(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t, 1)
		n := b.Node(1)
		b.within(time.Minute, "the engine has a load", func() bool { return b.engine(n).Usage.Signal != "" })
		b.labs[n.Name].down()
		b.within(time.Minute, "the engine is dead", func() bool { return b.engine(n).Health == peer.Dead })
		if got := b.engine(n).Usage; got != (api.Usage{}) {
			t.Errorf("a dead engine shows %+v", got)
		}
	})
}
