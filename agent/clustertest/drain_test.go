package clustertest

import (
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

// drainedLater returns a cluster whose second node has a session and is draining for thirty seconds, followed by standby. No client
// waits for the drain.
func drainedLater(t *testing.T) (*Cluster, *Node, []*http.Cookie) {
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
		t.Fatalf("%s, then %q, %v", got.State, got.StateThen, err)
	}
	return c, n, cookies
}

func stateOf(t *testing.T, at *Node, name string) (state, then peer.State) {
	t.Helper()
	n, err := at.API().Node(t.Context(), name)
	if err != nil {
		t.Fatal(err)
	}
	return n.State, n.StateThen
}

// The cluster completes a drain as requested even if no client waits for it, but not before the last session has ended.
func TestDrainThenStandby(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, n, cookies := drainedLater(t)
		time.Sleep(5 * time.Second)
		if _, node, _ := get(t, c.Browser(), c.Node(3).Door()+"/doc/sales", cookies...); node != n.Name {
			t.Fatalf("the session was moved to %s", node)
		}
		if state, then := stateOf(t, c.Node(1), n.Name); state != peer.StateDraining || then != peer.StateStandby {
			t.Fatalf("with a session: %s, then %q", state, then)
		}
		time.Sleep(30 * time.Second)
		for _, at := range c.Up() {
			if state, then := stateOf(t, at, n.Name); state != peer.StateStandby || then != "" {
				t.Errorf("after the last session %s says %s, then %q", at.Name, state, then)
			}
		}
		if status, node, _ := get(t, c.Browser(), c.Node(3).Door()+"/doc/sales", cookies...); status != 200 || node == n.Name {
			t.Errorf("its user: %d from %s", status, node)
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
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		if _, err := n.API().Drain(t.Context(), n.Name, api.StateChange{Deadline: api.Duration(time.Second), Then: peer.StateStandby}); err != nil {
			t.Fatal(err)
		}
		for _, want := range []peer.State{peer.StateDraining, peer.StateStandby} {
			time.Sleep(8 * time.Second)
			if state, _ := stateOf(t, n, n.Name); state != want {
				t.Errorf("the node is %s, want %s", state, want)
			}
		}
	})
}

// A node that restarts during a drain completes it afterwards, because none of its sessions returns.
func TestDrainThenStandbyOverARestart(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, n, _ := drainedLater(t)
		time.Sleep(2 * time.Second)
		n.Stop()
		time.Sleep(10 * time.Second)
		if state, _ := stateOf(t, c.Node(1), n.Name); state != peer.StateDraining {
			t.Errorf("while it is down: %s", state)
		}
		n.Start()
		n.WaitReady()
		time.Sleep(5 * time.Second)
		if state, then := stateOf(t, c.Node(1), n.Name); state != peer.StateStandby || then != "" {
			t.Errorf("after the restart: %s, then %q", state, then)
		}
		c.WaitSame()
	})
}

// Activating the node during the drain cancels the standby.
func TestDrainThenStandbyIsTakenBack(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, n, _ := drainedLater(t)
		time.Sleep(2 * time.Second)
		if _, err := c.Node(3).API().Activate(t.Context(), n.Name, api.StateChange{}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(40 * time.Second)
		if state, then := stateOf(t, c.Node(1), n.Name); state != peer.StateActive || then != "" {
			t.Errorf("%s, then %q", state, then)
		}
		c.WaitSame()
	})
}
