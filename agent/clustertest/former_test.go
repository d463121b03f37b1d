package clustertest

import (
	"bytes"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/cluster/setup"
)

// newConfiguredCluster returns three nodes, of which the first has a tag and the third is a weighted standby.
func newConfiguredCluster(t *testing.T) *Cluster {
	c := New(t, 3)
	admin := c.Node(1).API()
	c.succeeds(admin.UpdateNode(t.Context(), "n1", api.NodeUpdate{Tags: &[]string{"big"}}))
	c.succeeds(admin.UpdateNode(t.Context(), "n3", api.NodeUpdate{Tags: &[]string{"batch"}, Weight: new(50), Priority: new(7)}))
	c.succeeds(admin.Standby(t.Context(), "n3", api.StateChange{}))
	c.WaitSame()
	return c
}

func wantConfiguredNodes(t *testing.T, at *Node) {
	t.Helper()
	var got []string
	for _, name := range []string{"n1", "n2", "n3"} {
		n, err := at.API().Node(t.Context(), name)
		testkit.OK(t, err)
		got = append(got, fmt.Sprint(n.State, " ", n.Weight, n.Priority, n.Tags))
	}
	if want := "active 100 0 [big], active 100 0 [], standby 50 7 [batch]"; strings.Join(got, ", ") != want {
		t.Errorf("the nodes are %q, want %s", got, want)
	}
}

func TestRejoiningNodesRegainTheirConfigurationAfterRecovery(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newConfiguredCluster(t)
		for _, n := range c.Up() {
			n.Crash()
		}
		survivor := c.Node(2)
		c.succeeds(setup.Recover(t.Context(), survivor.Config, setup.RecoverOptions{
			Network: survivor.Host, Confirm: func(setup.Recovery) error { return nil },
		}))
		survivor.Start()
		survivor.WaitReady()
		c.Node(1).Rejoin(survivor)
		c.Node(3).Rejoin(survivor)
		wantConfiguredNodes(t, survivor)
	})
}

func TestRestoredClusterKeepsNodeConfigurationAndReportsTheOldCluster(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newConfiguredCluster(t)
		var file bytes.Buffer
		testkit.OK(t, c.Node(1).API().Snapshot(t.Context(), &file))
		for _, n := range c.Up() {
			n.Crash()
		}
		first := c.Add()
		first.Config.Node.Name = "n1"
		c.succeeds(setup.Restore(t.Context(), first.Config, setup.RestoreOptions{From: &file, Key: c.Recovery, Now: time.Now}))
		first.Start()
		first.WaitReady()
		c.Node(2).Rejoin(first) // at their old addresses, which now belong to the new cluster
		c.Node(3).Rejoin(first)
		wantConfiguredNodes(t, first)

		warns := func() bool {
			time.Sleep(time.Second)
			return strings.Contains(strings.Join(statusAt(t, c.Node(3)).Warnings, "\n"), "is still running (n1 at 10.0.0.1:14747)")
		}
		if time.Sleep(30 * time.Second); warns() {
			t.Error("the status reports the old cluster, although it is down")
		}
		c.Node(1).Start()
		c.Eventually(time.Minute, "a warning about the old cluster", warns)
		c.Node(1).Crash()
		c.Eventually(2*time.Minute, "the end of that warning", func() bool { return !warns() })
	})
}

func TestExtraNetworksLetRenumberedClusterRegainItsQuorum(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		log := new(logLines)
		c := New(t, 2, func(n *Node) { n.Log = log })
		set(t, c.Node(1), "cluster.allow_networks", "10.0.0.0/24")
		c.Settle()
		restart := func(extra ...string) {
			nodes := c.Up()
			for _, n := range nodes {
				n.Stop()
			}
			for i, n := range nodes {
				ip := fmt.Sprint("10.7.0.", i+1)
				n.Host.SetIP(ip)
				n.Config.Cluster.Bind, n.Config.Door.Listen = ip+":14747", ip+":8080"
				n.Config.Cluster.Join, n.Config.Cluster.ExtraNetworks = []string{fmt.Sprint("10.7.0.", 2-i)}, extra
				n.Start()
			}
		}
		restart()
		time.Sleep(20 * time.Second)
		if got := strings.Join(statusAt(t, c.Node(1)).Warnings, "\n"); !strings.Contains(got, "cluster.extra_networks") {
			t.Errorf("the warnings are %q, want one that names the override", got)
		}
		if !log.has(0, "refused a connection", "cluster.allow_networks") {
			t.Error("no refusal was logged, want one that names the setting")
		}
		restart("10.7.0.0/24")
		c.Node(1).WaitReady()
		c.Eventually(time.Minute, "the state has the new addresses", func() bool {
			for _, n := range c.Node(1).Agent.View().Nodes() {
				if !strings.HasPrefix(n.Addr, "10.7.0.") {
					return false
				}
			}
			return true
		})
		set(t, c.Node(1), "cluster.allow_networks", "10.7.0.0/24")
	})
}

func TestAllNodesCanApplyOneClusterFileAtOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		c.Net.SetDelay(5 * time.Millisecond)
		var all sync.WaitGroup
		for _, n := range c.Up() {
			all.Go(func() {
				if _, err := n.API().ApplyCluster(t.Context(), api.ClusterApply{File: []byte("settings: {session.scope: document}")}); err != nil {
					t.Errorf("applying the file at %s: %v, want success", n.Name, err)
				}
			})
		}
		all.Wait()
	})
}

func TestTokenInUseRaisesWarningUntilItIsRotated(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var ahead atomic.Int64
		c := New(t, 1, func(n *Node) {
			n.Config.API.Listen = n.Host.IP() + ":14748"
			n.Now = func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }
		})
		n, spec := c.Node(1), api.TokenSpec{Name: "unused", Role: "viewer", TTL: api.Duration(10 * 24 * time.Hour)}
		c.succeeds(n.API().CreateToken(t.Context(), spec))
		spec.Name = "loader"
		loader, err := n.API().CreateToken(t.Context(), spec)
		testkit.OK(t, err)
		c.succeeds(tokenClient(c, n, loader.Secret).Whoami(t.Context()))
		time.Sleep(65 * time.Second)
		want := func(when string, warned bool) {
			t.Helper()
			time.Sleep(2 * time.Second)
			if all := warningsOf(n); (all["token_ends/loader"].ID != "") != warned || all["token_ends/unused"].ID != "" {
				t.Errorf("%s, the warnings are %v; want one about loader: %t, and none about unused", when, all, warned)
			}
		}
		want("on the first day", false)
		ahead.Store(int64(9 * 24 * time.Hour))
		want("on the last day", true)
		c.succeeds(n.API().RotateToken(t.Context(), loader.ID, api.TokenRotation{}))
		want("after the rotation", false)
	})
}
