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

func TestEngineDriversReportLoadOrSayWhatIsMissing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newClusterWithEngines(t, 1, func(n *Node) { n.Processes = func(name string) process.Meter { return busyUnit(name) } })
		n := c.Node(1)
		expect := func(want string) {
			t.Helper()
			time.Sleep(80 * time.Second)
			lines, _ := runDoctor(t, n)
			got := ""
			for _, l := range lines {
				if l.Check == "engine fake, load" {
					got = l.Seen + "; " + l.Next
				}
			}
			if !strings.Contains(got, want) {
				t.Errorf("the doctor says %q, want %q", got, want)
			}
		}

		// The load driver named "process" needs the engine's systemd unit.
		expect("name the engine's systemd unit")
		n.Stop()
		n.Config.Engine.Processes = []string{"fake=fake.service"}
		n.Start()
		n.WaitReady()
		expect("25 %, from the driver process")
		set(t, n, "engine.cores", "1")
		expect("saturated, according to the driver process")

		// The load driver named "metrics" needs valid expressions and the right path.
		for _, key := range []string{"engine.load_metric", "engine.documents_metric", "engine.metrics_path"} {
			if _, err := n.API().SetSetting(t.Context(), key, "busy"); err == nil || !strings.Contains(err.Error(), "such as") {
				t.Errorf("set %s to an invalid value: %v, want an error with an example", key, err)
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

func TestSaturatedEnginesGetUsersOnlyAsLastResort(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newClusterWithEngines(t, 3)
		c.set("engine.health_failures", "100") // tolerate many failed probes, so that the blocked engine stays healthy
		blocked, short, healthy := c.Node(1), c.Node(2), c.Node(3)
		c.engines[blocked.Name].probeTime.Store(int64(time.Minute))
		short.Machine.Store(&agent.Machine{Cores: 6, MemFreeBytes: 1 << 30, MemTotalBytes: 100 << 30})
		time.Sleep(8 * time.Second)

		// New users avoid the saturated engines at once, but the warning comes later.
		if on := c.openSessions(30, "/"); on[healthy.Name] != 30 {
			t.Errorf("new users by node: %v, want all 30 on the healthy one", on)
		}
		if c.warns(healthy, "saturated") {
			t.Error("the status warns of saturation after 8s, want no warning yet")
		}
		time.Sleep(30 * time.Second)
		want := map[peer.EngineID]api.Usage{
			c.ids[blocked.Name]: {Permille: 1000, Signal: peer.SignalProbe, Saturated: true},
			c.ids[short.Name]:   {Permille: 1000, Signal: peer.SignalMemory, Saturated: true},
			c.ids[healthy.Name]: {Permille: 100, Signal: peer.SignalCPU},
		}
		for _, n := range c.Up() {
			if !c.warns(n, blocked.Name+" is saturated", "health probes") ||
				!c.warns(n, short.Name+" is saturated", "placement.memory_reserve") {
				t.Errorf("%s does not warn about both saturated engines, want two warnings", n.Name)
			}
			if got := c.engine(n).Usage; got != want[c.ids[n.Name]] {
				t.Errorf("the usage of the engine of %s is %+v, want %+v", n.Name, got, want[c.ids[n.Name]])
			}
			if got := c.metric(n, `usher_engine_saturated{engine="fake"}`); (got == 1) != (n != healthy) {
				t.Errorf("usher_engine_saturated of %s is %v, want 1 only for a saturated engine", n.Name, got)
			}
			for i, e := range c.explainRoute(n, "") {
				if e.Usage != want[e.Engine] || (i == 0) != (e.Engine == c.ids[healthy.Name]) || e.Verdict == api.RouteOut {
					t.Errorf("the route at %s has in place %d: %+v; want the healthy engine first, and none excluded", n.Name, i+1, e)
				}
			}
		}

		// If only saturated engines are left, they get the users.
		c.drain(healthy, true)
		c.Settle() // The drain returns before every door has applied it.
		if on := c.openSessions(10, "/"); on[blocked.Name]+on[short.Name] != 10 {
			t.Errorf("users by node while only saturated engines are left: %v, want all 10 on them", on)
		}

		// The warnings end with the saturation.
		c.engines[blocked.Name].probeTime.Store(0)
		short.Machine.Store(nil)
		time.Sleep(8 * time.Second)
		if c.warns(healthy, "saturated") {
			t.Error("the status warns of saturation after the recovery, want no warning")
		}
	})
}

func TestDeadEngineShowsNoLoad(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newClusterWithEngines(t, 1)
		n := c.Node(1)
		c.within(time.Minute, "the engine has a load", func() bool { return c.engine(n).Usage.Signal != "" })
		c.engines[n.Name].down()
		c.within(time.Minute, "the engine is dead", func() bool { return c.engine(n).Health == peer.Dead })
		if got := c.engine(n).Usage; got != (api.Usage{}) {
			t.Errorf("a dead engine has the usage %+v, want none", got)
		}
	})
}
