package clustertest

import (
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// states summarizes all nodes' states on one line, with the reason for those that the cluster chose.
func states(at *Node) string {
	var out []string
	for _, n := range at.Agent.View().Nodes() {
		is := n.Name + " " + string(n.State)
		switch n.StateReason {
		case fsm.ReasonLicense:
			is += " (license)"
		case fsm.ReasonReplaced:
			is += " (replaced)"
		case fsm.ReasonDrained:
			is += " (drained)"
		}
		out = append(out, is)
	}
	slices.Sort(out)
	return strings.Join(out, ", ")
}

// awaitStates waits until the nodes are in these states, and returns how long that took.
func awaitStates(c *Cluster, at *Node, limit time.Duration, want string) time.Duration {
	c.T.Helper()
	began := time.Now()
	for states(at) != want {
		if time.Since(began) > limit {
			c.T.Fatalf("after %v, the states are %s, want %s", limit, states(at), want)
		}
		time.Sleep(20 * time.Millisecond)
	}
	return time.Since(began)
}

// nodesOfNewSessions opens twenty sessions at a door, and returns their nodes.
func nodesOfNewSessions(t *testing.T, c *Cluster, at *Node) string {
	t.Helper()
	seen := map[string]bool{}
	for range 20 {
		node, _ := session(t, c, at)
		seen[node] = true
	}
	var out []string
	for node := range seen {
		out = append(out, node)
	}
	slices.Sort(out)
	return strings.Join(out, " ")
}

// newClusterLicensedForTwo returns a cluster of three, in which n3 is on standby because the license allows two nodes.
func newClusterLicensedForTwo(t *testing.T) *Cluster {
	t.Helper()
	c := New(t, 3)
	set(t, c.Node(1), "door.show_node", "true")
	set(t, c.Node(1), "placement.strategy", "round-robin")
	c.license("NUMBER_OF_CLUSTER_NODES;2")
	awaitStates(c, c.Node(1), 2*time.Second, "n1 active, n2 active, n3 draining (license)")
	awaitStates(c, c.Node(1), 5*time.Second, "n1 active, n2 active, n3 standby (license)")
	c.Settle()
	return c
}

// powerOff isolates a node as if it had lost power, and ends it once gossip has declared it failed. It returns the detection time,
// and the further time until the nodes' states equal want.
func powerOff(c *Cluster, at, n *Node, want string) (lost, replaced time.Duration) {
	c.T.Helper()
	id, began := n.ID(), time.Now()
	c.Net.Isolate(n.Host)
	c.Eventually(30*time.Second, n.Name+" that has failed", func() bool {
		got, err := at.API().Node(c.T.Context(), string(id), api.Stale())
		return err == nil && got.Status == peer.StatusFailed
	})
	lost = time.Since(began)
	replaced = awaitStates(c, at, 2*time.Second, want)
	n.Crash()
	return lost, replaced
}

// kill simulates kill -9 on a machine that stays up: the address refuses connections, while the agent shuts down in isolation.
func kill(c *Cluster, n *Node) (end func()) {
	c.T.Helper()
	ip := n.Host.IP()
	c.Net.Reset(n.Host)
	time.Sleep(time.Millisecond) // let the other nodes notice the reset connections; see newVotingCluster
	c.Net.Isolate(n.Host)
	n.Host.SetIP(strings.Replace(ip, "10.0.", "10.9.", 1))
	if n.machine == nil {
		n.machine = c.Net.Host("machine of "+n.Name, "10.8.0."+strings.TrimPrefix(n.Name, "n"))
	}
	n.machine.SetIP(ip)
	return func() {
		n.Crash()
		n.Host.SetIP(ip)
	}
}

func TestStandbyReplacesNodeWhoseEngineIsDeadAfterTheSetTime(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newClusterWithEngines(t, 3)
		at := c.Node(1)
		c.set("node.replace_after", "1m")
		c.license("NUMBER_OF_CLUSTER_NODES;2")
		awaitStates(c.Cluster, at, 10*time.Second, "n1 active, n2 active, n3 standby (license)")
		c.engines["n2"].down()
		took := awaitStates(c.Cluster, at, 80*time.Second, "n1 active, n2 standby (replaced), n3 active")
		if took < time.Minute {
			t.Errorf("the standby took over after %v, want it to wait for a minute", took)
		}
	})
}

func TestStandbyReplacesFailedNodeWithinTheLicense(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newClusterLicensedForTwo(t)
		if got := nodesOfNewSessions(t, c, c.Node(3)); got != "n1 n2" {
			t.Errorf("with a license for two, sessions open on %s, want n1 n2", got)
		}

		// An active node is killed, and the standby takes over.
		at, n2 := c.Node(1), c.Node(2)
		end := kill(c, n2)
		t.Logf("replaced %v after the kill", awaitStates(c, at, 4*time.Second, "n1 active, n2 standby (replaced), n3 active"))
		end()
		c.Settle()
		if got := nodesOfNewSessions(t, c, at); got != "n1 n3" {
			t.Errorf("after the crash sessions open on %s, want n1 n3", got)
		}

		// The returning node stays on standby, until license.auto_return is set.
		n2.Start()
		n2.WaitReady()
		time.Sleep(time.Minute)
		if got := states(at); got != "n1 active, n2 standby (replaced), n3 active" {
			t.Errorf("after its return, the states are %s, want n2 to stay on standby", got)
		}
		_, kept := sessionOn(t, c, at, "n3")
		set(t, at, "license.auto_return", "true")
		awaitStates(c, at, time.Second, "n1 active, n2 active, n3 draining (replaced)")
		time.Sleep(5 * time.Second)
		if status, node, _ := get(t, c.Browser(), at.Door()+"/doc/sales", kept...); status != 200 || node != "n3" {
			t.Errorf("a session on the draining substitute: status %d from %s, want 200 from n3", status, node)
		}

		// The number of active nodes follows the license.
		c.license("NUMBER_OF_CLUSTER_NODES;1")
		awaitStates(c, at, time.Second, "n1 active, n2 draining (license), n3 draining (replaced)")
		c.license("NUMBER_OF_CLUSTER_NODES;3")
		awaitStates(c, at, 2*time.Second, "n1 active, n2 active, n3 active")
		c.WaitSame()
	})
}

func TestManualStandbyReplacesFailedOrDrainedNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		_, err := c.Node(1).API().Standby(t.Context(), "n3", api.StateChange{})
		testkit.OK(t, err)
		c.WaitSame()

		// A short restart activates no standby.
		const asked = "n1 active, n2 active, n3 standby"
		c.Node(2).Stop()
		time.Sleep(restartGrace / 2)
		c.Node(2).Start()
		c.Node(2).WaitReady()
		time.Sleep(5 * time.Second)
		if got := states(c.Node(1)); got != asked {
			t.Fatalf("after a restart, the states are %s, want %s", got, asked)
		}

		// The central node loses power, and is replaced.
		n1, at := c.WaitCentral(), c.Node(3)
		if n1 != c.Node(1) {
			t.Fatalf("%s is the central node, want n1", n1.Name)
		}
		lost, took := powerOff(c, at, n1, "n1 standby (replaced), n2 active, n3 active")
		t.Logf("the central node is lost after %v, replaced %v later", lost, took)
		n1.Start()
		n1.WaitReady()
		time.Sleep(20 * time.Second)
		c.WaitSame()
		if got := states(at); got != "n1 standby (replaced), n2 active, n3 active" {
			t.Errorf("after its return, the states are %s, want n1 to stay on standby", got)
		}

		// A standby also replaces a draining node, unless that standby was itself drained.
		_, err = at.API().Drain(t.Context(), "n2", api.StateChange{Reason: "new disk"})
		testkit.OK(t, err)
		awaitStates(c, at, 5*time.Second, "n1 active, n2 standby (drained), n3 active")
		_, err = at.API().Drain(t.Context(), "n3", api.StateChange{})
		testkit.OK(t, err)
		time.Sleep(time.Minute)
		if got := states(at); got != "n1 active, n2 standby (drained), n3 draining" {
			t.Errorf("the states are %s, want the drained n2 to stay on standby", got)
		}
		c.WaitSame()
	})
}

// restartGrace is how long a node that was stopped keeps its place; see package agent.
const restartGrace = 30 * time.Second

// sessionOn opens sessions until one is on that node.
func sessionOn(t *testing.T, c *Cluster, at *Node, want string) (node string, cookies []*http.Cookie) {
	t.Helper()
	for node != want {
		node, cookies = session(t, c, at)
	}
	return node, cookies
}

func TestStandbyIsActivatedForEachApplicationAndTaggedTask(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newClusterWithEngines(t, 3, func(n *Node) {
			if n.Name == "n2" {
				n.Config.Engines = append(n.Config.Engines, "wiki=http://127.0.0.1:3000")
				listen(t, n, "127.0.0.1:3000", modelEngine(n))
			}
		}, withoutEngine("n1"))
		at, ctx := c.Node(1), t.Context()
		c.succeeds(at.API().PutApplication(ctx, "wiki", api.ApplicationSpec{Hosts: []string{"wiki.example"}, Engines: []string{"wiki"}}))
		c.setStates("active", "active", "standby")
		c.license("NUMBER_OF_CLUSTER_NODES;1")
		c.engines["n2"].down()
		time.Sleep(45 * time.Second)
		awaitStates(c.Cluster, at, 0, "n1 active, n2 active, n3 standby")
		if got := c.Central().statusWarnings(); !strings.Contains(got, "no active node can serve application default; n3 could") {
			t.Errorf("at the license's limit, the warnings are %q, want one that names the application and the standby", got)
		}
		c.license("NUMBER_OF_CLUSTER_NODES;2")
		awaitStates(c.Cluster, at, 10*time.Second, "n1 active, n2 active, n3 active")
	})
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		at, ctx := c.Node(1), t.Context()
		c.succeeds(at.API().UpdateNode(ctx, "n3", api.NodeUpdate{Tags: &[]string{"batch"}}))
		c.succeeds(at.API().PutTask(ctx, "load", api.TaskSpec{Document: "sales", Tag: "batch", Every: api.Duration(24 * time.Hour)}))
		c.setStates("standby", "active", "active")
		c.Node(3).Crash()
		awaitStates(c, at, time.Minute, "n1 active, n2 active, n3 standby (replaced)")
		c.Node(3).Start()
		awaitStates(c, at, time.Minute, "n1 active, n2 active, n3 active")
	})
}

func TestStandbyDoesNotDisplaceANodeThatARuleNeeds(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		at, ctx := c.Node(1), t.Context()
		c.succeeds(at.API().UpdateNode(ctx, "n3", api.NodeUpdate{Tags: &[]string{"finance"}}))
		c.succeeds(at.API().PutRule(ctx, "finance", api.RuleSpec{Resource: "finance*", Condition: "'finance' in node.tags"}))
		c.setStates("active", "standby", "active")
		c.Node(3).Crash()
		time.Sleep(time.Minute)
		c.Node(3).Start()
		c.Settle()
		awaitStates(c, at, 0, "n1 active, n2 standby, n3 active")
	})
}
