package clustertest

import (
	"io"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/node/datadir"
)

// warningsOf returns a node's warnings by ID.
func warningsOf(n *Node) map[string]api.Warning {
	n.c.T.Helper()
	list, err := n.API().Warnings(n.c.T.Context())
	testkit.OK(n.c.T, err)
	out := map[string]api.Warning{}
	for _, w := range list.Items {
		out[w.ID] = w
	}
	return out
}

func TestSilenceHidesOnlyItsOwnWarning(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cert, key, dir := filepath.Join(t.TempDir(), "api.crt"), filepath.Join(t.TempDir(), "api.key"), filepath.Join(t.TempDir(), "backup")
		writeCertificateUntil(t, cert, key, time.Now().Add(48*time.Hour))
		c := New(t, 1, func(n *Node) {
			// This API certificate expires soon, which makes the node raise a warning.
			n.Config.API.Listen, n.Config.API.TLSCert, n.Config.API.TLSKey = n.Host.IP()+":14748", cert, key
			n.Config.SnapshotDir = dir
		})
		n, p := c.Node(1), newWebhook(c, "up", "10.8.0.1")
		critical := api.ReceiverChange{ReceiverSpec: api.ReceiverSpec{Severity: api.SeverityCritical}}
		c.succeeds(n.API().PutReceiver(t.Context(), "up", critical))
		silenced, failing := "notice/"+n.Name+"/API+certificate", "notice/"+n.Name+"/snapshots"
		c.succeeds(n.API().SilenceWarning(t.Context(), api.SilenceWarning{ID: silenced, For: api.Duration(time.Hour)}))
		testkit.OK(t, os.RemoveAll(dir))
		testkit.OK(t, os.WriteFile(dir, nil, 0o600))
		time.Sleep(2 * time.Minute)
		if all := warningsOf(n); all[silenced].Silenced == nil || all[failing].ID == "" || all[failing].Silenced != nil {
			t.Errorf("the warnings are %+v, want %s silenced and %s shown", all, silenced, failing)
		}
		p.wantStates(failing, "began")
	})
}

func TestStoppedNodeRaisesAlertOnlyIfStopIsLongAndUnplanned(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 4)
		p, client, ctx, n := newWebhook(c, "up", "10.8.0.1"), c.Node(1).API(), t.Context(), c.Node(4)
		stopFor := func(d time.Duration) {
			n.Stop()
			time.Sleep(d)
			n.Start()
			time.Sleep(90 * time.Second)
		}
		stopFor(28 * time.Second)
		p.wantStates("node_")
		stopFor(time.Minute)
		p.wantStates("node_failed/n4", "began", "ended")
		c.succeeds(client.SilenceWarning(ctx, api.SilenceWarning{ID: "node_failed/n4", For: api.Duration(2 * time.Minute)}))
		stopFor(time.Minute)
		p.wantStates("node_failed/n4", "began", "ended")
		c.succeeds(client.Drain(ctx, "n4", api.StateChange{}))
		stopFor(time.Minute)
		p.wantStates("node_failed/n4", "began", "ended")
	})
}

func TestFullDiskIsReported(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		p, n := newWebhook(c, "up", "10.8.0.1"), c.Node(2)
		const low, full = "notice/n2/disk+space", "notice/n2/disk+space+exhausted"
		time.Sleep(70 * time.Second)
		p.wantStates("")
		n.DiskUsed.Store(95 << 30)
		time.Sleep(70 * time.Second)
		p.wantStates(low, "began")
		c.succeeds(c.Node(1).API().SilenceWarning(t.Context(), api.SilenceWarning{ID: low, For: api.Duration(time.Hour)}))
		n.DiskUsed.Store(100<<30 - 1<<20)
		time.Sleep(70 * time.Second)
		p.wantStates(full, "began")
		if all := warningsOf(n); all[full].Severity != api.SeverityCritical || all[low].Silenced == nil {
			t.Errorf("the warnings are %+v, want %s critical and %s silenced", all, full, low)
		}
		n.DiskUsed.Store(0)
		time.Sleep(2 * time.Minute)
		p.wantStates(full, "began", "ended")
	})
}

func TestLoggedErrorIsReported(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1, func(n *Node) { n.Log = io.Discard })
		p, n := newWebhook(c, "up", "10.8.0.1"), c.Node(1)
		cache := filepath.Join(n.Config.DataDir, datadir.Cache)
		time.Sleep(time.Minute)
		testkit.OK(t, os.Remove(cache))
		testkit.OK(t, os.MkdirAll(filepath.Join(cache, "in the way"), 0o700))
		set(t, n, "door.show_node", "true")
		time.Sleep(time.Minute)
		p.wantStates("notice/n1/state+cache", "began")
		testkit.OK(t, os.RemoveAll(cache))
		time.Sleep(12 * time.Minute)
		p.wantStates("notice/n1/state+cache", "began", "ended")
	})
}

func TestLibraryWithoutBackupIsReported(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var ahead atomic.Int64
		c := New(t, 2, func(n *Node) { n.Now = func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) } })
		c.withLibrary("sales")
		c.succeeds(c.Node(1).putFile(t.Context(), "sales", "a.csv", "a"))
		expect := func(when string, inDoctor bool, warnings int) {
			t.Helper()
			time.Sleep(11 * time.Minute)
			lines, _ := runDoctor(t, c.Node(1))
			got, count := slices.ContainsFunc(lines, func(l api.Line) bool { return l.Check == "library sales, backup" }), 0
			for _, n := range c.Up() {
				if _, ok := warningsOf(n)["notice/"+n.Name+"/library+sales+backup"]; ok {
					count++
				}
			}
			if got != inDoctor || count != warnings {
				t.Errorf("%s: in the doctor's report %v, with %d warnings; want %v and %d", when, got, count, inDoctor, warnings)
			}
		}
		expect("in a new cluster", true, 0)
		ahead.Store(int64(24 * time.Hour))
		expect("a day later", true, 1)
		set(t, c.Node(1), "snapshot.libraries", "")
		expect("if no backup is wanted", false, 0)
		set(t, c.Node(1), "snapshot.libraries", "*")
		c.Node(2).Stop()
		c.Node(2).Config.SnapshotDir = t.TempDir()
		c.Node(2).Start()
		expect("if the other node saves it", false, 0)
	})
}

func TestDoctorSeesTheRenewedCertificate(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var ahead atomic.Int64
		c := New(t, 1, func(n *Node) { n.Now = func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) } })
		ahead.Store(int64(27 * 24 * time.Hour))
		time.Sleep(11 * time.Minute)
		if lines, _ := runDoctor(t, c.Node(1)); verdicts(lines)["identity"] != api.VerdictOK {
			t.Errorf("after the renewal, the doctor reports %+v, want a valid identity", lines)
		}
	})
}
