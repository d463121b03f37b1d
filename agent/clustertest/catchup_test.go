package clustertest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/transport/memnet"
)

func TestThirtyNodesThatJoinAtOnceMakeFewHandshakes(t *testing.T) {
	testtier.SkipUnderRace(t, "it runs thirty agents")
	t.Parallel()
	// They make about 600 handshakes. If each node gossips before it has the state, and dials every newcomer, they make about 900.
	const joining, mostHandshakes = 30, 780
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1)
		token, err := c.Node(1).API().CreateJoinToken(t.Context(), api.JoinTokenSpec{Uses: joining})
		testkit.OK(t, err)
		c.join = token.Token

		// The delay stands for a busy machine: nodes gossip for a while before they have the state.
		c.Net.SetDelay(25 * time.Millisecond)
		for range joining {
			c.Add().Config.Engines = nil
		}
		var all sync.WaitGroup
		for _, n := range c.nodes[1:] {
			all.Go(func() { c.startJoined(n) })
		}
		all.Wait()
		time.Sleep(5 * time.Second)

		made := c.countDials(c.Up())
		t.Log(made)
		if sum(made.handshakes) > mostHandshakes {
			t.Errorf("%d nodes that join at once made %v, want at most %d handshakes", joining, made, mostHandshakes)
		}
		c.Settle()
	})
}

// moveToNewSubnet gives a stopped machine the same last byte in the network 10.7.0.0/24.
func (n *Node) moveToNewSubnet() {
	ip := "10.7" + n.Host.IP()[len("10.0"):]
	n.Host.SetIP(ip)
	n.Config.Cluster.Bind = ip + ":14747"
	n.Config.Door.Listen = ip + ":8080"
}

// restoreOn replaces the whole cluster with one that is restored from a snapshot on a new machine.
func (c *Cluster) restoreOn(first *Node) {
	c.T.Helper()
	var file bytes.Buffer
	testkit.OK(c.T, c.Node(1).API().Snapshot(c.T.Context(), &file))
	for _, n := range c.Up() {
		n.Crash()
	}

	c.succeeds(setup.Restore(c.T.Context(), first.Config, setup.RestoreOptions{From: &file, Key: c.Recovery, Now: time.Now}))
	first.Start()
	first.WaitReady()
}

// joinThrough joins a machine to the cluster of another one, and waits until it is ready.
func (n *Node) joinThrough(at *Node) {
	t := n.c.T
	t.Helper()
	token, err := at.API().CreateJoinToken(t.Context(), api.JoinTokenSpec{Uses: 1})
	testkit.OK(t, err)

	n.Config.Cluster.Join = []string{at.Config.Cluster.Bind}
	n.c.succeeds(setup.Join(t.Context(), n.Config, setup.JoinOptions{Token: token.Token, Network: n.Host}))
	n.Start()
	n.WaitReady()
}

func (n *Node) admitsOutsider() bool { return n.admits(n.c.User) }

// admits reports whether the node's cluster port begins a handshake with a host.
func (n *Node) admits(from *memnet.Host) bool {
	dial := func(ctx context.Context, addr string) (net.Conn, error) { return from.DialContext(ctx, "tcp", addr) }
	return pki.ClusterAt(n.c.T.Context(), dial, n.Config.Cluster.Bind) != ""
}

func TestNodeCatchesUpWithAClusterThatHasMovedToAnotherSubnet(t *testing.T) {
	t.Parallel()
	for name, move := range map[string]func(*Cluster) *Node{
		"from a snapshot": func(c *Cluster) *Node {
			first := c.Add()
			first.moveToNewSubnet()
			c.restoreOn(first)
			return first
		},
		"from the log": func(c *Cluster) *Node {
			first := c.Node(1)
			writeManyEntries(c, first)
			set(c.T, first, "cluster.allow_networks", "10.0.0.0/24,10.7.0.0/24")
			first.Stop()
			first.moveToNewSubnet()
			first.Start()
			first.WaitReady()
			return first
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := New(t, 1)
				set(t, c.Node(1), "cluster.allow_networks", "10.0.0.0/24")
				first := move(c)
				set(t, first, "cluster.allow_networks", "10.7.0.0/24")
				c.Net.SetDelay(20 * time.Millisecond) // so that each part of the history lasts

				second := c.Add()
				second.moveToNewSubnet()
				second.joinThrough(first)
				c.WaitVoters(2)
				set(t, second, "session.scope", "document")
				if second.admitsOutsider() {
					t.Error("the new node accepts a connection from another network, want it refused")
				}

				// Without its cache, the first node has only a snapshot from before the move.
				first.Stop()
				testkit.OK(t, os.Remove(filepath.Join(first.Config.DataDir, datadir.Cache)))
				first.Start()
				c.Net.Cut(first.Host, second.Host)
				third := c.Net.Host("third", "10.7.0.99")
				time.Sleep(5 * time.Second)
				if !first.admits(third) {
					t.Error("a node that has lost its cache refuses the new network, want it accepted")
				}
				c.Net.HealAll()
				c.Settle()

				c.succeeds(first.API().UnsetSetting(t.Context(), "cluster.allow_networks"))
				c.Eventually(time.Minute, "the new node accepts all networks", second.admitsOutsider)
			})
		})
	}
}

// writeManyEntries makes the log longer than one request of Raft, so that a new node applies it in several steps.
func writeManyEntries(c *Cluster, at *Node) {
	for i := range 200 {
		set(c.T, at, "session.idle_timeout", fmt.Sprint(10+i, "m"))
	}
}

// Without its cache and without a quorum, a node has only Raft's last snapshot, which can be of any age.
func TestNodeWithAnOldStateNeitherAcceptsItsTokensNorDeletesByItsLimits(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1, func(n *Node) { n.Config.API.Listen = n.Host.IP() + ":14748" })
		ctx := t.Context()
		set(t, c.Node(1), "cluster.allow_networks", "10.0.0.0/24")
		token, err := c.Node(1).API().CreateToken(ctx, api.TokenSpec{Name: "lost", Role: "admin"})
		testkit.OK(t, err)
		first, second := c.Add(), c.Add()
		c.restoreOn(first)
		second.joinThrough(first)
		c.WaitVoters(2)

		c.succeeds(first.API().RevokeToken(ctx, token.ID))
		set(t, first, "audit.access_keep", "365d")
		set(t, first, "snapshot.interval", "0s")
		second.Crash()
		first.Crash()

		data := first.Config.DataDir
		records := filepath.Join(data, datadir.Access, time.Now().AddDate(0, 0, -200).Format(time.DateOnly)+".jsonl")
		testkit.OK(t, os.MkdirAll(filepath.Dir(records), 0o700))
		testkit.OK(t, os.WriteFile(records, nil, 0o600))
		testkit.OK(t, os.Remove(filepath.Join(data, datadir.Cache)))
		first.Start()
		time.Sleep(2 * time.Minute)

		if row := first.Agent.View().Token(token.ID); row == nil || row.Revoked != 0 {
			t.Fatalf("the node has the token as %+v, want the state from before its revocation", row)
		}
		_, err = tokenClient(c, first, token.Secret).Whoami(ctx)
		if p, ok := errors.AsType[*api.Problem](err); !ok || p.Status != http.StatusServiceUnavailable {
			t.Errorf("a request with the revoked token: %v, want status 503", err)
		}
		if saved, _ := filepath.Glob(filepath.Join(data, datadir.Snapshots, "*.usher-snapshot")); len(saved) > 0 {
			t.Errorf("the node has saved %q, want no backup of the old state", saved)
		}
		if first.admitsOutsider() {
			t.Error("the node accepts a connection from another network, want the list from its own disk to apply")
		}

		second.Start()
		c.Settle()
		if _, err := os.Stat(records); err != nil {
			t.Errorf("the access records of 200 days ago: %v, want them kept for a year", err)
		}
		c.succeeds(tokenClient(c, first, c.Token).Whoami(ctx))
	})
}
