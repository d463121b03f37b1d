package clustertest

import (
	"crypto/tls"
	"encoding/base64"
	"fmt"
	"io"
	"log"
	"math"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
)

func TestFloatingAddressStaysUnlessAnotherDoorMayDoBetter(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSharedCluster(t, 2, 1)
		c.spec.Settings = map[string]string{"engine.health_probe": "/health"}
		c.share()
		n1, n2, server := c.Node(1), c.Node(2), c.servers[0]
		expect := func(when string, want int) {
			t.Helper()
			time.Sleep(30 * time.Second)
			released := c.user(n1).Get("/usher/status").status
			if got := c.user(n1).Get("/usher/status?door").status; got != want || released != http.StatusServiceUnavailable {
				t.Errorf("%s, the status is %d with ?door and %d without, want %d and 503", when, got, released, want)
			}
		}

		server.failProbes.Store(math.MaxInt32)
		expect("while all health pages fail", http.StatusOK)
		c.Net.Isolate(server.node.Host)
		expect("while the server is silent", http.StatusOK)
		c.Net.Cut(n1.Host, n2.Host)
		expect("while the node reaches nothing", http.StatusServiceUnavailable)
		c.Net.HealHost(server.node.Host)
		expect("while it reaches only the failing server", http.StatusOK)
		c.Net.HealAll()
	})
}

func TestShortRestartOfTheLastServerCostsNoRequest(t *testing.T) {
	t.Parallel()
	for _, away := range []time.Duration{500 * time.Millisecond, 2 * time.Second, 4 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			c := newSharedCluster(t, 2, 1)
			c.share()
			var open []browser
			for _, n := range c.Up() {
				open = append(open, c.userOn("wiki", n))
			}
			upload := strings.Repeat("x", 100<<10)

			c.servers[0].down()
			time.AfterFunc(away, c.servers[0].up)
			var requests sync.WaitGroup
			for i := range 60 {
				time.Sleep(100 * time.Millisecond)
				b := open[i%2]
				for kind, send := range map[string]func() response{
					"a new user":          func() response { return c.user(b.door).Get("/") },
					"a new user's upload": func() response { return c.user(b.door).Post("/", upload) },
					"an upload":           func() response { return b.Post("/", upload) },
				} {
					requests.Go(func() {
						if got := send(); got.status != http.StatusOK {
							t.Errorf("with a restart of %v, %s at %s after %d ms got %v, want 200", away, kind, b.door.Name, 100*i, got)
						}
					})
				}
			}
			requests.Wait()
		})
	}
}

func TestReturningUsersKeepTheirServerDuringItsRestart(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSharedCluster(t, 2, 2)
		c.spec.Settings = map[string]string{"session.idle_timeout": "30s"}
		c.share()
		var users []browser
		for i := range 40 {
			users = append(users, c.userOn("wiki", c.Node(1+i%2)))
		}
		time.Sleep(time.Minute)

		c.servers[0].down()
		time.AfterFunc(1500*time.Millisecond, c.servers[0].up)
		var requests sync.WaitGroup
		for i, b := range users {
			requests.Go(func() { c.wantServer(fmt.Sprint(60*i, " ms after the server's stop"), b, "wiki") })
			time.Sleep(60 * time.Millisecond)
		}
		requests.Wait()
	})
}

func TestNewUsersStopWaitingForAServerThatStaysDown(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSharedCluster(t, 1, 1)
		c.share()
		for range 2 { // The second outage gets its own wait.
			c.servers[0].down()
			for _, want := range []time.Duration{6 * time.Second, 0} {
				began := time.Now()
				got := c.user(c.Node(1)).Get("/")
				if took := time.Since(began); got.status != http.StatusServiceUnavailable || took.Truncate(time.Second) != want {
					t.Errorf("a new user got %v after %v, want 503 after %v", got, took, want)
				}
			}
			c.servers[0].up()
			time.Sleep(10 * time.Second)
		}
	})
}

func TestRequestsWaitWhileAServerIsSilent(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		servers          int
		onlyDoor         bool          // only the user's door loses the server
		silence          time.Duration // 0 for ever
		server           string        // that serves the reads
		wantFailedWrites int
	}{
		"briefly":               {servers: 2, silence: 12 * time.Second, server: "wiki"},
		"for ever":              {servers: 2, server: "wiki-2", wantFailedWrites: 1},
		"for one door":          {servers: 2, onlyDoor: true, server: "wiki", wantFailedWrites: 1},
		"and there is no other": {servers: 1, silence: 12 * time.Second, server: "wiki"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c := newSharedCluster(t, 2, tt.servers)
				c.share()
				door, server := c.Node(1), c.servers[0].node.Host
				b := c.userOn("wiki", door)

				// A read and a write use open connections, and the later requests need new ones.
				var requests sync.WaitGroup
				for range 2 {
					requests.Go(func() { b.Get("/slow?ms=100") })
				}
				requests.Wait()
				if tt.onlyDoor {
					c.Net.Cut(door.Host, server)
				} else {
					c.Net.Isolate(server)
				}
				if tt.silence > 0 {
					time.AfterFunc(tt.silence, c.Net.HealAll)
				}

				failedWrites := 0
				requests.Go(func() {
					if b.Do(http.MethodPut, "/", "text").status != http.StatusOK {
						failedWrites++
					}
				})
				for range 8 {
					time.Sleep(time.Second)
					requests.Go(func() { c.wantServer("during the silence", b, tt.server) })
				}
				requests.Go(func() {
					if got := b.Post("/", strings.Repeat("x", 100<<10)); got.status != http.StatusOK || got.Node != tt.server {
						t.Errorf("an upload got %v from %q, want the response of %s", got, got.Node, tt.server)
					}
				})
				requests.Wait()
				if failedWrites != tt.wantFailedWrites {
					t.Errorf("%d writes have failed, want %d, because one that was sent must not be repeated", failedWrites, tt.wantFailedWrites)
				}
				c.Net.HealAll()
			})
		})
	}
}

func TestWebSocketOutlastsTheSilenceOfTheOnlyServer(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSharedCluster(t, 2, 1)
		c.share()
		ws, _ := c.userOn("wiki", c.Node(1)).dialEcho()
		defer ws.CloseNow()

		c.Net.Isolate(c.servers[0].node.Host)
		time.Sleep(time.Minute)
		c.Net.HealAll()
		if !echoes(t, ws) {
			t.Error("the WebSocket has ended, want it open, because its user had nowhere else to go")
		}
	})
}

func TestSessionCountsAfterTheSilenceOfTheOnlyServer(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSharedCluster(t, 2, 1)
		c.share()
		c.userOn("wiki", c.Node(1))

		c.Net.Isolate(c.servers[0].node.Host)
		time.Sleep(time.Minute)
		c.Net.HealAll()
		c.awaitRoutes()
		time.Sleep(4 * time.Second)
		if got := c.enginesAt(c.Node(1))[0].Sessions; got != 1 {
			t.Errorf("the server has %d sessions, want 1, so that a drain waits for it", got)
		}
	})
}

func TestServersCertificateWarnsBeforeItExpires(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSharedCluster(t, 1, 0)
		cert, _ := testkit.Certificate(t, time.Now().Add(14*24*time.Hour+time.Minute), "10.7.0.1")
		ln, err := c.Net.Host("bi", "10.7.0.1").Listen(t.Context(), "tcp", "10.7.0.1:443")
		testkit.OK(t, err)
		server := &http.Server{Handler: http.NotFoundHandler(), ErrorLog: log.New(io.Discard, "", 0)}
		go func() { _ = server.Serve(tls.NewListener(ln, &tls.Config{Certificates: []tls.Certificate{cert}})) }() // until Close
		defer server.Close()

		c.spec = wikiAt("https://10.7.0.1")
		c.spec.Settings = map[string]string{string(fsm.EngineCertificateAuthorities): base64.StdEncoding.EncodeToString(cert.Certificate[0])}
		c.share()
		c.Node(1).expectWarning("more than 14 days before", "certificate_ends/wiki", "")
		time.Sleep(70 * time.Second)
		c.Node(1).expectWarning("less than 14 days before", "certificate_ends/wiki", api.SeverityWarning)
	})
}

func TestUserLeavesADeadServerThatOnlyALostNodeFoundWorking(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSharedCluster(t, 2, 2)
		c.share()
		door, lost := c.Node(1), c.Node(2)
		b := c.userOn("wiki", door)

		c.Net.Isolate(lost.Host)
		time.Sleep(time.Minute)
		c.servers[0].down()
		time.Sleep(time.Minute)

		began := time.Now()
		c.wantServer("after its server has died", b, "wiki-2")
		if took, hold := time.Since(began), fsm.SessionHold.Default(); took > hold {
			t.Errorf("the move took %v, want at most the hold of %v", took, hold)
		}
	})
}
