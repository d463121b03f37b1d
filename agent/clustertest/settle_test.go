package clustertest

import (
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/vault"
)

// TestSettleWaitsForKeys signs in immediately after Settle, although the central node makes the key for
// sign-in cookies only some time after the provider was added.
func TestSettleWaitsForKeys(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		provider := c.startProvider()
		c.succeeds(c.Node(1).API().PutProvider(t.Context(), "corp", providerSpec()))
		central := c.WaitCentral()
		if v := central.Agent.View(); len(v.Secrets(vault.PassKeyPrefix)) == 0 && c.checkKeys(v) == nil {
			t.Error("checkKeys accepts a state with a provider and no key for sign-in cookies, want an error")
		}
		c.requireSignIn() // calls Settle
		ada := c.NewBrowser(nil)
		ada.SignIn(provider, "/doc/sales")
		for _, n := range c.Up() {
			if r := ada.At(n).IgnoringNewCookies().Get("/doc/sales"); r.status != http.StatusOK {
				t.Errorf("GET at %s after signing in: %v, want 200", n.Name, r)
			}
		}
	})
}

// TestSettleWaitsForASlowFollower changes a setting while one node is far behind the majority.
func TestSettleWaitsForASlowFollower(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, central, follower := newVotingCluster(t, 3)
		c.Net.Isolate(follower.Host)
		set(t, central, "door.show_node", "true")
		healed := time.AfterFunc(5*time.Second, func() { c.Net.HealHost(follower.Host) })
		defer healed.Stop()
		c.Settle()
		session(t, c, follower) // this fails unless the follower has applied door.show_node
	})
}

// TestSettleWaitsForEngines restarts a door that has no engine of its own, and a node whose engine starts late.
func TestSettleWaitsForEngines(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var engine *fakeEngine
		c := New(t, 3, func(n *Node) {
			n.Config.Engines = []string{config.NoEngine}
			if n.Name == "n3" {
				engine = newFakeEngine(t, n)
			}
		})
		served := func(when string) {
			t.Helper()
			for _, n := range c.Up() {
				if status, _, _ := get(t, c.Browser(), n.Door()+"/"); status != http.StatusOK {
					t.Errorf("%s: GET at %s: status %d, want 200", when, n.Name, status)
				}
			}
		}
		served("after New")

		c.Node(2).Crash()
		c.Node(2).Start()
		c.Settle()
		served("after the restart of a door")

		engine.down()
		c.Node(3).Crash()
		c.Node(3).Start()
		started := make(chan struct{})
		time.AfterFunc(5*time.Second, func() { engine.up(); close(started) })
		c.Settle()
		served("after the restart of the engine's node")
		<-started
	})
}

func TestSettleErrorNamesTheUnhealthyEngine(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newClusterWithEngines(t, 1)
		n := c.Node(1)
		c.engines[n.Name].down()
		time.Sleep(10 * time.Second) // until a probe has failed
		if err := c.settle(); err == nil || !strings.Contains(err.Error(), "engine fake of n1") {
			t.Errorf("settle with an engine that is down: %v, want an error that names it", err)
		}
		n.Unhealthy = []string{"fake"}
		c.Settle()
	})
}
