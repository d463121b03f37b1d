package clustertest

import (
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/oidc"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/vault"
)

// TestSettleWaitsForKeys signs in immediately after Settle, although the central node makes the key for
// sign-in cookies only some time after the provider was added.
func TestSettleWaitsForKeys(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		provider := signInProvider(t, c)
		client := c.Node(1).API()
		spec := api.ProviderSpec{Issuer: signInIssuer, ClientID: "usher", Allow: []string{oidc.Everybody}}
		if _, err := client.PutProvider(t.Context(), "corp", api.ProviderChange{ProviderSpec: spec, Secret: "secret"}); err != nil {
			t.Fatal(err)
		}
		central := c.WaitCentral()
		if v := central.Agent.View(); len(v.Secrets(vault.PassKeyPrefix)) == 0 && c.checkKeys(v) == nil {
			t.Error("a state with a provider and no key for sign-in cookies counts as ready")
		}
		for _, s := range [][2]string{{"sign_in.url", signInURL}, {"sign_in.provider", "corp"}, {"user.source", "sign-in"}} {
			set(t, c.Node(1), s[0], s[1])
		}
		c.Settle()
		v := &signInBrowser{c, map[string]string{}}
		v.signIn(provider, "/doc/sales")
		for _, n := range c.Up() {
			if status, code := v.ask(n); status != http.StatusOK {
				t.Errorf("%s answers %d %s to a user who has signed in", n.Name, status, code)
			}
		}
	})
}

// TestSettleWaitsForASlowFollower changes a setting while one node is far behind the majority.
func TestSettleWaitsForASlowFollower(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, central, follower := voting(t, 3)
		c.Net.Isolate(follower.Host)
		set(t, central, "door.show_node", "true")
		healed := time.AfterFunc(5*time.Second, func() { c.Net.HealHost(follower.Host) })
		defer healed.Stop()
		c.Settle()
		session(t, c, follower) // fails unless the door names the node
	})
}

// TestSettleWaitsForEngines restarts a door that has no engine of its own, and a node whose engine starts late.
func TestSettleWaitsForEngines(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var engine *lab
		c := New(t, 3, func(n *Node) {
			n.Config.Engines = []string{config.NoEngine}
			if n.Name == "n3" {
				engine = newLab(t, n)
			}
		})
		served := func(when string) {
			t.Helper()
			for _, n := range c.Up() {
				if status, _, _ := get(t, c.Browser(), n.Door()+"/"); status != http.StatusOK {
					t.Errorf("%s: the door of %s answers %d", when, n.Name, status)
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

// TestSettleNamesWhatIsMissing checks that Settle gives up on a cluster that cannot become ready.
func TestSettleNamesWhatIsMissing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t, 1)
		n := b.Node(1)
		b.labs[n.Name].down()
		time.Sleep(10 * time.Second) // until a probe has failed
		if err := b.settle(); err == nil || !strings.Contains(err.Error(), "engine lab of n1") {
			t.Errorf("with an engine that is down: %v", err)
		}
		n.Unhealthy = []string{"lab"}
		b.Settle()
	})
}
