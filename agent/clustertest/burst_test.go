package clustertest

import (
	"context"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

// openSessions sends users to three doors simultaneously, and counts their sessions by node.
func (c *clusterWithEngines) openSessions(users int, path string) map[string]int {
	c.T.Helper()
	var mu sync.Mutex
	var arrivals sync.WaitGroup
	on := map[string]int{}
	for i := range users {
		arrivals.Go(func() {
			s := c.NewBrowser(c.nodes[i%len(c.nodes)]).Get(path)
			if s.status != http.StatusOK {
				c.T.Errorf("user %d: status %d, %v; want 200", i, s.status, s.err)
			}
			mu.Lock()
			defer mu.Unlock()
			on[s.Node]++
		})
	}
	arrivals.Wait()
	return on
}

// TestBurstOfUsersSpreadsEvenly checks that no engine gets much more than its share, although doors that decide simultaneously cannot know
// each other's choices. The bursts start at different times relative to the load reports.
func TestBurstOfUsersSpreadsEvenly(t *testing.T) {
	t.Parallel()
	users := testtier.Size(120, 5000)
	// On a slow network, the doors use outdated session counts, so an engine randomly gets about three users more or fewer than its share.
	// With only 120 users, that deviation sometimes exceeds the limit of 15 %.
	moreUsers := testtier.Size(600, 5000)

	bursts := []struct {
		name  string
		users int
		path  string
		delay time.Duration // one-way latency of the network
		wait  time.Duration // time to wait before the burst
	}{
		{"no delay", users, "/", 0, 2000 * time.Millisecond},
		{"a network", users, "/", time.Millisecond, 2300 * time.Millisecond},
		{"engines take their time", users, "/slow?ms=50", time.Millisecond, 2600 * time.Millisecond},
		{"a slow network", moreUsers, "/slow?ms=20", 15 * time.Millisecond, 2100 * time.Millisecond},
		{"slow engines, just before a report", users, "/slow?ms=900", time.Millisecond, 2990 * time.Millisecond},
	}
	synctest.Test(t, func(t *testing.T) {
		c := newClusterWithEngines(t, 3)
		for _, x := range bursts {
			// Repeat until no session is left, because closeSessions closes only one page of the list.
			for len(c.sessions(c.nodes[0], api.SessionFilter{})) > 0 {
				c.closeSessions()
			}
			c.Net.SetDelay(x.delay)
			time.Sleep(x.wait)
			on := c.openSessions(x.users, x.path)
			t.Logf("%s: %v", x.name, on)

			least := x.users / 3 * 85 / 100
			most := x.users / 3 * 115 / 100
			for _, n := range c.nodes {
				if got := on[n.Name]; got < least || got > most {
					t.Errorf("%s: %s got %d of %d users, want %d to %d: %v", x.name, n.Name, got, x.users, least, most, on)
				}
			}
		}
		c.Net.SetDelay(0)
	})
}

func TestOneDoorSpreadsUsersOverAllEngines(t *testing.T) {
	t.Parallel()
	const users = 300
	synctest.Test(t, func(t *testing.T) {
		c := newClusterWithEngines(t, 3)
		c.Net.SetDelay(time.Millisecond)
		var mu sync.Mutex
		var load sync.WaitGroup
		on := map[string]int{}
		for range users {
			time.Sleep(10 * time.Millisecond)
			load.Go(func() {
				u := c.NewBrowser(c.nodes[0])
				s := u.Get("/slow?ms=200")
				for range 5 {
					u.Get("/slow?ms=200")
				}
				mu.Lock()
				defer mu.Unlock()
				on[s.Node]++
			})
		}
		load.Wait()
		t.Log(on)
		for _, n := range c.nodes {
			if got := on[n.Name]; got*300 < users*85 || got*300 > users*115 {
				t.Errorf("%s got %d of %d users, want a third within 15 %%: %v", n.Name, got, users, on)
			}
		}
		c.Net.SetDelay(0)
	})
}

// TestStatusReportsWhyNewUsersAreRefused checks that every node reports each condition that blocks new sessions, with its reason, and only
// while it lasts.
func TestStatusReportsWhyNewUsersAreRefused(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 2)
		c.WaitSame()
		client := c.Node(1).API()
		all := func(change func(context.Context, string, api.StateChange, ...api.Option) (api.Node, error)) {
			t.Helper()
			for _, n := range c.Up() {
				_, err := change(t.Context(), n.Name, api.StateChange{})
				testkit.OK(t, err)
			}
		}
		expect := func(when, reason string) {
			t.Helper()
			c.Settle()
			time.Sleep(2 * time.Second) // The report that Settle has awaited may have been made before the change.
			for _, n := range c.Up() {
				s, err := n.API().Status(t.Context())
				testkit.OK(t, err)
				warned := strings.Contains(strings.Join(s.Warnings, "\n"), "new users are refused: ")
				refused := reason != ""
				if s.NewUsers.Admitted == refused || warned != refused ||
					refused && !strings.Contains(s.NewUsers.Refused[0].Reason, reason) {
					t.Errorf("%s: the status of %s has %+v and the warnings %q, want the reason %q",
						when, n.Name, s.NewUsers, s.Warnings, reason)
				}
				h, err := n.API().Health(t.Context())
				testkit.OK(t, err)
				if h.Status != api.HealthOK || (h.NewUsers == api.NewUsersRefused) != (reason != "") ||
					!strings.Contains(h.Reason, reason) {
					t.Errorf("%s: the health of %s is %+v, want ok and the reason %q", when, n.Name, h, reason)
				}
				if got := c.metric(n, "usher_agent_new_users_refused"); (got == 1) != (reason != "") {
					t.Errorf("%s: usher_agent_new_users_refused of %s is %v, want 1 only with a reason (%q)", when, n.Name, got, reason)
				}
			}
		}
		expect("at first", "")
		all(client.Drain)
		expect("while all nodes drain", "2 draining")
		all(client.Activate)
		expect("afterwards", "")
		set(t, c.Node(1), "license.required", "true")
		expect("without the license that is required", "No license")
	})
}
