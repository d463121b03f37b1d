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

	"github.com/ushercluster/usher/agent/engine/process"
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
		expect("100 %, from the driver process")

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
