package clustertest

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"
)

// waitListed waits until the first node lists all nodes as alive.
func waitListed(c *Cluster) {
	c.T.Helper()
	client := c.Node(1).API()
	isMissing := func(n api.Node) bool { return n.Status != peer.StatusAlive }
	c.Eventually(time.Minute, "all nodes are listed as alive", func() bool {
		nodes, err := client.Nodes(c.T.Context(), api.Stale())
		testkit.OK(c.T, err)
		return len(nodes.Items) == len(c.nodes) && !slices.ContainsFunc(nodes.Items, isMissing)
	})
}

func TestThreeNodesSurviveAFailureMomentsAfterTheyAreListed(t *testing.T) {
	t.Parallel()
	// Replication and the promotions begin when a node is listed, so they cannot have ended in the same instant.
	const promotions = 50 * time.Millisecond

	for name, tc := range map[string]struct {
		victim int
		apart  time.Duration // between the starts of n2 and n3
	}{
		"the central node":                     {victim: 1},
		"the central node, after a late start": {victim: 1, apart: 1130 * time.Millisecond},
		"another node":                         {victim: 2},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := New(t, 1)
				c.startJoined(c.Add())
				time.Sleep(tc.apart)
				c.startJoined(c.Add())
				waitListed(c)
				time.Sleep(promotions)
				if voters := c.Node(1).Agent.Status().Voters; len(voters) != 3 {
					t.Fatalf("%d voters %v after all were listed, want 3", len(voters), promotions)
				}

				c.Node(tc.victim).Crash()
				c.WaitCentral()
				for _, n := range c.Up() {
					set(t, n, "session.scope", "document")
				}
			})
		})
	}
}

func TestOtherPromotionsWaitUntilANodeHasKeptUp(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct{ nodes, joining, atOnce int }{
		"one node joins one":   {nodes: 1, joining: 1, atOnce: 1},
		"four nodes join one":  {nodes: 1, joining: 4, atOnce: 3},
		"two nodes join three": {nodes: 3, joining: 2, atOnce: 3},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := New(t, tc.nodes)
				for range tc.joining {
					c.startJoined(c.Add())
				}
				time.Sleep(1900 * time.Millisecond)
				if voters := c.Central().Agent.Status().Voters; len(voters) != tc.atOnce {
					t.Errorf("%d voters after less than two seconds, want %d", len(voters), tc.atOnce)
				}
				c.WaitVoters(tc.nodes + tc.joining)
			})
		})
	}
}

// Gossip still lists the crashed node, but with a vote it would stop the cluster.
func TestNodeThatCrashesAfterJoiningIsNotOneOfTheFirstVoters(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1)
		c.JoinNode(c.Add())
		waitListed(c)
		c.Node(2).Crash()

		c.startJoined(c.Add())
		time.Sleep(1900 * time.Millisecond)
		if voters := c.Node(1).Agent.Status().Voters; len(voters) != 1 {
			t.Errorf("%d voters, want 1", len(voters))
		}
		set(t, c.Node(3), "session.scope", "document")
	})
}
