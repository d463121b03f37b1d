package clustertest

import (
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"
)

// newDrainingCluster returns a cluster whose second node has a session and is draining for thirty seconds, followed by standby. No client
// waits for the drain.
func newDrainingCluster(t *testing.T) (*Cluster, *Node, []*http.Cookie) {
	t.Helper()
	c := New(t, 3)
	set(t, c.Node(1), "door.show_node", "true")
	c.Settle()
	n := c.Node(2)
	var cookies []*http.Cookie
	for node := ""; node != n.Name; {
		node, cookies = session(t, c, c.Node(1))
	}
	change := api.StateChange{Deadline: api.Duration(30 * time.Second), Reason: "test", Then: peer.StateStandby}
	got, err := c.Node(1).API().Drain(t.Context(), n.Name, change)
	if err != nil || got.State != peer.StateDraining || got.StateThen != peer.StateStandby {
		t.Fatalf("Drain returned the state %s, then %q, %v; want draining, then standby", got.State, got.StateThen, err)
	}
	return c, n, cookies
}

func stateOf(t *testing.T, at *Node, name string) (state, then peer.State) {
	t.Helper()
	n, err := at.API().Node(t.Context(), name)
	testkit.OK(t, err)
	return n.State, n.StateThen
}

// The cluster completes a drain as requested even if no client waits for it, but not before the last session has ended.
func TestDrainEndsInStandbyAfterLastSession(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, n, cookies := newDrainingCluster(t)
		time.Sleep(5 * time.Second)
		if _, node, _ := get(t, c.Browser(), c.Node(3).Door()+"/doc/sales", cookies...); node != n.Name {
			t.Fatalf("before the deadline, the session moved to %s, want it on the draining node", node)
		}
		if state, then := stateOf(t, c.Node(1), n.Name); state != peer.StateDraining || then != peer.StateStandby {
			t.Fatalf("while it has a session, the node is %s, then %q; want draining, then standby", state, then)
		}
		time.Sleep(30 * time.Second)
		for _, at := range c.Up() {
			if state, then := stateOf(t, at, n.Name); state != peer.StateStandby || then != "" {
				t.Errorf("after the last session, %s reports %s, then %q; want standby", at.Name, state, then)
			}
		}
		if status, node, _ := get(t, c.Browser(), c.Node(3).Door()+"/doc/sales", cookies...); status != 200 || node == n.Name {
			t.Errorf("after the drain, its user gets status %d from %s, want 200 from another node", status, node)
		}
		c.WaitSame()
	})
}

// After its deadline a drain closes the sessions, but it is over only when their last responses have ended.
func TestDrainWaitsForTheLastResponse(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		feed := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if w.(http.Flusher).Flush(); r.URL.Path == "/feed" {
				<-r.Context().Done()
			}
		})
		c := New(t, 1, func(n *Node) {
			n.Config.Engines = []string{"http://127.0.0.1:3838"}
			listen(t, n, "127.0.0.1:3838", feed)
		})
		n := c.Node(1)
		c.Settle()
		resp, err := c.Browser().Get(n.Door() + "/feed")
		testkit.OK(t, err)
		defer resp.Body.Close()
		_, err = n.API().Drain(t.Context(), n.Name, api.StateChange{Deadline: api.Duration(time.Second), Then: peer.StateStandby})
		testkit.OK(t, err)
		for _, want := range []peer.State{peer.StateDraining, peer.StateStandby} {
			time.Sleep(8 * time.Second)
			if state, _ := stateOf(t, n, n.Name); state != want {
				t.Errorf("the node is %s, want %s", state, want)
			}
		}
	})
}

// A node that restarts during a drain completes it afterwards, because none of its sessions returns.
func TestDrainEndsInStandbyDespiteRestart(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, n, _ := newDrainingCluster(t)
		time.Sleep(2 * time.Second)
		n.Stop()
		time.Sleep(10 * time.Second)
		if state, _ := stateOf(t, c.Node(1), n.Name); state != peer.StateDraining {
			t.Errorf("while it is down, the node is %s, want draining", state)
		}
		n.Start()
		n.WaitReady()
		time.Sleep(5 * time.Second)
		if state, then := stateOf(t, c.Node(1), n.Name); state != peer.StateStandby || then != "" {
			t.Errorf("after the restart, the node is %s, then %q; want standby", state, then)
		}
		c.WaitSame()
	})
}

func TestActivatingDrainingNodeCancelsItsStandby(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, n, _ := newDrainingCluster(t)
		time.Sleep(2 * time.Second)
		_, err := c.Node(3).API().Activate(t.Context(), n.Name, api.StateChange{})
		testkit.OK(t, err)
		time.Sleep(40 * time.Second)
		if state, then := stateOf(t, c.Node(1), n.Name); state != peer.StateActive || then != "" {
			t.Errorf("after Activate, the node is %s, then %q; want active", state, then)
		}
		c.WaitSame()
	})
}
