package clustertest

import (
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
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

// become waits until the nodes are in these states, and says how long that took.
func become(c *Cluster, at *Node, limit time.Duration, want string) time.Duration {
	c.T.Helper()
	began := time.Now()
	for states(at) != want {
		if time.Since(began) > limit {
			c.T.Fatalf("after %v: %s\nwant %s", limit, states(at), want)
		}
		time.Sleep(20 * time.Millisecond)
	}
	return time.Since(began)
}

// opened says on which nodes new sessions are opened at a door.
func opened(t *testing.T, c *Cluster, at *Node) string {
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

// twoOfThree is a cluster of three with a license for two, which all doors know.
func twoOfThree(t *testing.T) *Cluster {
	t.Helper()
	c := New(t, 3)
	set(t, c.Node(1), "door.show_node", "true")
	set(t, c.Node(1), "placement.strategy", "round-robin")
	c.license("NUMBER_OF_CLUSTER_NODES;2")
	become(c, c.Node(1), 2*time.Second, "n1 active, n2 active, n3 draining (license)")
	become(c, c.Node(1), 5*time.Second, "n1 active, n2 active, n3 standby (license)")
	c.Settle()
	return c
}

// vanish isolates a node as if it had lost power, and ends it once gossip has declared it failed. It returns the detection time,
// and the further time until the nodes' states equal want.
func vanish(c *Cluster, at, n *Node, want string) (lost, replaced time.Duration) {
	c.T.Helper()
	id, began := n.ID(), time.Now()
	c.Net.Isolate(n.Host)
	c.Eventually(30*time.Second, n.Name+" that has failed", func() bool {
		got, err := at.API().Node(c.T.Context(), string(id), api.Stale())
		return err == nil && got.Status == peer.StatusFailed
	})
	lost = time.Since(began)
	replaced = become(c, at, 2*time.Second, want)
	n.Crash()
	return lost, replaced
}

// kill simulates kill -9 on a machine that stays up: the address refuses connections, while the agent shuts down in isolation.
func kill(c *Cluster, n *Node) (end func()) {
	c.T.Helper()
	ip := n.Host.IP()
	c.Net.Reset(n.Host)
	time.Sleep(time.Millisecond) // until the others notice; see voting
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

// TestStandbyTakesOver goes through the life of a license for two of three nodes.
func TestStandbyTakesOver(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := twoOfThree(t)
		if got := opened(t, c, c.Node(3)); got != "n1 n2" {
			t.Errorf("with a license for two, sessions open on %s", got)
		}
		at, n2 := c.Node(1), c.Node(2)
		end := kill(c, n2)
		t.Logf("replaced %v after the kill", become(c, at, 4*time.Second, "n1 active, n2 standby (replaced), n3 active"))
		end()
		c.Settle()
		if got := opened(t, c, at); got != "n1 n3" {
			t.Errorf("after the crash sessions open on %s", got)
		}

		n2.Start()
		n2.WaitReady()
		time.Sleep(time.Minute)
		if got := states(at); got != "n1 active, n2 standby (replaced), n3 active" {
			t.Errorf("when it is back: %s", got)
		}
		_, kept := sessionOn(t, c, at, "n3")
		set(t, at, "license.auto_return", "true")
		become(c, at, time.Second, "n1 active, n2 active, n3 draining (replaced)")
		time.Sleep(5 * time.Second)
		if status, node, _ := get(t, c.Browser(), at.Door()+"/doc/sales", kept...); status != 200 || node != "n3" {
			t.Errorf("a session of the one that stood in: %d from %s", status, node)
		}
		c.license("NUMBER_OF_CLUSTER_NODES;1")
		become(c, at, time.Second, "n1 active, n2 draining (license), n3 draining (replaced)")
		c.license("NUMBER_OF_CLUSTER_NODES;3")
		become(c, at, 2*time.Second, "n1 active, n2 active, n3 active")
		c.WaitSame()
	})
}

// TestStandbyWithoutLicense has an operator's spare stand in for the central node.
func TestStandbyWithoutLicense(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		if _, err := c.Node(1).API().Standby(t.Context(), "n3", api.StateChange{}); err != nil {
			t.Fatal(err)
		}
		c.WaitSame()
		const asked = "n1 active, n2 active, n3 standby"
		c.Node(2).Stop()
		time.Sleep(restartGrace / 2)
		c.Node(2).Start()
		c.Node(2).WaitReady()
		time.Sleep(5 * time.Second)
		if got := states(c.Node(1)); got != asked {
			t.Fatalf("after a restart: %s", got)
		}

		n1, at := c.WaitCentral(), c.Node(3)
		if n1 != c.Node(1) {
			t.Fatalf("%s is the central node", n1.Name)
		}
		lost, took := vanish(c, at, n1, "n1 standby (replaced), n2 active, n3 active")
		t.Logf("the central node is lost after %v, replaced %v later", lost, took)
		n1.Start()
		n1.WaitReady()
		time.Sleep(20 * time.Second)
		c.WaitSame()
		if got := states(at); got != "n1 standby (replaced), n2 active, n3 active" {
			t.Errorf("when it is back: %s", got)
		}

		if _, err := at.API().Drain(t.Context(), "n2", api.StateChange{Reason: "new disk"}); err != nil {
			t.Fatal(err)
		}
		become(c, at, 5*time.Second, "n1 active, n2 standby (drained), n3 active")
		if _, err := at.API().Drain(t.Context(), "n3", api.StateChange{}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		if got := states(at); got != "n1 active, n2 standby (drained), n3 draining" {
			t.Errorf("a node that was drained is woken: %s", got)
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
