package clustertest

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
)

// hangLimit is door.head_timeout in these tests.
const hangLimit = 90 * time.Second

// hungCluster has two nodes and two engines. At each door, a user has work on the first engine.
type hungCluster struct {
	*Cluster
	first, second *fakeEngine
	users         []browser
	newUser       func(door *Node) browser
	polls         sync.WaitGroup
}

// withHungEngines runs a test for shared engines and for engines beside an agent, each with a probe that needs a response and one that does not.
func withHungEngines(t *testing.T, test func(*hungCluster)) {
	withProbes(t, []string{"/health", "tcp"}, test)
}

// withProbes is withHungEngines for only the given probes.
func withProbes(t *testing.T, probes []string, test func(*hungCluster)) {
	t.Parallel()
	for _, kind := range []string{"shared", "local"} {
		for _, probe := range probes {
			t.Run(kind+" "+strings.TrimPrefix(probe, "/"), func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) {
					c := newHungCluster(t, kind == "shared", probe)
					test(c)
					c.first.hangFor(0)
					c.second.hangFor(0)
					c.polls.Wait()
					time.Sleep(10 * time.Second) // The abandoned requests end.
				})
			})
		}
	}
}

func newHungCluster(t *testing.T, isShared bool, probe string) *hungCluster {
	c := new(hungCluster)
	if isShared {
		s := newSharedCluster(t, 2, 2)
		s.spec.Settings = map[string]string{"engine.health_probe": probe}
		s.share()
		c.Cluster, c.first, c.second, c.newUser = s.Cluster, s.servers[0], s.servers[1], s.user
	} else {
		var engines []*fakeEngine
		c.Cluster = New(t, 2, func(n *Node) {
			engines = append(engines, newFakeEngine(t, n))
			n.Config.Engine.Health = probe
		})
		c.first, c.second, c.newUser = engines[0], engines[1], c.NewBrowser
	}
	set(t, c.Node(1), "door.head_timeout", hangLimit.String())
	set(t, c.Node(1), "user.header", "X-Forwarded-User")
	set(t, c.Node(1), "door.trusted_networks", c.User.IP()+"/32")
	set(t, c.Node(1), "user.source", "header")
	c.Settle()

	// If probes only connect, a route to a shared engine notices nothing until a request waits there.
	doors := []*Node{c.Node(1), c.Node(2)}
	if isShared && probe == "tcp" {
		doors[1] = doors[0]
	}
	for i := 0; len(c.users) < len(doors); i++ {
		b := c.newUser(doors[len(c.users)]).With("X-Forwarded-User", fmt.Sprint("user", i))
		b.client.Timeout = 8 * time.Second
		if b.Navigate("/").Node == c.first.node.Name {
			b.Get("/")
			c.users = append(c.users, b)
		}
	}
	return c
}

// poll makes the first user's page send a request that waits until the door gives up. Only that user's door sees the engine hang.
func (c *hungCluster) poll() {
	b := c.users[0]
	b.client = &http.Client{Transport: b.client.Transport}
	c.polls.Go(func() { b.Get("/poll") })
}

// wantPages checks which engine responds when the users load a page. nil means that they wait until their browsers give up.
func (c *hungCluster) wantPages(when string, want *fakeEngine) {
	c.T.Helper()
	for i, b := range c.users {
		got := b.Navigate("/")
		switch {
		case want == nil && !errors.Is(got.err, context.DeadlineExceeded):
			c.T.Errorf("%s, user %d got %v from %q, want a timeout", when, i, got, got.Node)
		case want != nil && got.Node != want.node.Name:
			c.T.Errorf("%s, user %d got %v from %q, want the response of %q", when, i, got, got.Node, want.node.Name)
		}
	}
}

// awaitHealthy waits until every door counts that many healthy engines.
func (c *hungCluster) awaitHealthy(engines int) {
	c.T.Helper()
	for _, door := range c.Up() {
		b := c.newUser(door)
		c.Eventually(time.Minute, fmt.Sprintf("%d healthy engines at the door of %s", engines, door.Name), func() bool {
			var page struct {
				Healthy int `json:"engines_healthy"`
			}
			testkit.OK(c.T, json.Unmarshal([]byte(b.Get("/usher/status", "Accept", "application/json").text), &page))
			return page.Healthy == engines
		})
	}
}

func TestPageLoadLeavesAHungEngineAndCutsNothing(t *testing.T) {
	withHungEngines(t, func(c *hungCluster) {
		t := c.T
		ws, _ := c.users[0].dialEcho()
		defer ws.CloseNow()
		c.first.hangFor(time.Hour)
		c.poll()

		time.Sleep(hangLimit - 20*time.Second)
		c.wantPages("before the limit", nil)
		time.Sleep(20 * time.Second)
		for name, got := range map[string]response{
			"a poll":             c.users[0].Get("/"),
			"a script":           c.users[0].Navigate("/", "X-Requested-With", "XMLHttpRequest"),
			"a form":             c.users[0].Post("/", "", "Accept", "text/html"),
			"a page's own frame": c.users[0].Navigate("/", "Sec-Fetch-Dest", "iframe", "Sec-Fetch-Site", "same-origin"),
		} {
			if got.status == http.StatusOK {
				t.Errorf("%s got a response from %s, want the session to stay on the hung engine", name, got.Node)
			}
		}

		if got := c.users[0].Get("/poll", "User-Agent", "Mozilla/5.0"); got.status != http.StatusGatewayTimeout {
			t.Errorf("a browser's poll got %v, want 504, so that its connection is free for the page", got)
		}
		began := time.Now()
		c.wantPages("after the limit", c.second)
		if took := time.Since(began); took > time.Second {
			t.Errorf("the pages took %v, want at most a second", took)
		}

		c.first.hangFor(0)
		time.Sleep(2 * time.Minute)
		if !echoes(t, ws) {
			t.Error("the old page's WebSocket is closed, want it to outlast the move")
		}
		c.wantPages("after the engine has recovered", c.second)

		_ = ws.CloseNow()
		time.Sleep(5 * time.Second)
		sessions, err := c.Node(1).API().Sessions(t.Context(), api.SessionFilter{User: c.users[0].header[1]})
		testkit.OK(t, err)
		if len(sessions.Items) != 1 || sessions.Items[0].Moved == nil || sessions.Items[0].Moved.Reason != "engine-hung" {
			t.Errorf("the user's sessions are %+v, want one that has moved for the reason engine-hung", sessions.Items)
		}
		records, err := c.Node(1).API().Accesses(t.Context(), api.AccessFilter{Kind: "ended"})
		testkit.OK(t, err)
		isOther := func(a api.Access) bool { return a.Reason != "engine-hung" }
		if len(records.Items) != len(c.users) || slices.ContainsFunc(records.Items, isOther) {
			t.Errorf("the records are %+v, want one with the reason engine-hung for each user", records.Items)
		}
	})
}

func TestPageLoadLeavesAHungEngineThatStillRejectsUnknownPaths(t *testing.T) {
	withProbes(t, []string{"/health"}, func(c *hungCluster) {
		c.first.rejectsEarly.Store(true)
		c.first.hangFor(time.Hour)
		time.Sleep(hangLimit + 20*time.Second)
		c.wantPages("after the limit", c.second)
	})
}

func TestPollAtTheEndOfALongComputationIsServed(t *testing.T) {
	withProbes(t, []string{"/health"}, func(c *hungCluster) {
		c.first.hangFor(hangLimit + 30*time.Second)
		time.Sleep(hangLimit + 29500*time.Millisecond)
		if got := c.users[0].Get("/poll", "User-Agent", "Mozilla/5.0"); got.Node != c.first.node.Name {
			c.T.Errorf("the poll got %v, want the response of its engine", got)
		}
	})
}

func TestClosingASessionThatHasLeftAHungEngineEndsItsOldPageToo(t *testing.T) {
	withHungEngines(t, func(c *hungCluster) {
		ws, _ := c.users[0].dialEcho()
		defer ws.CloseNow()
		c.first.hangFor(time.Hour)
		c.poll()
		time.Sleep(hangLimit + 15*time.Second)
		c.wantPages("after the limit", c.second)
		c.first.hangFor(0)

		client := c.Node(2).API()
		sessions, err := client.Sessions(c.T.Context(), api.SessionFilter{User: c.users[0].header[1]})
		testkit.OK(c.T, err)
		testkit.OK(c.T, client.CloseSession(c.T.Context(), sessions.Items[0].ID))
		time.Sleep(5 * time.Second)
		if echoes(c.T, ws) {
			c.T.Error("the old page's WebSocket is still open, want it closed")
		}
	})
}

func TestComputationWithinTheLimitKeepsUsersWhoReload(t *testing.T) {
	withHungEngines(t, func(c *hungCluster) {
		// The second computation begins at once, so only the responses between the two start the time again.
		for range 2 {
			ends := time.Now().Add(hangLimit - time.Second)
			c.first.hangFor(time.Until(ends))
			c.poll()
			for time.Until(ends) > 16*time.Second {
				c.wantPages("during the computation", nil)
			}
			time.Sleep(time.Until(ends) - time.Second)
			c.wantPages("at its end", c.first)
		}
	})
}

func TestSlowEngineKeepsItsIdleUsers(t *testing.T) {
	withHungEngines(t, func(c *hungCluster) {
		c.first.delay.Store(int64(5 * time.Second))
		c.poll()
		time.Sleep(3 * hangLimit)
		c.wantPages("long after the last probe has passed", c.first)
	})
}

func TestLongPollsAreNoSignOfAHungEngine(t *testing.T) {
	withHungEngines(t, func(c *hungCluster) {
		b := c.users[0]
		b.client = &http.Client{Transport: b.client.Transport}
		for range 3 {
			c.polls.Go(func() { b.Get("/slow?ms=3600000") })
			time.Sleep(hangLimit / 2)
		}
		c.wantPages("while only long polls wait", c.first)
	})
}

func TestEngineThatRespondsOnAWebSocketKeepsTheUsersOfAllDoors(t *testing.T) {
	withHungEngines(t, func(c *hungCluster) {
		ws, _ := c.users[1].dialEcho()
		defer ws.CloseNow()
		c.first.delay.Store(int64(time.Hour)) // All its threads serve WebSockets.
		c.poll()
		for range 6 {
			echoes(c.T, ws)
			time.Sleep(hangLimit / 3)
		}
		c.wantPages("while a WebSocket works", nil)
		c.first.delay.Store(0)
	})
}

func TestUsersStayIfAllEnginesHang(t *testing.T) {
	// If probes only connect, nothing shows that the idle engine hangs too.
	withProbes(t, []string{"/health"}, func(c *hungCluster) {
		c.first.hangFor(time.Hour)
		c.second.hangFor(time.Hour)
		time.Sleep(2 * hangLimit)
		c.wantPages("while both hang", nil)

		c.first.hangFor(0)
		c.second.hangFor(0)
		c.awaitHealthy(2)
		c.wantPages("afterward", c.first)
	})
}

func TestRestartedBrowserLeavesAHungEngine(t *testing.T) {
	withHungEngines(t, func(c *hungCluster) {
		c.first.hangFor(time.Hour)
		c.poll()
		time.Sleep(hangLimit + 15*time.Second)
		for i, b := range c.users {
			c.users[i] = c.newUser(b.door).With(b.header...)
		}
		c.wantPages("in a new browser", c.second)
	})
}

func TestLeavingLeadsToAHealthyEngineAtOnce(t *testing.T) {
	// An engine whose probes only connect counts as healthy.
	withProbes(t, []string{"/health"}, func(c *hungCluster) {
		c.first.hangFor(time.Hour)
		c.awaitHealthy(1)
		c.wantPages("before they leave", nil)
		for _, b := range c.users {
			b.Post("/usher/leave", "")
		}
		c.wantPages("after they have left", c.second)
	})
}
