package clustertest

import (
	"context"
	"net/http"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm/peer"
)

// block makes the first server accept no connection for some time. Its queue is full after the delay.
func (c *sharedCluster) block(d, delay time.Duration) {
	server := c.servers[0]
	server.acceptsAgain.Store(time.Now().Add(d).UnixNano())
	time.Sleep(delay)

	ctx, cancel := context.WithTimeout(c.T.Context(), time.Millisecond)
	defer cancel()
	for {
		conn, err := c.User.DialContext(ctx, "tcp", server.addr())
		if err != nil {
			return
		}
		_ = conn.Close() // It stays in the queue.
	}
}

func TestUsersLeaveAServerThatWasFrozenBeforeItsMachineDied(t *testing.T) {
	testtier.Cluster(t, "runs a cluster for minutes of fake time")
	t.Parallel()
	for name, fullAfter := range map[string]time.Duration{"with room in its queue": time.Hour, "with a full queue": 6 * time.Second} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c := newSharedCluster(t, 2, 2)
				c.share()
				users := []browser{c.userOn("wiki", c.Node(1)), c.userOn("wiki", c.Node(2))}
				time.Sleep(90 * time.Second) // The users' connections expire, so only those of probes are left.

				const frozen = 30 * time.Second
				c.servers[0].probeTime.Store(int64(time.Hour))
				if fullAfter < frozen {
					c.block(2*frozen, fullAfter) // It must not recover at the moment at which it loses power.
				}
				time.Sleep(frozen - min(fullAfter, frozen/2))
				c.Net.Isolate(c.servers[0].node.Host)

				began := time.Now()
				for _, b := range users {
					c.wantServer("after its server has lost power", b, "wiki-2")
				}
				if took := time.Since(began); took > 35*time.Second {
					t.Errorf("the users moved after %v, want at most 35s", took)
				}
				c.Net.HealAll()
			})
		})
	}
}

func TestUsersOfEveryDoorLeaveALostServerToWhichOnlyOneHadAConnection(t *testing.T) {
	testtier.Cluster(t, "runs a cluster for minutes of fake time")
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSharedCluster(t, 2, 2)
		c.share()
		first, second := c.userOn("wiki", c.Node(1)), c.userOn("wiki", c.Node(2))
		ws, _ := first.dialEcho()
		defer ws.CloseNow()
		time.Sleep(90 * time.Second) // The other connections expire.

		c.block(time.Minute, 0)
		time.Sleep(40 * time.Second)
		c.Net.Isolate(c.servers[0].node.Host)

		began := time.Now()
		c.wantServer("at the door without a connection", second, "wiki-2")
		c.wantServer("at the door with one", first, "wiki-2")
		if took := time.Since(began); took > time.Minute {
			t.Errorf("the users moved after %v, want at most a minute", took)
		}
		c.Net.HealAll()
	})
}

func TestServerWithAFullQueueKeepsItsUsersAndTheirRequests(t *testing.T) {
	testtier.Cluster(t, "runs a cluster for minutes of fake time")
	t.Parallel()
	// Only the first door has a connection, and no probe has been late.
	for _, probe := range []string{"/health", "tcp"} {
		t.Run(probe, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c := newSharedCluster(t, 2, 2)
				c.spec.Settings = map[string]string{"engine.health_probe": probe}
				c.share()
				author, reader := c.userOn("wiki", c.Node(1)), c.userOn("wiki", c.Node(2))
				time.Sleep(90 * time.Second) // Their connections expire.

				var report sync.WaitGroup
				defer report.Wait()
				author.client.Timeout = time.Hour
				report.Go(func() {
					if got := author.Post("/slow?ms=180000", "order"); got.status != http.StatusOK || got.Node != "wiki" {
						t.Errorf("the report gave %v from %q, want the response of wiki", got, got.Node)
					}
				})
				synctest.Wait()

				ends := time.Now().Add(3 * time.Minute)
				c.block(3*time.Minute, 0)

				// This request tries its own route first, and then waits at the other one, which takes the server for dead.
				report.Go(func() {
					if got := author.Get("/"); got.status == http.StatusOK && got.Node != "wiki" {
						t.Errorf("the report's user has moved to %s, want the busy server to keep them", got.Node)
					}
				})

				reader.client.Timeout = 2 * time.Minute
				for time.Now().Before(ends) {
					if got := reader.Get("/"); got.status == http.StatusOK && got.Node != "wiki" {
						t.Fatalf("the user at the other door has moved to %s, want the busy server to keep them", got.Node)
					}
					time.Sleep(time.Second)
				}

				time.Sleep(10 * time.Second)
				c.wantServer("after the report", author, "wiki")
				c.wantServer("after the report", reader, "wiki")
			})
		})
	}
}

func TestBlockedServerIsDeadAfterFiveMinutesWithoutAConnection(t *testing.T) {
	testtier.Cluster(t, "runs a cluster for minutes of fake time")
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSharedCluster(t, 1, 2)
		c.share()
		b := c.userOn("wiki", c.Node(1))

		// A restarted agent cannot know whether the server was busy.
		c.Node(1).Stop()
		c.Net.Isolate(c.servers[0].node.Host)
		c.Node(1).Start()
		time.Sleep(4 * time.Minute)
		if got := c.enginesAt(c.Node(1))[0].Health; got != peer.Unhealthy {
			t.Errorf("after four minutes, the server is %s, want unhealthy", got)
		}

		time.Sleep(70 * time.Second)
		c.wantServer("after five minutes", b, "wiki-2")
		c.Net.HealAll()
	})
}

func TestConnectionsOutlastTheNameOfTheirServer(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSharedCluster(t, 2, 2)
		c.spec.EngineURLs[0] = "http://wiki:9000"
		c.share()
		b := c.userOn("wiki", c.Node(1))
		ws, _ := b.dialEcho()
		defer ws.CloseNow()

		var report sync.WaitGroup
		b.client.Timeout = time.Hour
		report.Go(func() {
			if got := b.Post("/slow?ms=90000", "order"); got.status != http.StatusOK || got.Node != "wiki" {
				t.Errorf("the report gave %v from %q, want the response of wiki", got, got.Node)
			}
		})
		synctest.Wait()

		c.servers[0].node.Host.Unlist()
		report.Wait()
		if !echoes(t, ws) {
			t.Error("the WebSocket has ended, want it open, because its server still responds on it")
		}
		c.wantServer("with a new request", b, "wiki-2")
	})
}

func TestWebSocketToALostMachineEndsIfAnotherServerWorks(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSharedCluster(t, 2, 2)
		c.share()
		ws, _ := c.userOn("wiki", c.Node(1)).dialEcho()
		defer ws.CloseNow()

		c.Net.Isolate(c.servers[0].node.Host)
		began := time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, _, err := ws.Read(ctx)
		if took := time.Since(began); took < 20*time.Second || took > 40*time.Second {
			t.Errorf("the WebSocket ended after %v with %v, want that after 20 to 40 seconds", took, err)
		}
		c.Net.HealAll()
	})
}
