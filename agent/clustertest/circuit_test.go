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
	"github.com/ushercluster/usher/fsm/peer"
)

// detailsOf returns an engine of the application wiki as usher engine list shows it.
func (c *sharedCluster) detailsOf(name string, at *Node) api.Engine {
	l, err := at.API().Engines(c.T.Context(), api.Stale(), api.OfApplication("wiki"), api.WithDetails())
	testkit.OK(c.T, err)
	return l.Items[slices.IndexFunc(l.Items, func(e api.Engine) bool { return e.Name == name })]
}

// engineVerdict returns what a node's doctor says of the engine wiki.
func engineVerdict(t *testing.T, at *Node) api.Verdict {
	report, err := at.API().Doctor(t.Context())
	testkit.OK(t, err)
	return report.Checks[slices.IndexFunc(report.Checks, func(l api.Line) bool { return l.Check == "engine wiki" })].Verdict
}

func TestRequestsOfASharedServerAreAddedUpAndMissingNodesNamed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSharedCluster(t, 3, 1)
		c.share()
		owner, other := c.owner()
		users := []browser{c.userOn("wiki", owner), c.userOn("wiki", other)}
		c.servers[0].failWith.Store(http.StatusInternalServerError)
		for _, b := range users {
			b.Get("/")
		}

		for _, n := range c.Up() {
			if got := c.detailsOf("wiki", n).Recent; got.Requests != 6 || got.Errors != 2 || len(got.Missing) > 0 {
				t.Errorf("%s lists %+v, want 6 requests, 2 errors and no missing node", n.Name, got)
			}
		}

		// The request that opened the second session went through the owner.
		other.Crash()
		if got := c.detailsOf("wiki", owner).Recent; got.Requests != 4 || !slices.Equal(got.Missing, []string{other.Name}) {
			t.Errorf("without %s, the list has %+v, want 4 requests and that node as missing", other.Name, got)
		}
	})
}

func TestServerIsUnhealthyUntilEveryCircuitHasClosed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSharedCluster(t, 2, 2)
		c.spec.Settings = map[string]string{"engine.health_probe": "/health"}
		c.share()
		owner, other := c.owner()
		isWarned := func(n *Node) bool {
			all, err := n.API().Warnings(t.Context())
			testkit.OK(t, err)
			return slices.ContainsFunc(all.Items, func(w api.Warning) bool { return w.ID == api.WarnEngineUnhealthy+"/wiki" })
		}

		for _, door := range []*Node{other, owner} {
			b := c.userOn("wiki", door)
			c.servers[0].dropsRequests.Store(true)
			for range 5 {
				b.Get("/")
			}
			c.Eventually(time.Minute, "a warning at both nodes", func() bool { return isWarned(owner) && isWarned(other) })

			// The circuit is half-open for most of this time.
			for range 30 {
				time.Sleep(time.Second)
				for _, n := range c.Up() {
					e := c.detailsOf("wiki", n)
					if e.Health != peer.Unhealthy || !strings.Contains(e.Error, "at "+door.Name) {
						t.Fatalf("%s lists the server as %s (%s), want it unhealthy for the circuit at %s", n.Name, e.Health, e.Error, door.Name)
					}
				}
				if !isWarned(owner) || !isWarned(other) {
					t.Fatalf("the warning about the circuit at %s has ended", door.Name)
				}
			}

			if got := engineVerdict(t, door); got != api.VerdictFailed {
				t.Errorf("the doctor of %s calls the server %s, want %s", door.Name, got, api.VerdictFailed)
			}

			// A new user must still be sent there, or the circuit could never close.
			c.servers[0].dropsRequests.Store(false)
			c.userOn("wiki", door)
			c.Eventually(time.Minute, "the warning to end", func() bool { return !slices.ContainsFunc(c.Up(), isWarned) })
		}
	})
}
