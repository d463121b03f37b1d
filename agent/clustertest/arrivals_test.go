package clustertest

import (
	"net/http"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent"
	"github.com/ushercluster/usher/agent/api"
)

// arrive sends one new user every 100 ms to the doors in turn, and counts them by the node that responds. Each has its own name if
// named is true.
func (c *clusterWithEngines) arrive(users int, path string, named bool) map[string]int {
	on := map[string]int{}
	for i := range users {
		var header []string
		if named {
			header = []string{"X-Forwarded-User", c.uniqueName("user")}
		}
		u := c.NewBrowser(c.nodes[i%len(c.nodes)])
		s := u.Get(path, header...)
		if s.status == http.StatusFound {
			s = u.Get(s.location(), header...)
		}
		on[s.Node]++
		time.Sleep(100 * time.Millisecond)
	}
	return on
}

// expectFailing checks that every node warns about exactly the given engines.
func (c *clusterWithEngines) expectFailing(when string, want ...string) {
	c.T.Helper()
	time.Sleep(3 * time.Second) // let gossip spread the engines' state to all nodes
	for _, n := range c.Up() {
		s, err := n.API().Status(c.T.Context())
		var got []string
		for _, w := range s.Alarms {
			if w.Code == api.WarnEngineFailing {
				got = append(got, w.ID)
			}
		}
		if err != nil || !slices.Equal(got, want) {
			c.T.Errorf("%s: %s warns of %q (%v), want %q", when, n.Name, got, err, want)
		}
	}
}

func TestFailingEngineGetsNoExtraUsersAndIsReported(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name, path string
		status     int64
	}{
		{"500", "/", 500},
		{"500 after a redirect", "/start", 500},
		{"404", "/", 404},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const users = 240 // The failing engine gets about 43 ± 6 of these users, so it does not reach a third by chance.
				c := newClusterWithEngines(t, 3)
				c.set("door.trusted_networks", "10.9.9.0/24")
				c.set("sign_in.access", "open")
				c.set("user.source", "header")
				for _, n := range c.nodes[1:] {
					n.Machine.Store(&agent.Machine{Cores: 6, CPUPermille: 1000})
				}
				time.Sleep(time.Minute)
				c.engines["n1"].failWith.Store(tt.status)
				if on := c.arrive(users, tt.path, true); on["n1"] > users/3 {
					t.Errorf("users by node: %v, want at most a third on n1", on)
				}
				c.expectFailing("while it fails", "engine_failing/n1/fake")
				c.engines["n1"].failWith.Store(0)
				time.Sleep(6 * time.Minute)
				c.expectFailing("after its recovery")
			})
		})
	}
}

func TestOneUsersNotFoundErrorsDoNotPenalizeEngine(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newClusterWithEngines(t, 3)
		c.arrive(90, "/.well-known/missing", false)
		c.expectFailing("after 90 missing pages")
		if on := c.arrive(90, "/", false); min(on["n1"], on["n2"], on["n3"]) < 20 {
			t.Errorf("other users by node: %v, want about 30 on each", on)
		}
	})
}

// New users also arrive at the restarted node's own door. That door has known all engines for equally long, but must still apply the
// slow start to its own engine.
func TestRestartedNodeIsNotFloodedWithNewUsers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newClusterWithEngines(t, 3)
		c.set("placement.slow_start", "2m")
		time.Sleep(3 * time.Minute)
		c.Node(3).Stop()
		for i := range 200 {
			c.NewBrowser(c.nodes[i%2]).Get("/")
		}
		time.Sleep(15 * time.Second) // By then the engines have reported these sessions, so doors no longer count them as new.
		c.Node(3).Start()
		c.Node(3).WaitReady()
		c.Settle()
		// During the slow start, the share of n3 rises from 5 to 13 %.
		if on := c.arrive(240, "/", false); on["n3"] == 0 || on["n3"] > 60 {
			t.Errorf("users by node: %v, want about 20 on n3", on)
		}
	})
}
