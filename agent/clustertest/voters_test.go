package clustertest

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// newVotingCluster returns a cluster with 1 ms of latency whose nodes, as in production, take a while to exit, so that the others learn
// of a removal first.
func newVotingCluster(t *testing.T, n int) (c *Cluster, central, other *Node) {
	t.Helper()
	c = New(t, n)
	set(t, c.Node(1), "door.shutdown_delay", "1s")
	c.WaitSame()
	c.Net.SetDelay(time.Millisecond)
	central = c.WaitCentral()
	for _, m := range c.nodes {
		if m != central {
			other = m
		}
	}
	return c, central, other
}

// checkQuorum checks that the running nodes have a quorum, also after a full restart, and that no other node is a voter.
func checkQuorum(c *Cluster, voters int) {
	c.T.Helper()
	for _, n := range c.Up() {
		set(c.T, n, "session.scope", "document")
	}
	c.WaitVoters(voters)
	up := c.Up()
	for _, n := range up {
		n.Crash()
	}
	for _, n := range up {
		n.Start()
	}
	for _, n := range up {
		n.WaitReady()
		set(c.T, n, "session.scope", "browser")
	}
	c.WaitSame()
}

// TestClusterKeepsQuorumWhenVoterIsRemoved removes the central node or a follower, with the request sent to either; usher leave sends
// it to the departing node.
func TestClusterKeepsQuorumWhenVoterIsRemoved(t *testing.T) {
	t.Parallel()
	for n := 2; n <= 3; n++ {
		for _, goes := range []string{"central", "other"} {
			for _, asked := range []string{"central", "other"} {
				t.Run(fmt.Sprintf("%d voters, the %s node goes, the %s one is asked", n, goes, asked), func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) {
						c, central, other := newVotingCluster(t, n)
						node := map[string]*Node{"central": central, "other": other}
						testkit.OK(t, node[asked].API().RemoveNode(t.Context(), node[goes].Name, false))
						if err := node[goes].Ended(); !errors.Is(err, agent.ErrRemoved) {
							t.Errorf("the removed node exited with %v, want ErrRemoved", err)
						}
						checkQuorum(c, n-1)
					})
				})
			}
		}
	}
}

func TestLastVoterCannotBeRemoved(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, only, _ := newVotingCluster(t, 1)
		for _, force := range []bool{false, true} {
			if err := only.API().RemoveNode(t.Context(), only.Name, force); !isCode(err, fsm.CodeState) {
				t.Errorf("RemoveNode with force %v: %v, want the code state", force, err)
			}
		}
		checkQuorum(c, 1)
	})
}

// TestQuorumDoesNotWaitForRemovedVoter powers a node off as soon as its removal is acknowledged. Neither later votes nor the next removal
// may wait for it.
func TestQuorumDoesNotWaitForRemovedVoter(t *testing.T) {
	t.Parallel()
	for n := 2; n <= 3; n++ {
		t.Run(fmt.Sprintf("%d voters", n), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, stays, _ := newVotingCluster(t, n)
				for _, goes := range c.Up() {
					if goes == stays {
						continue
					}
					testkit.OK(t, stays.API().RemoveNode(t.Context(), goes.Name, false))
					if slices.Contains(stays.Agent.Status().Voters, goes.ID()) {
						t.Errorf("%s is still a voter when its removal is acknowledged, want it demoted", goes.Name)
					}
					goes.Crash()
				}
				checkQuorum(c, 1)
			})
		})
	}
}

// TestClusterKeepsQuorumWhenVoterIsReplaced lets a machine join as the replacement of a voter that has just been stopped.
func TestClusterKeepsQuorumWhenVoterIsReplaced(t *testing.T) {
	testtier.Slow(t, "it starts and restarts several clusters")
	t.Parallel()
	for n := 1; n <= 3; n++ {
		for _, goes := range []string{"central", "other"} {
			if n == 1 && goes == "other" {
				continue
			}
			t.Run(fmt.Sprintf("%d voters, in place of the %s node", n, goes), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c, central, other := newVotingCluster(t, n)
					old := map[string]*Node{"central": central, "other": other}[goes]
					tok, err := central.API().CreateJoinToken(t.Context(), api.JoinTokenSpec{Replace: old.Name})
					testkit.OK(t, err)
					next := c.Add()
					next.Config.Node.Name = old.Name
					for _, m := range c.Up() {
						next.Config.Cluster.Join = append(next.Config.Cluster.Join, m.Config.Cluster.Bind)
					}
					options := setup.JoinOptions{Token: tok.Token, Network: next.Host}
					if _, err = setup.Join(t.Context(), next.Config, options); err == nil {
						t.Fatal("replacing a running voter succeeded, want an error")
					}
					checkQuorum(c, n)
					if n < 3 { // Without the voter, there is no quorum to admit its replacement.
						return
					}

					old.Stop()
					c.WaitCentral()
					_, err = setup.Join(t.Context(), next.Config, options)
					testkit.OK(t, err)
					next.Start()
					next.WaitReady()
					c.WaitVoters(n)
					checkQuorum(c, n)
				})
			})
		}
	}
}

// The test changes the central node's state, for example to standby and back to active, and rotates the CA. The number of voters
// must be the same after each step.
func TestNodeStateChangesAndCARotationDemoteNoVoter(t *testing.T) {
	t.Parallel()
	for n := 1; n <= 3; n++ {
		t.Run(fmt.Sprintf("%d voters", n), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, central, _ := newVotingCluster(t, n)
				check := func(what string) {
					t.Helper()
					time.Sleep(5 * time.Second)
					if got := c.WaitCentral().Agent.Status().Voters; len(got) != n {
						t.Errorf("%s: the voters are %v, want %d", what, got, n)
					}
				}
				client := central.API()
				for _, change := range []struct {
					state peer.State
					do    func() error
				}{
					{peer.StateStandby, func() error {
						_, err := client.Standby(t.Context(), central.Name, api.StateChange{})
						return err
					}},
					{peer.StateActive, func() error {
						_, err := client.Activate(t.Context(), central.Name, api.StateChange{})
						return err
					}},
					{peer.StateDraining, func() error { _, err := client.Drain(t.Context(), central.Name, api.StateChange{}); return err }},
				} {
					testkit.OK(t, change.do())
					check(string(change.state))
				}
				_, err := client.RotateCA(t.Context())
				testkit.OK(t, err)
				c.Eventually(time.Minute, "end of the replacement", func() bool {
					return authority(t, central).Phase == string(fsm.CADone)
				})
				check("another CA")
				checkQuorum(c, n)
			})
		})
	}
}
