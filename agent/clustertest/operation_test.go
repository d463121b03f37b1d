package clustertest

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/fsm"
)

// moveTo gives a stopped machine another address.
func (n *Node) moveTo(ip string) {
	n.Host.SetIP(ip)
	n.Config.Cluster.Bind, n.Config.Door.Listen = ip+":14747", ip+":8080"
}

// expectHealthy checks that every running node sees the given nodes, all alive, has no warning, and can write.
func (c *Cluster) expectHealthy(names string) {
	c.T.Helper()
	c.Settle()
	time.Sleep(15 * time.Second) // wait until any heartbeat to an old address has timed out
	for _, n := range c.Up() {
		nodes, err := n.API().Nodes(c.T.Context())
		testkit.OK(c.T, err)
		var got []string
		for _, row := range nodes.Items {
			got = append(got, row.Name)
		}
		if s := statusAt(c.T, n); strings.Join(got, " ") != names || s.Counts.NodesAlive != len(got) || len(s.Warnings) > 0 {
			c.T.Errorf("%s sees %q, %d of them alive, and warns %q; want %s, all alive, and no warning",
				n.Name, got, s.Counts.NodesAlive, s.Warnings, names)
		}
		set(c.T, n, "session.scope", "browser")
	}
}

func TestRunningNodeIsNotReplacedAndTheTokenStaysUsable(t *testing.T) {
	t.Parallel()
	for _, isVoter := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			c := New(t, 4)
			c.WaitVoters(3)
			central := c.WaitCentral()
			old := c.Up()[slices.IndexFunc(c.Up(), func(n *Node) bool {
				row, err := central.API().Node(t.Context(), n.Name)
				return err == nil && n != central && row.Voter == isVoter
			})]
			oldID, clone := old.ID(), c.Add()
			clone.Config.Node.Name, clone.Config.Cluster.Join = old.Name, []string{central.Config.Cluster.Bind}
			join := func(token api.NewJoinToken) error {
				_, err := setup.Join(t.Context(), clone.Config, setup.JoinOptions{Token: token.Token, Network: clone.Host})
				return err
			}

			plain, err := central.API().CreateJoinToken(t.Context(), api.JoinTokenSpec{})
			testkit.OK(t, err)
			if err := join(plain); err == nil || !strings.Contains(err.Error(), "only if that node is lost") {
				t.Errorf("joining under a taken name: %v, want advice to replace only a lost node", err)
			}

			replacing, err := central.API().CreateJoinToken(t.Context(), api.JoinTokenSpec{Replace: old.Name})
			testkit.OK(t, err)
			if err := join(replacing); err == nil || !strings.Contains(err.Error(), "is running") || central.Agent.View().Removed(oldID) {
				t.Fatalf("replacing a running node (voter: %t): %v, want a refusal", isVoter, err)
			}

			old.Stop()
			if err := join(replacing); err != nil || !central.Agent.View().Removed(oldID) {
				t.Errorf("replacing it with the same token just after it has stopped (voter: %t): %v, want success", isVoter, err)
			}
		})
	}
}

// TestReplacementNodeTakesTheOldName replaces a dead node by a machine that has its address, but another name.
func TestReplacementNodeTakesTheOldName(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		old := c.Node(3)
		oldID := old.ID()
		old.Crash()
		c.WaitCentral()
		token, err := c.Node(1).API().CreateJoinToken(t.Context(), api.JoinTokenSpec{Replace: "N3"})
		testkit.OK(t, err)
		var log logLines
		next := c.Add()
		next.Log = &log
		next.moveTo(old.Host.IP())
		next.Config.Cluster.Join = []string{"10.0.0.2"}
		answer, err := setup.Join(t.Context(), next.Config, setup.JoinOptions{Token: token.Token, Network: next.Host})
		if err != nil || answer.NodeName != "n3" || len(answer.Warnings) != 1 || !strings.Contains(answer.Warnings[0], "n4") {
			t.Fatalf("joined as %q with warnings %q, %v; want n3 and a warning about n4", answer.NodeName, answer.Warnings, err)
		}
		next.Start()
		next.WaitReady()
		c.WaitVoters(3)
		c.expectHealthy("n1 n2 n3")
		if !c.Node(1).Agent.View().Removed(oldID) {
			t.Error("the old node is still a member, want it removed")
		}
		if !log.has(0, "configured name is ignored", "n4") {
			t.Error("the log does not say that the configured name is ignored, want a line about it")
		}
	})
}

// TestCARotationRevokesJoinTokens uses an old token before the new CA signs. At that point the joining machine still accepts the
// cluster's certificate, so the cluster itself must reject the token.
func TestCARotationRevokesJoinTokens(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1)
		client, intruder := c.Node(1).API(), c.Add()
		intruder.Config.Cluster.Join = []string{"10.0.0.1"}
		_, err := client.RotateCA(t.Context())
		testkit.OK(t, err)
		_, err = setup.Join(t.Context(), intruder.Config, setup.JoinOptions{Token: c.join, Network: intruder.Host})
		if refused, ok := errors.AsType[*pki.JoinError](err); !ok || refused.Code != pki.JoinRevoked {
			t.Errorf("a join with the old token: %v, want it rejected as revoked", err)
		}
		tokens, err := client.JoinTokens(t.Context())
		if err != nil || len(tokens.Items) != 1 || tokens.Items[0].State != api.TokenRevoked {
			t.Errorf("JoinTokens() = %+v, %v; want one that is revoked", tokens.Items, err)
		}
	})
}

func TestCARotationIsRefusedWhileNodeIsDead(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		c.Node(3).Crash()
		time.Sleep(15 * time.Second)
		client := c.Node(1).API()
		if _, err := client.RotateCA(t.Context()); !isCode(err, fsm.CodeState) || !strings.Contains(err.Error(), "n3") {
			t.Fatalf("RotateCA with a dead node: %v, want the code state and its name", err)
		}
		testkit.OK(t, client.RemoveNode(t.Context(), "n3", false))
		if _, err := client.RotateCA(t.Context()); err != nil {
			t.Errorf("RotateCA after its removal: %v, want success", err)
		}
	})
}

// TestClusterSurvivesRenamedAndReaddressedNodes repeats changes that have left other Raft clusters without a leader.
func TestClusterSurvivesRenamedAndReaddressedNodes(t *testing.T) {
	t.Parallel()
	restart := func(change func(*Node), nodes ...*Node) {
		for _, n := range nodes {
			n.Stop()
		}
		for _, n := range nodes {
			change(n)
			n.Start()
		}
		for _, n := range nodes {
			n.WaitReady()
		}
	}
	t.Run("all hosts are renamed", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			c := New(t, 3)
			restart(func(n *Node) { n.Config.Node.Name += "-renamed" }, c.Up()...)
			c.expectHealthy("n1 n2 n3")
		})
	})
	t.Run("the only node gets another address and port", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			c := New(t, 1)
			restart(func(n *Node) { n.moveTo("10.0.5.1"); n.Config.Cluster.Bind = "10.0.5.1:15000" }, c.Node(1))
			c.expectHealthy("n1")
			if row, err := c.Node(1).API().Node(t.Context(), "n1"); err != nil || row.ClusterAddr != "10.0.5.1:15000" {
				t.Errorf("the node's address is %s (%v), want 10.0.5.1:15000", row.ClusterAddr, err)
			}
		})
	})
	t.Run("each node gets the previous address of another", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			c := New(t, 3)
			free := "10.0.5.1"
			for _, n := range c.Up() {
				previous := n.Host.IP()
				restart(func(n *Node) { n.moveTo(free) }, n)
				c.Settle()
				free = previous
			}
			c.expectHealthy("n1 n2 n3")
		})
	})
	t.Run("all other nodes move while one is off", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			c := New(t, 3)
			time.Sleep(12 * time.Second) // wait until the state caches are written
			c.Node(3).Stop()
			for _, n := range c.Up() {
				restart(func(n *Node) { n.moveTo("10.0.5." + n.Name[1:]) }, n)
				c.Settle()
			}
			c.Node(3).Start()
			c.expectHealthy("n1 n2 n3")
		})
	})
}
