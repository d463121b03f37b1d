package clustertest

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/engine"
)

// The tests in this file are small versions, in fake time, of what scripts/lab.sh checks with real processes.
// The promises are listed in docs/dev/reliability.md.

// TestClusterSurvivesLossOfMinority crashes the central node and as many others as the cluster can spare. Acknowledged changes are
// still there, and new ones are accepted. After one more loss, writes fail and old responses say that they are old.
func TestClusterSurvivesLossOfMinority(t *testing.T) {
	t.Parallel()
	for _, size := range []int{3, 5} {
		t.Run(fmt.Sprint(size, " nodes"), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := New(t, size)
				c.Net.SetDelay(time.Millisecond)
				ctx, central := t.Context(), c.WaitCentral()
				_, err := central.API().PutTask(ctx, "load", api.TaskSpec{Document: "sales", Triggers: []string{"external"}})
				testkit.OK(t, err)
				_, err = central.API().CreateToken(ctx, api.TokenSpec{Name: "robot", Role: "admin"})
				testkit.OK(t, err)

				// A minority crashes right after the last write is acknowledged.
				set(t, central, "door.show_node", "true")
				central.Crash()
				for len(c.Up()) > size/2+1 {
					c.Up()[0].Crash()
				}

				c.WaitCentral()
				for _, n := range c.Up() {
					client := n.API()
					if s, err := client.Setting(ctx, "door.show_node"); err != nil || s.Stale || s.Value != "true" {
						t.Errorf("the setting at %s: %+v, %v; want a confirmed true", n.Name, s, err)
					}
					if _, err := client.Task(ctx, "load"); err != nil {
						t.Errorf("the task at %s: %v", n.Name, err)
					}
					tokens, err := client.Tokens(ctx)
					if err != nil || !slices.ContainsFunc(tokens.Items, func(k api.Token) bool { return k.Name == "robot" }) {
						t.Errorf("the tokens at %s: %+v, %v; want robot among them", n.Name, tokens.Items, err)
					}
					set(t, n, "site.title", "Written at "+n.Name)
				}
				c.Settle()
				for _, n := range c.Up() {
					session(t, c, n)
				}

				// One more node crashes. Writes fail, reads are marked as stale, and the door keeps serving.
				last := c.Up()[1]
				known := last.Agent.View().Revision()
				c.Up()[0].Crash()
				const outage = 5 * time.Second
				time.Sleep(outage)
				if _, err := last.API().SetSetting(ctx, "site.title", "Refused"); problemCode(err) != "no_quorum" {
					t.Errorf("a write without a majority: %v, want no_quorum", err)
				}
				s, err := last.API().Setting(ctx, "door.show_node", api.Stale())
				if err != nil || !s.Stale || s.Revision < known || time.Duration(s.Age) < outage/2 || s.Value != "true" {
					t.Errorf("a read without a majority, which had reached revision %d: %+v, %v; want a stale true with its age",
						known, s, err)
				}
				session(t, c, last)
			})
		})
	}
}

// TestRollingRestartFailsNoRequest restarts each node in turn while users send requests through a load balancer, which checks the
// status page of every door and never repeats a request. No request may fail.
func TestRollingRestartFailsNoRequest(t *testing.T) {
	t.Parallel()
	const users, checkEvery = 12, 250 * time.Millisecond
	synctest.Test(t, func(t *testing.T) {
		c := newClusterWithEngines(t, 3)
		c.set("door.shutdown_delay", "1s")
		c.Settle()
		c.Net.SetDelay(time.Millisecond)
		ctx, cancel := context.WithCancel(t.Context())
		var work sync.WaitGroup
		defer work.Wait()
		defer cancel()

		// The load balancer checks each door.
		open := make([]atomic.Bool, len(c.nodes))
		for i, n := range c.nodes {
			open[i].Store(true)
			check := c.NewBrowser(n)
			work.Go(func() {
				for ; ctx.Err() == nil; pause(ctx, checkEvery) {
					open[i].Store(check.Get("/usher/status").status == http.StatusOK)
				}
			})
		}

		// Users send requests to the doors that pass the check.
		var requests atomic.Int64
		for i := range users {
			u := c.NewBrowser(nil)
			work.Go(func() {
				pause(ctx, time.Duration(i)*17*time.Millisecond)
				for turn := i; ctx.Err() == nil; turn++ {
					at := turn % len(open)
					if !open[at].Load() {
						pause(ctx, time.Millisecond)
						continue
					}
					u.door = c.nodes[at]
					if s := u.Get("/slow?ms=200"); s.status != http.StatusOK || s.err != nil {
						t.Errorf("user %d at %s: status %d, %v, want 200: %s", i, u.door.Name, s.status, s.err, s.text)
						return
					}
					requests.Add(1)
				}
			})
		}

		time.Sleep(time.Second) // until every user has a session
		for _, n := range c.nodes {
			before := requests.Load()
			n.Stop()
			time.Sleep(time.Second)
			n.Start()
			c.Settle()
			if during := requests.Load() - before; during < users {
				t.Errorf("%d requests were served while %s restarted, want at least %d", during, n.Name, users)
			}
		}
	})
}

// TestStoppingNodeFinishesForwardedRequests stops a node while its engine works on a POST from another door, which
// cannot be sent again. The door finds that the node takes no new connections, and must still wait for the response,
// unless the node then falls silent.
func TestStoppingNodeFinishesForwardedRequests(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name   string
		cutOff bool
		want   int
	}{{"finishes", false, http.StatusOK}, {"falls silent", true, http.StatusBadGateway}} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newClusterWithEngines(t, 3)
				c.openOwnSessions()
				c.Net.SetDelay(time.Millisecond)
				stopping := c.Node(2)
				u := c.own[stopping.Name].At(c.Node(1))
				done := make(chan response, 1)
				go func() { done <- u.Post("/slow?ms=12000", "") }()
				time.Sleep(100 * time.Millisecond)
				if tt.cutOff {
					time.AfterFunc(3*time.Second, func() { c.Net.Isolate(stopping.Host) })
				}
				_ = stopping.end() // a node that is cut off cannot stop gracefully
				if s := <-done; s.status != tt.want {
					t.Errorf("the forwarded POST: %v, want %d: %s", s, tt.want, s.text)
				}
			})
		})
	}
}

// TestRequestInFlightToStoppingNodeIsRetried stops a node while a POST from another door is on its way there, on a connection that the node
// closes as idle. No engine has seen the request, so another one must serve it.
func TestRequestInFlightToStoppingNodeIsRetried(t *testing.T) {
	t.Parallel()
	const delay = 20 * time.Millisecond
	synctest.Test(t, func(t *testing.T) {
		c := newClusterWithEngines(t, 3)
		c.openOwnSessions()
		stopping := c.Node(2)
		u := c.own[stopping.Name].At(c.Node(1))
		u.Post("/", "opens the connection")
		c.Net.SetDelay(delay)
		done := make(chan response, 1)
		go func() { done <- u.Post("/", "data") }()
		time.Sleep(3*delay + delay/2) // the browser has connected and sent its request, and the door has forwarded it
		stopping.Stop()
		if s := <-done; s.status != http.StatusOK {
			t.Errorf("the POST that crossed the stop: %v, want 200: %s", s, s.text)
		}
	})
}

// A door sends its request as soon as its own side of the handshake is complete. If that packet has to be sent again, it arrives when
// the stopping node has nothing else to wait for.
func TestRequestOnANewConnectionToStoppingNodeIsRetried(t *testing.T) {
	t.Parallel()
	const delay, retransmission = 20 * time.Millisecond, 300 * time.Millisecond
	synctest.Test(t, func(t *testing.T) {
		c := newClusterWithEngines(t, 3)
		c.openOwnSessions()
		entry, stopping := c.Node(1), c.Node(2)
		u := c.own[stopping.Name].At(entry)
		c.Net.Break(entry.Host, stopping.Host)
		c.Net.SetDelay(delay)
		done := make(chan response, 1)
		go func() { done <- u.Post("/", "data") }()
		time.Sleep(6*delay + delay/2) // the request has reached the door, and the door's ClientHello the node
		c.Net.SetLate(entry.Host, stopping.Host, func() time.Duration { return retransmission })
		time.AfterFunc(delay, func() { c.Net.SetLate(entry.Host, stopping.Host, nil) })
		stopping.Stop()
		if s := <-done; s.status != http.StatusOK {
			t.Errorf("the POST that crossed the stop: %v, want 200: %s", s, s.text)
		}
	})
}

// TestTaskAttemptsStartAtMostOnceDespiteCrashes counts the reloads that reach the engines while the node that runs one is killed, and
// while the central node is killed or cut off.
func TestTaskAttemptsStartAtMostOnceDespiteCrashes(t *testing.T) {
	t.Parallel()
	const every = 4 * time.Second
	synctest.Test(t, func(t *testing.T) {
		type attempt struct {
			due    int64
			number int
		}
		var starts sync.Map // the node's name by attempt
		began := make(chan *Node)
		engines := map[*Node]*fakeEngine{}
		c := New(t, 3, func(n *Node) {
			engines[n] = newFakeEngine(t, n)
			engines[n].write = func(q engine.ReloadRequest) error {
				if first, again := starts.LoadOrStore(attempt{q.Occurrence.Unix(), q.Attempt}, n.Name); again {
					t.Errorf("attempt %d of the run due at %s started on %s and again on %s, want one start",
						q.Attempt, q.Occurrence, first, n.Name)
				}
				select {
				case began <- n:
				default:
				}
				pause(t.Context(), time.Second)
				return nil
			}
		})
		c.Net.SetDelay(time.Millisecond)
		spec := api.TaskSpec{
			Document: "sales", Every: api.Duration(every), Attempts: 3,
			Timeout: api.Duration(time.Minute), CatchUp: api.Duration(5 * time.Minute),
		}
		_, err := c.Node(1).API().PutTask(t.Context(), "t", spec)
		testkit.OK(t, err)
		nextStart := func() (n *Node) {
			t.Helper()
			select {
			case n = <-began:
			case <-time.After(5 * time.Minute):
				t.Fatal("no reload has started for five minutes")
			}
			return n
		}
		restart := func(n *Node) {
			engines[n].down()
			n.Crash()
			engines[n].up()
			n.Start()
			c.Settle()
		}

		// Kill the node that runs a reload, then kill the central node, and then isolate its successor.
		restart(nextStart())
		nextStart()
		restart(c.WaitCentral())
		nextStart()
		central := c.WaitCentral()
		c.Net.Isolate(central.Host)
		c.WaitCentral(central)
		time.Sleep(2 * every)
		c.Net.HealHost(central.Host)
		c.Settle()
		for range 10 {
			nextStart()
		}

		// Every due time has exactly one finished record.
		central = c.WaitCentral()
		_, err = central.API().PauseTask(t.Context(), "t", "the test ends")
		testkit.OK(t, err)
		c.Eventually(3*time.Minute, "end of every occurrence", central.EndHeldRuns)
		// How many due times the faults cost depends on where the runs were placed, so there is no ratio to check.
		if succeeded, all := checkHistory(t, central, "t", every); succeeded < 5 {
			t.Errorf("only %d of %d occurrences succeeded, want at least 5", succeeded, all)
		}
	})
}
